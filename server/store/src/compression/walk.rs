//! The walk through all loaded entries, which takes samples and compresses.
//!
//! The first pass measures the groups, the second one takes samples, and the third one compresses.
//! Later passes compress the entries that are no longer hot, and those with a replaced dictionary.

use super::learning::{Groups, Learned, Samples};
use super::{candidate, compress_entry};
use crate::UnixMillis;
use crate::entry::Entry;
use crate::eviction::{EvictionPolicy, EvictionScope};
use crate::shard::Shard;
use crate::store::Store;

/// The work of one step, in visits of entries. It takes about 100 µs, under one shard's lock.
const STEP_EFFORT: usize = 1024;

/// Compressing this many bytes takes about as long as a visit.
const BYTES_PER_VISIT: usize = 8;

/// A pass has gained much if it has freed one part in this many of the loaded bytes. That is more
/// than the entries that were [hot](super::hot) can yield in every pass.
const MUCH: u64 = 8;

/// The state of the walk. A store must not have two of them.
#[derive(Default)]
pub struct Compressor {
    groups: Groups,
    /// `None` between passes.
    at: Option<Position>,
    /// The bytes that the present or the last pass has freed.
    freed: usize,
    has_new_dictionary: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Position {
    shard: usize,
    db: u16,
    slot: usize,
    /// The scan position in the slot's table.
    cursor: u64,
}

/// The result of [`Compressor::step`].
#[derive(Default)]
pub struct CompressionStep {
    /// The bytes that the step has freed.
    pub freed: usize,
    /// Set at the end of a pass. The caller should train these samples, and adopt the results
    /// before the next step.
    pub end_of_pass: Option<Vec<Samples>>,
}

/// One step in a shard.
struct Visit<'v> {
    groups: &'v mut Groups,
    policy: EvictionPolicy,
    now: UnixMillis,
    effort: usize,
    freed: isize,
    scratch: Vec<u8>,
}

impl Compressor {
    /// Continues the present pass, or begins one.
    pub fn step(&mut self, store: &Store, now: UnixMillis) -> CompressionStep {
        if self.at.is_none() {
            (self.freed, self.has_new_dictionary) = (0, false);
        }
        let at = self.at.get_or_insert_default();
        let Some(cell) = store.cells().get(at.shard) else {
            self.at = None;
            let samples = self.groups.end_pass();
            self.groups.publish(&store.compression);
            return CompressionStep { freed: 0, end_of_pass: Some(samples) };
        };
        let policy = store.settings().policy();
        let mut visit = Visit { groups: &mut self.groups, policy, now, effort: 0, freed: 0, scratch: Vec::new() };
        cell.lock().compress(at, &mut visit);
        let freed = visit.freed.max(0) as usize;
        self.freed += freed;
        CompressionStep { freed, end_of_pass: None }
    }

    /// Uses a dictionary from now on, or stops compressing values that gain little.
    pub fn adopt(&mut self, store: &Store, learned: Learned) {
        self.has_new_dictionary |= self.groups.adopt(learned, &store.compression);
    }

    /// True if further steps promise much. Otherwise the next pass can wait.
    pub fn is_promising(&self, store: &Store) -> bool {
        self.at.is_some()
            || self.has_new_dictionary
            || self.groups.need_samples()
            || self.freed as u64 > store.bytes(EvictionScope::Loaded) / MUCH
    }

    /// Forgets all groups. Each dictionary is freed with its last entry.
    pub fn reset(&mut self, store: &Store) {
        *self = Compressor::default();
        self.groups.publish(&store.compression);
    }
}

impl Shard {
    fn compress(&mut self, at: &mut Position, visit: &mut Visit<'_>) {
        let start = Position { shard: at.shard, ..Position::default() };
        if *at == start {
            self.forget_hot_bytes();
        }
        while visit.effort < STEP_EFFORT {
            visit.effort += 1;
            let Some(database) = self.database(at.db).filter(|database| at.slot < database.slots()) else {
                if at.db + 1 >= self.database_count() {
                    *at = Position { shard: at.shard + 1, ..start };
                    return;
                }
                *at = Position { db: at.db + 1, ..start };
                continue;
            };
            let has_loaded = database.evictable(at.slot, EvictionScope::Loaded) > 0;
            at.cursor = if has_loaded { self.compress_bucket(*at, visit) } else { 0 };
            if at.cursor == 0 {
                at.slot += 1;
            }
        }
    }

    /// Returns the position of the next bucket, or 0.
    fn compress_bucket(&mut self, at: Position, visit: &mut Visit<'_>) -> u64 {
        let room = self.room_for_hot();
        let Some(database) = self.database_mut(at.db) else { return 0 };
        let table = database.table_mut(at.slot);
        let next = table.prefetch_scan(at.cursor);
        if next != 0 {
            table.scan(next, Entry::prefetch);
        }
        let (mut growth, mut hot) = (0, 0);
        let next = table.scan_mut(at.cursor, |entry| {
            let before = entry.allocated();
            if visit.entry(entry, hot < room) {
                hot += before;
            }
            growth += entry.allocated() as isize - before as isize;
        });
        visit.freed -= growth;
        self.count_hot(hot);
        self.count_loaded_growth(at.db, at.slot, growth);
        next
    }
}

impl Visit<'_> {
    /// Returns true if the entry stays plain because it is hot.
    fn entry(&mut self, entry: &mut Entry, has_room_for_hot: bool) -> bool {
        self.effort += 1;
        let (Some(fill), Some(string)) = (entry.fill(), candidate(entry)) else { return false };
        let len = string.len();
        let learner = self.groups.count(fill.group, len);
        if let Some(samples) = learner.open_samples() {
            samples.add(string.as_bytes(&mut self.scratch));
            self.effort += len / BYTES_PER_VISIT;
        }
        let Some(encoder) = &learner.encoder else { return false };
        let dictionary = entry.compressed().and_then(|compressed| compressed.dictionary);
        if dictionary.is_none() && has_room_for_hot && self.policy.idle_seconds(entry.access(), self.now) == Some(0) {
            return true;
        }
        if !dictionary.is_some_and(|dictionary| std::ptr::eq(dictionary, &**encoder.dictionary())) {
            compress_entry(entry, encoder, &mut self.scratch);
            self.effort += len / BYTES_PER_VISIT;
        }
        learner.count_result(len, entry.compressed().map_or(len, |compressed| compressed.bytes.len()));
        false
    }
}
