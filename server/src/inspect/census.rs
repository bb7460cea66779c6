//! Counts the entries that this node owns by group, and finds the largest ones.
//!
//! Counters in the store would cost every write. Instead, a walk advances by one bounded step when a
//! console asks. Slots are hashes of keys, so a part of the walk is a fair sample of the whole.

use std::time::{Duration, Instant};

use forebay_cluster::SLOT_COUNT;
use forebay_origin::{Groups, JsonText};
use forebay_store::{SlotCursor, VisitedEntry};
use parking_lot::MutexGuard;

use crate::node::Node;
use crate::node::census::{Census, LargeKey};

/// One step visits this many entries, and takes a few milliseconds.
const STEP_ENTRIES: usize = 16_384;

/// The shortest time between two steps, however many consoles are open.
const STEP_PAUSE: Duration = Duration::from_millis(3500);

/// After a longer pause, the counts so far are outdated.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// The entries that are visited under one lock.
const LOCKED_ENTRIES: usize = 128;

pub(super) const LARGEST: usize = 10;

/// The size of a collection is estimated from this many elements, as in `MEMORY USAGE`.
const SAMPLED_ELEMENTS: usize = 5;

/// The census, after a further step if one is due.
pub(super) fn advanced(node: &Node) -> MutexGuard<'_, Census> {
    let mut census = node.census.lock();
    match census.stepped_at.map(|at| at.elapsed()) {
        Some(pause) if pause < STEP_PAUSE => return census,
        Some(pause) if pause > LONGEST_PAUSE => *census = Census::default(),
        // A large key stays listed until the next pass reaches its slot.
        _ if census.slot == SLOT_COUNT => {
            *census = Census { largest: std::mem::take(&mut census.largest), ..Census::default() };
        }
        _ => {}
    }
    step(node, &mut census);
    census.coverage = coverage(node, &census);
    census.stepped_at = Some(Instant::now());
    census
}

fn step(node: &Node, census: &mut Census) {
    let groups = node.origin.as_ref().map(|origin| origin.groups());
    let (now, end) = (node.clock.unix_millis(), census.visited + STEP_ENTRIES);
    while census.slot < SLOT_COUNT && census.visited < end {
        let (slot, cursor, unlock_at) = (census.slot, census.cursor, census.visited + LOCKED_ENTRIES);
        if cursor == SlotCursor::default() {
            census.largest.retain(|large| large.slot != slot);
        }
        let mut visit = |entry: VisitedEntry<'_>| {
            if entry.db() < node.identity.databases {
                count(census, groups.as_deref(), entry);
            }
            census.visited += 1;
            census.visited < unlock_at
        };
        let is_owned = node.roles.get(slot).owns();
        let next = is_owned.then(|| node.store.lock(slot, now).visit_slot(slot, cursor, &mut visit)).flatten();
        census.cursor = next.unwrap_or_default();
        census.slot += u16::from(next.is_none());
    }
}

fn count(census: &mut Census, groups: Option<&Groups>, entry: VisitedEntry<'_>) {
    let (bytes, kind) = (entry.allocated(SAMPLED_ELEMENTS) as u64, entry.object_type());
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
    if let Some(kind) = kind.filter(|_| rank < LARGEST) {
        let (db, key, kind) = (entry.db(), JsonText::key(entry.key()), kind.as_str().to_owned());
        census.largest.insert(rank, LargeKey { db, key, slot: census.slot, kind, bytes });
        census.largest.truncate(LARGEST);
    }
}

/// Counts entries, not slots, because hash tags can put most keys into a few slots.
fn coverage(node: &Node, census: &Census) -> f64 {
    if census.slot == SLOT_COUNT {
        return 1.0;
    }
    census.visited as f64 / node.owned_entries().max(census.visited + 1) as f64
}
