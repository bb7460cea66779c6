//! Compaction: moves values out of sparsely used pages, so that the allocator can free these pages.
//!
//! An allocator frees a page only when none of its blocks is in use. After values have changed
//! their sizes, or many small ones were removed, each page may hold only a few blocks. The process
//! then occupies much more memory than it uses.
//!
//! A compaction walks twice through all databases that clients can select. (It leaves out
//! [`INTERNAL_DB`](crate::database::INTERNAL_DB).) The first walk surveys how much of each page is
//! in use. The second walk moves the blocks of the sparsest pages into the free blocks of
//! fuller pages ([`plugs`]). Each step visits a few entries under one shard's lock, or
//! a part of a large collection.
//!
//! Memory outside the store, such as clients' buffers, counts as unused and is not moved. A page
//! with such a block cannot be freed, even if all its other blocks were moved.

mod density;
mod plugs;

use crate::allocation::allocated_size;
use crate::database::Database;
use crate::entry::Entry;
use crate::key::HashSeed;
use crate::shard::Shard;
use crate::store::Store;
use density::Density;
use plugs::Plugs;

/// Entries visited before the lock is released.
const VISITS_PER_LOCK: usize = 64;

/// Moving this many bytes takes about as long as visiting an entry.
const BYTES_PER_VISIT: usize = 512;

/// The most buckets or blocks of a collection that are visited in a row.
const PARTS_IN_A_ROW: usize = 64;

/// A compaction in progress.
#[derive(Debug)]
pub struct Compaction {
    phase: Phase,
    /// The number of bytes to free, see [`Self::new`].
    goal: usize,
    density: Density,
    plugs: Plugs,
    at: Position,
    unfinished: Vec<Unfinished>,
}

/// A collection in the bucket that the walk has visited last, and the position of its next part.
#[derive(Debug)]
struct Unfinished {
    slot: usize,
    key: Box<[u8]>,
    cursor: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Measure,
    Move,
    Ended,
}

/// The position of the walk through the store.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    shard: usize,
    db: u16,
    slot: usize,
    /// The scan position in the slot's table.
    cursor: u64,
}

/// The result of one step of a compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionStep {
    /// The number of entries visited.
    pub looked_at: usize,
    /// The number of memory blocks moved.
    pub moved: usize,
    /// True if the compaction is not finished.
    pub more: bool,
}

impl Compaction {
    /// A compaction that frees at least `goal` bytes, if possible.
    pub fn new(goal: usize) -> Self {
        Compaction {
            phase: Phase::Measure,
            goal,
            density: Density::default(),
            plugs: Plugs::default(),
            at: Position::default(),
            unfinished: Vec::new(),
        }
    }

    /// The most bytes that any compaction could have freed, as the first walk has found.
    pub fn freeable(&self) -> usize {
        self.density.unused()
    }

    /// The bytes that the compaction has allocated only to keep other blocks out of some pages.
    /// They would be unused otherwise, and are freed at its end.
    pub fn plugged(&self) -> usize {
        self.plugs.bytes()
    }

    /// Does the work behind a walk. It needs several calls, so that each of them is short.
    fn end_phase(&mut self) {
        self.phase = match self.phase {
            Phase::Measure if self.density.choose_more(self.goal) => return,
            Phase::Move if self.plugs.free_more() => return,
            Phase::Measure if self.density.gain() > 0 => Phase::Move,
            Phase::Measure | Phase::Move | Phase::Ended => Phase::Ended,
        };
        self.at = Position::default();
    }
}

impl Store {
    /// Continues a compaction for about `budget` entries.
    pub fn compact_step(&self, compaction: &mut Compaction, budget: usize) -> CompactionStep {
        let (density, plugs, unfinished) = (&mut compaction.density, &mut compaction.plugs, &mut compaction.unfinished);
        let mut visit =
            Visit { looked_at: 0, effort: 0, moved: 0, phase: compaction.phase, density, plugs, unfinished };
        while visit.effort < budget && compaction.phase != Phase::Ended {
            let at = &mut compaction.at;
            match self.cells().get(at.shard) {
                Some(cell) => {
                    let limit = (visit.effort + VISITS_PER_LOCK).min(budget);
                    if !cell.lock().compact(at, limit, &mut visit) {
                        *at = Position { shard: at.shard + 1, ..Position::default() };
                    }
                }
                None => break,
            }
        }
        let Visit { looked_at, moved, .. } = visit;
        if compaction.at.shard == self.cells().len() {
            compaction.end_phase();
        }
        CompactionStep { looked_at, moved, more: compaction.phase != Phase::Ended }
    }
}

/// One step of a compaction. Entries, values and the index call [`Self::must_move`] for their
/// memory blocks.
pub(crate) struct Visit<'v> {
    looked_at: usize,
    /// The visited entries and parts, the new plugs, and the moved bytes in units of [`BYTES_PER_VISIT`].
    effort: usize,
    moved: usize,
    phase: Phase,
    density: &'v mut Density,
    plugs: &'v mut Plugs,
    unfinished: &'v mut Vec<Unfinished>,
}

impl Visit<'_> {
    /// Visits a few parts of a collection from `cursor` on. As `visit_part` does, it returns the position of
    /// the next part, or 0 at the end.
    pub(crate) fn parts(&mut self, mut cursor: u64, mut visit_part: impl FnMut(u64, &mut Self) -> u64) -> u64 {
        for _ in 0..PARTS_IN_A_ROW {
            self.effort += 1;
            cursor = visit_part(cursor, self);
            if cursor == 0 {
                break;
            }
        }
        cursor
    }

    /// Must be called for every memory block that can be moved. Returns true if the caller must
    /// move the block now.
    pub(crate) fn must_move(&mut self, block: *const u8, bytes: usize) -> bool {
        let bytes = allocated_size(bytes);
        match self.phase {
            Phase::Measure => {
                self.density.note(block, bytes);
                false
            }
            Phase::Move if self.density.is_chosen(block, bytes) => {
                self.moved += 1;
                self.effort += self.plugs.steer(self.density, bytes) + bytes / BYTES_PER_VISIT;
                true
            }
            Phase::Move | Phase::Ended => false,
        }
    }
}

impl Shard {
    /// Continues the walk in this shard until `visit` has counted `limit` entries. Returns true if
    /// the shard may have more entries.
    fn compact(&mut self, at: &mut Position, limit: usize, visit: &mut Visit<'_>) -> bool {
        let seed = self.seed();
        while at.db < self.database_count() {
            if self.database_mut(at.db).is_some_and(|database| database.compact(at, limit, seed, visit)) {
                return true;
            }
            *at = Position { shard: at.shard, db: at.db + 1, ..Position::default() };
        }
        false
    }
}

impl Database {
    fn compact(&mut self, at: &mut Position, limit: usize, seed: HashSeed, visit: &mut Visit<'_>) -> bool {
        while at.slot < self.slots() || !visit.unfinished.is_empty() {
            if visit.effort >= limit {
                return true;
            }
            if let Some(Unfinished { slot, key, cursor }) = visit.unfinished.pop() {
                let entry = self.table_mut(slot).get_mut(seed.hash(&key), |entry| entry.key() == &*key);
                if let Some(cursor @ 1..) = entry.map(|entry| entry.compact_parts(cursor, visit)) {
                    visit.unfinished.push(Unfinished { slot, key, cursor });
                }
                continue;
            }
            let table = self.table(at.slot);
            if at.cursor == 0 {
                table.scan(0, Entry::prefetch_head);
            }
            // The entries of the next bucket arrive in the cache while this one is visited.
            let next = table.prefetch_scan(at.cursor);
            if next != 0 {
                table.prefetch_scan(table.scan(next, Entry::prefetch_head));
            }
            at.cursor = self.table_mut(at.slot).compact(at.cursor, visit, |entry: &mut Entry, visit| {
                visit.looked_at += 1;
                visit.effort += 1;
                if let cursor @ 1.. = entry.compact(visit) {
                    visit.unfinished.push(Unfinished { slot: at.slot, key: entry.key().into(), cursor });
                }
            });
            if at.cursor == 0 {
                at.slot += 1;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests;
