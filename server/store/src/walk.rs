//! Walks over keys: SCAN, KEYS, RANDOMKEY, and the keys of a slot.

use crate::database::Database;
use crate::entry::Entry;
use crate::entry_ref::ValueRef;
use crate::object_type::ObjectType;
use crate::store::Store;
use crate::table::CURSOR_BITS;
use crate::{SLOTS, UnixMillis};

/// After this many random picks without a live key, [`Store::random_key`] searches shard by shard
/// and returns the first live key.
const RANDOM_TRIES: usize = 64;

/// The position of a scan: a shard, a slot in it, and the position in the slot's table. Its encoded
/// form fits in 53 bits, because some clients store cursors as floating-point numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ScanCursor {
    shard: usize,
    slot: usize,
    position: u64,
}

impl Store {
    /// Reads about `count` entries of the database, and visits the keys that are neither expired
    /// nor absent. (An absent entry only records that the SQL database behind the cache lacks the
    /// key.) Returns the cursor for the next call, or 0 when all keys have been visited. A scan
    /// starts at 0. A key that exists from the start of a scan to its end is visited at least once.
    /// Any number is a valid cursor. If no scan has returned it, the scan continues at an arbitrary
    /// position, or ends.
    pub fn scan(
        &self,
        db: u16,
        cursor: u64,
        count: usize,
        now: UnixMillis,
        visit: &mut dyn FnMut(&[u8], ObjectType),
    ) -> u64 {
        let Some(mut cursor) = ScanCursor::decode(cursor, self) else {
            return 0;
        };
        let mut seen = 0;
        while seen < count.max(1) {
            match self.scan_shard(db, cursor, count.max(1), &mut seen, &mut |entry| visit_key(entry, now, visit)) {
                Some(next) => cursor = next,
                None if cursor.shard + 1 == self.cells().len() => return 0,
                None => cursor = ScanCursor { shard: cursor.shard + 1, slot: 0, position: 0 },
            }
        }
        cursor.encode(self)
    }

    /// Visits keys of one slot from `position` on, until `seen` has reached `count`. Each entry
    /// adds one to `seen`, even if its key is not visited because it is expired or absent. Returns
    /// the next position, or 0 when the slot is done. The first position is 0. Positions are valid
    /// in this store only, because another store has the keys in another order.
    #[expect(clippy::too_many_arguments, reason = "the caller keeps the state of the scan")]
    pub fn scan_slot(
        &self,
        db: u16,
        slot: u16,
        position: u64,
        count: usize,
        seen: &mut usize,
        now: UnixMillis,
        visit: &mut dyn FnMut(&[u8], ObjectType),
    ) -> u64 {
        let shard = self.cells()[self.placement().shard(slot)].lock();
        let Some(database) = shard.database(db) else { return 0 };
        let table = database.table(self.placement().index(slot));
        let mut position = position;
        while *seen < count {
            position = table.scan(position, |entry| {
                *seen += 1;
                visit_key(entry, now, visit);
            });
            if position == 0 {
                return 0;
            }
        }
        position
    }

    /// The first slot from `slot` on that has entries in the database. A slot that has an entry
    /// during the whole call is never skipped.
    pub fn first_occupied(&self, db: u16, slot: u16) -> Option<u16> {
        let (placement, mut found) = (self.placement(), SLOTS);
        // Adjacent slots belong to different shards, so these slots cover each shard once.
        for start in (slot..SLOTS).take(self.cells().len()) {
            if found < start {
                break;
            }
            let shard = self.cell_of(start).lock();
            let index = shard.database(db).and_then(|database| database.occupied().first_from(placement.index(start)));
            found = index.map_or(found, |index| found.min(shard.slot(index)));
        }
        (found < SLOTS).then_some(found)
    }

    /// Visits every key of the database, shard by shard.
    pub fn for_each_key(&self, db: u16, now: UnixMillis, visit: &mut dyn FnMut(&[u8], ObjectType)) {
        for shard in self.locked_shards() {
            let Some(database) = shard.database(db) else {
                continue;
            };
            for slot in database.occupied().iter() {
                database.table(slot).iter().for_each(|entry| visit_key(entry, now, visit));
            }
        }
    }

    /// A random key of the database. All keys are about equally likely, unless other databases have
    /// most of the store's entries. `None` if there is no live key.
    pub fn random_key(&self, db: u16, now: UnixMillis, random: &mut impl FnMut() -> u64) -> Option<Vec<u8>> {
        let by_chance = (0..RANDOM_TRIES).find_map(|_| self.random_try(db, now, random));
        by_chance.or_else(|| self.first_key_from(db, now, random()))
    }

    /// The number of keys in a slot. Expired keys that have not been removed yet are included.
    pub fn count_in_slot(&self, db: u16, slot: u16) -> usize {
        let shard = self.cells()[self.placement().shard(slot)].lock();
        shard.database(db).map_or(0, |database| database.keys(self.placement().index(slot)))
    }

    /// The number of entries in a slot, including those of keys that are known to be absent.
    pub fn entries_in_slot(&self, db: u16, slot: u16) -> usize {
        let shard = self.cells()[self.placement().shard(slot)].lock();
        shard.database(db).map_or(0, |database| database.table(self.placement().index(slot)).len())
    }

    /// Goes through one shard until `seen` has reached `count`. `None` when the shard is done.
    fn scan_shard(
        &self,
        db: u16,
        mut cursor: ScanCursor,
        count: usize,
        seen: &mut usize,
        visit: &mut dyn FnMut(&Entry),
    ) -> Option<ScanCursor> {
        let shard = self.cells()[cursor.shard].lock();
        let database = shard.database(db)?;
        while *seen < count {
            cursor = next_occupied(database, cursor)?;
            cursor.position = database.table(cursor.slot).scan(cursor.position, |entry| {
                *seen += 1;
                visit(entry);
            });
            if cursor.position == 0 {
                cursor.slot += 1;
            }
        }
        Some(cursor)
    }

    /// Picks a shard, weighted by its entries in all databases. Then picks a slot, weighted by its
    /// entries in this database, and an entry of that slot.
    fn random_try(&self, db: u16, now: UnixMillis, random: &mut impl FnMut() -> u64) -> Option<Vec<u8>> {
        let shard = self.cells()[self.random_shard(random())?].lock();
        let database = shard.database(db)?;
        let slot = random_slot(database, random())?;
        let entry = database.table(slot).random(random())?;
        is_visible(entry, now).then(|| entry.key().to_vec())
    }

    /// A random shard, weighted by its number of entries. `None` if the store has no entries, or if
    /// another thread removes entries during the call.
    pub(crate) fn random_shard(&self, draw: u64) -> Option<usize> {
        pick_by_weight(draw, self.cells().iter().map(|cell| cell.entries()))
    }

    fn first_key_from(&self, db: u16, now: UnixMillis, draw: u64) -> Option<Vec<u8>> {
        let shards = self.cells().len();
        let start = draw as usize % shards;
        (0..shards).find_map(|step| {
            let shard = self.cells()[(start + step) % shards].lock();
            let database = shard.database(db)?;
            let mut entries = database.occupied().iter().flat_map(|slot| database.table(slot).iter());
            entries.find(|entry| is_visible(entry, now)).map(|entry| entry.key().to_vec())
        })
    }
}

impl ScanCursor {
    /// `None` if the cursor is after the last slot.
    fn decode(cursor: u64, store: &Store) -> Option<Self> {
        let rank = (cursor >> CURSOR_BITS) as usize;
        let per_shard = store.placement().slots_per_shard();
        let (shard, slot) = (rank / per_shard, rank % per_shard);
        let position = cursor & ((1 << CURSOR_BITS) - 1);
        (shard < store.cells().len()).then_some(ScanCursor { shard, slot, position })
    }

    /// Returns 0 after the last slot, which ends the scan.
    fn encode(self, store: &Store) -> u64 {
        let rank = self.shard * store.placement().slots_per_shard() + self.slot;
        if rank >= usize::from(SLOTS) { 0 } else { (rank as u64) << CURSOR_BITS | self.position }
    }
}

/// The cursor itself if its slot has entries, otherwise the start of the next slot with entries.
/// `None` if the shard has no such slot.
fn next_occupied(database: &Database, cursor: ScanCursor) -> Option<ScanCursor> {
    let slot = database.occupied().first_from(cursor.slot)?;
    let position = if slot == cursor.slot { cursor.position } else { 0 };
    Some(ScanCursor { slot, position, ..cursor })
}

/// A random slot of the database, weighted by its number of entries. `None` if the database has no
/// entries.
fn random_slot(database: &Database, draw: u64) -> Option<usize> {
    let mut left = (draw as usize).checked_rem(database.counts().entries.all)?;
    database.occupied().iter().find(|slot| {
        let entries = database.table(*slot).len();
        let is_drawn = left < entries;
        left = left.saturating_sub(entries);
        is_drawn
    })
}

/// A random index, weighted by `weights`. `None` if all weights are 0, or if another thread reduces
/// them during the call.
pub(crate) fn pick_by_weight(draw: u64, weights: impl Iterator<Item = usize> + Clone) -> Option<usize> {
    let total: usize = weights.clone().sum();
    let mut left = (draw as usize).checked_rem(total)?;
    for (index, weight) in weights.enumerate() {
        if left < weight {
            return Some(index);
        }
        left -= weight;
    }
    // Another thread may have changed the weights since they were added up.
    None
}

fn visit_key(entry: &Entry, now: UnixMillis, visit: &mut dyn FnMut(&[u8], ObjectType)) {
    if is_visible(entry, now)
        && let Some(value) = ValueRef::of(entry.value())
    {
        visit(entry.key(), value.object_type());
    }
}

fn is_visible(entry: &Entry, now: UnixMillis) -> bool {
    !entry.is_absent() && !entry.is_past_deadline(now) && !entry.has_only_expired_fields(now)
}

#[cfg(test)]
mod tests;
