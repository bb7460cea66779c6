//! A clock hand that goes round the entries of a shard. Each slot of each database has a hash
//! table, and the hand passes one bucket of a table at a time.
//!
//! The hand passes every entry equally often. The tables order entries by their hash, so the hand
//! passes them in an order that is as good as random. The next buckets are known in advance, so
//! they can be prefetched.

use super::EvictionScope;
use crate::database::Database;
use crate::entry::Entry;
use crate::shard::Shard;
use crate::table::Table;

/// Selects the slots that the hand visits.
pub(super) struct SlotFilter<Y> {
    /// Only slots that have entries in this scope.
    pub(super) scope: EvictionScope,
    /// Only slots for which this returns true. It is called with the slot's cluster-wide number.
    pub(super) may_evict: Y,
}

impl<Y: Fn(u16) -> bool> SlotFilter<Y> {
    #[inline]
    fn selects(&self, shard: &Shard, database: &Database, slot: usize) -> bool {
        database.evictable(slot, self.scope) > 0 && (self.may_evict)(shard.slot(slot))
    }
}

/// The position of the next bucket.
#[derive(Clone, Copy, Default)]
pub(super) struct Hand {
    db: u16,
    slot: usize,
    position: u64,
}

impl Hand {
    /// Calls `show` for each entry of the next bucket, with the entry's database, and the number of
    /// the entry's slot within the shard. Returns false if no selected slot has entries.
    pub(super) fn pass(
        &mut self,
        shard: &Shard,
        filter: &SlotFilter<impl Fn(u16) -> bool>,
        mut show: impl FnMut(u16, usize, &Entry),
    ) -> bool {
        let stepped = self.step(shard, filter, |hand, table| {
            let (db, slot) = (hand.db, hand.slot);
            table.scan(hand.position, |entry| show(db, slot, entry))
        });
        stepped.is_some()
    }

    /// Prefetches the next `buckets` buckets.
    pub(super) fn prefetch_buckets(mut self, shard: &Shard, filter: &SlotFilter<impl Fn(u16) -> bool>, buckets: usize) {
        let mut step = || self.step(shard, filter, |hand, table| table.prefetch_scan(hand.position));
        (0..buckets).map_while(|_| step()).for_each(drop);
    }

    /// Prefetches the entries of the next `buckets` buckets. Call [`Self::prefetch_buckets`] some
    /// time before, so that the buckets themselves are in the CPU's cache.
    pub(super) fn prefetch_entries(mut self, shard: &Shard, filter: &SlotFilter<impl Fn(u16) -> bool>, buckets: usize) {
        let mut step = || self.step(shard, filter, |hand, table| table.scan(hand.position, Entry::prefetch_head));
        (0..buckets).map_while(|_| step()).for_each(drop);
    }

    /// Calls `visit` for the next bucket, and moves the hand on. `visit` returns the next position
    /// in the slot's table, or 0 after the last bucket. The result is `None` if the filter selects
    /// no slot.
    #[inline]
    fn step(
        &mut self,
        shard: &Shard,
        filter: &SlotFilter<impl Fn(u16) -> bool>,
        visit: impl FnOnce(&Self, &Table<Entry>) -> u64,
    ) -> Option<()> {
        let table = self.find_slot(shard, filter)?.table(self.slot);
        self.position = visit(self, table);
        if self.position == 0 {
            self.slot += 1;
        }
        Some(())
    }

    /// Moves on to the next selected slot, which may be the current one.
    fn find_slot<'s>(&mut self, shard: &'s Shard, filter: &SlotFilter<impl Fn(u16) -> bool>) -> Option<&'s Database> {
        let databases = shard.database_count();
        // The last iteration returns to the database in which the hand started, to search the slots
        // before the hand.
        for _ in 0..=databases {
            if let Some(database) = shard.database(self.db)
                && self.find_slot_of(shard, database, filter)
            {
                return Some(database);
            }
            *self = Hand { db: (self.db + 1) % databases, slot: 0, position: 0 };
        }
        None
    }

    fn find_slot_of(&mut self, shard: &Shard, database: &Database, filter: &SlotFilter<impl Fn(u16) -> bool>) -> bool {
        let found = (self.slot..database.slots()).find(|slot| filter.selects(shard, database, *slot));
        if found != Some(self.slot) {
            self.position = 0;
        }
        self.slot = found.unwrap_or(database.slots());
        found.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Expiry, Store, StoreConfig};

    #[test]
    fn the_hand_passes_every_entry_once_per_round() {
        let store = Store::new(StoreConfig { shards: 1, ..StoreConfig::default() });
        for (db, number) in [0, 3].into_iter().flat_map(|db| (0..500).map(move |number| (db, number))) {
            let (name, slot) = (format!("{number}"), number % 3);
            store.lock(slot, 0).set_string(&store.key(db, slot, name.as_bytes()), b"v", Expiry::None);
        }
        let shard = store.cells()[0].lock();
        let filter = |scope| SlotFilter { scope, may_evict: |_| true };
        let (mut hand, mut passed) = (Hand::default(), std::collections::HashMap::new());
        while passed.len() < 1_000 {
            hand.prefetch_buckets(&shard, &filter(EvictionScope::Keys), 7);
            hand.prefetch_entries(&shard, &filter(EvictionScope::Keys), 7);
            let mut note = |db, slot, entry: &Entry| *passed.entry((db, slot, entry.key().to_vec())).or_insert(0) += 1;
            assert!(hand.pass(&shard, &filter(EvictionScope::Keys), &mut note));
        }
        assert!(passed.values().all(|times| *times == 1));
        assert!(!hand.pass(&shard, &filter(EvictionScope::Volatile), |_, _, _| ()), "nothing has a deadline");
    }
}
