//! Counts the entries that this node owns by group, and finds the largest ones.
//!
//! Counters in the store would cost every write. Instead, a walk advances by one bounded step when a
//! console asks. Slots are hashes of keys, so a part of the walk is a fair sample of the whole.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use forebay_cluster::SLOT_COUNT;
use forebay_origin::{Groups, JsonText, is_query_key};
use forebay_store::{SlotCursor, VisitedEntry};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::cache::Cache;

#[derive(Default)]
pub struct Census {
    pub(crate) stepped_at: Option<Instant>,
    pub(crate) slot: u16,
    pub(crate) cursor: SlotCursor,
    /// The entries that this pass has visited.
    pub(crate) visited: usize,
    /// Their share of the entries that the node owns. Exactly 1 when the pass is complete.
    pub(crate) coverage: f64,
    pub(crate) groups: HashMap<String, CachedEntries>,
    /// The largest entries, in descending order.
    pub(crate) largest: Vec<LargeKey>,
}

/// The entries of one group.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CachedEntries {
    pub keys: u64,
    /// Keys that are known to have no row.
    pub absent: u64,
    /// The values among `keys` that a client has written.
    pub written: u64,
    pub bytes: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LargeKey {
    pub db: u16,
    pub key: JsonText,
    pub slot: u16,
    #[serde(rename = "type")]
    pub kind: String,
    pub bytes: u64,
}

impl CachedEntries {
    /// Adds entries that stand for `factor` times as many.
    pub fn add(&mut self, other: CachedEntries, factor: f64) {
        let scaled = |count: u64| (count as f64 * factor).round() as u64;
        self.keys += scaled(other.keys);
        self.absent += scaled(other.absent);
        self.written += scaled(other.written);
        self.bytes += scaled(other.bytes);
    }
}

/// One step visits this many entries, and takes a few milliseconds.
const STEP_ENTRIES: usize = 16_384;

/// The shortest time between two steps, however many consoles are open.
const STEP_PAUSE: Duration = Duration::from_millis(3500);

/// After a longer pause, the counts so far are outdated.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// The entries that are visited under one lock.
const LOCKED_ENTRIES: usize = 128;

pub const LARGEST: usize = 10;

/// The census, after a further step if one is due.
pub fn advanced<'c>(census: &'c Mutex<Census>, cache: &Cache) -> MutexGuard<'c, Census> {
    let mut census = census.lock();
    match census.stepped_at.map(|at| at.elapsed()) {
        Some(pause) if pause < STEP_PAUSE => return census,
        Some(pause) if pause > LONGEST_PAUSE => *census = Census::default(),
        // A large key stays listed until the next pass reaches its slot.
        _ if census.slot == SLOT_COUNT => {
            *census = Census { largest: std::mem::take(&mut census.largest), ..Census::default() };
        }
        _ => {}
    }
    step(cache, &mut census);
    census.coverage = coverage(cache, &census);
    census.stepped_at = Some(Instant::now());
    census
}

fn step(cache: &Cache, census: &mut Census) {
    let groups = cache.served_groups();
    let (now, end) = (cache.core.clock.unix_millis(), census.visited + STEP_ENTRIES);
    while census.slot < SLOT_COUNT && census.visited < end {
        let (slot, cursor, unlock_at) = (census.slot, census.cursor, census.visited + LOCKED_ENTRIES);
        if cursor == SlotCursor::default() {
            census.largest.retain(|large| large.slot != slot);
        }
        let mut visit = |entry: VisitedEntry<'_>| {
            if entry.db() < cache.core.identity.databases {
                count(census, groups.as_deref(), entry);
            }
            census.visited += 1;
            census.visited < unlock_at
        };
        let is_owned = cache.core.roles.get(slot).owns();
        let next = is_owned.then(|| cache.core.store.lock(slot, now).visit_slot(slot, cursor, &mut visit)).flatten();
        census.cursor = next.unwrap_or_default();
        census.slot += u16::from(next.is_none());
    }
}

fn count(census: &mut Census, groups: Option<&Groups>, entry: VisitedEntry<'_>) {
    let (bytes, kind) = (entry.allocated() as u64, entry.object_type());
    if let Some(rules) = groups.filter(|_| entry.db() == 0).and_then(|groups| groups.rules_of(entry.key())) {
        // An invalidation of the whole group leaves its entries in the store for a while.
        if entry.filled_by().is_some_and(|mark| mark != rules.definition) {
            return;
        }
        let cached = match census.groups.get_mut(&rules.group.name) {
            Some(cached) => cached,
            None => census.groups.entry(rules.group.name.clone()).or_default(),
        };
        cached.keys += u64::from(kind.is_some());
        cached.absent += u64::from(kind.is_none());
        cached.written += u64::from(entry.filled_by().is_none());
        cached.bytes += bytes;
    }
    let rank = census.largest.partition_point(|large| large.bytes >= bytes);
    // The key of a query's result has the query's parameters.
    if let Some(kind) = kind.filter(|_| rank < LARGEST && !is_query_key(entry.key())) {
        let (db, key, kind) = (entry.db(), JsonText::key(entry.key()), kind.as_str().to_owned());
        census.largest.insert(rank, LargeKey { db, key, slot: census.slot, kind, bytes });
        census.largest.truncate(LARGEST);
    }
}

/// Counts entries, not slots, because hash tags can put most keys into a few slots.
fn coverage(cache: &Cache, census: &Census) -> f64 {
    if census.slot == SLOT_COUNT {
        return 1.0;
    }
    census.visited as f64 / cache.core.owned_entries().max(census.visited + 1) as f64
}
