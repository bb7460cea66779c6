//! The tracking table: the readers of each key. When the key changes, they get an invalidation.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use foldhash::fast::RandomState;
use forebay_cluster::SLOT_COUNT;
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::ReaderId;
use crate::base::budget::{self, Budget};

/// The number of slots that share one lock.
const SLOTS_OF_PART: u16 = 64;

/// The memory of a key without its name, in a map that has just grown, and that of each reader.
const BYTES_OF_KEY: usize = 104;
const BYTES_OF_READER: usize = 16;

/// The readers of one key. Most keys have one.
pub(crate) type Readers = SmallVec<ReaderId, 2>;

/// The readers of each key, for a limited number of keys. As in Redis, keys with the same name in
/// different databases share one entry.
pub(crate) struct TrackingTable {
    parts: Box<[Mutex<TablePart>]>,
    keys: AtomicUsize,
    /// The number of readers, summed over all keys.
    items: AtomicUsize,
    /// The bytes of the keys' names.
    name_bytes: AtomicUsize,
    /// The part of the table from which the next surplus key is taken.
    next: AtomicUsize,
}

type TablePart = HashMap<Box<[u8]>, Readers, RandomState>;

impl Default for TrackingTable {
    fn default() -> Self {
        let parts = (0..SLOT_COUNT / SLOTS_OF_PART).map(|_| Mutex::default()).collect();
        let (keys, items, name_bytes, next) = Default::default();
        TrackingTable { parts, keys, items, name_bytes, next }
    }
}

impl TrackingTable {
    pub(crate) fn enter(&self, slot: u16, key: &[u8], reader: ReaderId) {
        let mut part = self.part(slot).lock();
        match part.get_mut(key) {
            Some(readers) if readers.contains(&reader) => return,
            Some(readers) => readers.push(reader),
            None => {
                part.insert(key.into(), SmallVec::from([reader]));
                self.keys.fetch_add(1, Relaxed);
                self.name_bytes.fetch_add(key.len(), Relaxed);
            }
        }
        self.items.fetch_add(1, Relaxed);
    }

    /// Removes a key, and returns its readers.
    pub(crate) fn take(&self, slot: u16, key: &[u8]) -> Readers {
        let mut part = self.part(slot).lock();
        let readers = part.remove(key).unwrap_or_default();
        if !readers.is_empty() {
            budget::shrink(&mut part);
            self.forget(key, &readers);
        }
        readers
    }

    /// Removes all keys of one slot, and returns them with their readers. A new topology can empty
    /// many slots, and this function is called for each one. So it searches only one part of the
    /// table.
    pub(crate) fn take_slot(&self, slot: u16) -> Vec<(Bytes, Readers)> {
        self.take_of(self.part(slot), |other| other == slot)
    }

    /// Removes all keys of the given slots, and returns them with their readers.
    pub(crate) fn take_slots(&self, selects: impl Fn(u16) -> bool) -> Vec<(Bytes, Readers)> {
        self.parts.iter().flat_map(|part| self.take_of(part, &selects)).collect()
    }

    fn take_of(&self, part: &Mutex<TablePart>, selects: impl Fn(u16) -> bool) -> Vec<(Bytes, Readers)> {
        let (mut part, mut taken) = (part.lock(), Vec::new());
        part.retain(|key, readers| {
            let is_selected = selects(forebay_cluster::slot_of(key));
            if is_selected {
                self.forget(key, readers);
                taken.push((Bytes::copy_from_slice(key), std::mem::take(readers)));
            }
            !is_selected
        });
        budget::shrink(&mut part);
        taken
    }

    /// Removes and returns one key if the table has more than `limit` keys, or exceeds the budget. A `limit`
    /// of 0 allows any number.
    pub(crate) fn take_surplus(&self, limit: usize, budget: Budget) -> Option<(Bytes, Readers)> {
        if (limit == 0 || self.keys() <= limit) && self.bytes() <= budget.up_to(usize::MAX) {
            return None;
        }
        for _ in 0..self.parts.len() {
            let mut part = self.parts[self.next.fetch_add(1, Relaxed) % self.parts.len()].lock();
            let some = part.keys().next().cloned();
            if let Some((key, readers)) = some.and_then(|key| part.remove_entry(&key)) {
                self.forget(&key, &readers);
                return Some((Bytes::from(key), readers));
            }
        }
        None
    }

    pub(crate) fn clear(&self) {
        self.take_slots(|_| true);
    }

    pub(super) fn keys(&self) -> usize {
        self.keys.load(Relaxed)
    }

    pub(super) fn items(&self) -> usize {
        self.items.load(Relaxed)
    }

    fn part(&self, slot: u16) -> &Mutex<TablePart> {
        &self.parts[usize::from(slot / SLOTS_OF_PART)]
    }

    fn bytes(&self) -> usize {
        self.keys() * BYTES_OF_KEY + self.items() * BYTES_OF_READER + self.name_bytes.load(Relaxed)
    }

    fn forget(&self, key: &[u8], readers: &Readers) {
        self.keys.fetch_sub(1, Relaxed);
        self.items.fetch_sub(readers.len(), Relaxed);
        self.name_bytes.fetch_sub(key.len(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::memory::weighing::{ITEM_SIZES, assert_counts_real_bytes};

    fn enter(table: &TrackingTable, key: &str, reader: u64) {
        table.enter(forebay_cluster::slot_of(key.as_bytes()), key.as_bytes(), ReaderId(reader));
    }

    #[test]
    fn the_readers_of_a_key_are_taken_once() {
        let table = TrackingTable::default();
        for (key, reader) in [("a", 1), ("a", 2), ("a", 1), ("b", 1)] {
            enter(&table, key, reader);
        }
        assert_eq!((table.keys(), table.items()), (2, 3));
        let slot = forebay_cluster::slot_of(b"a");
        assert_eq!(table.take(slot, b"a").as_slice(), [ReaderId(1), ReaderId(2)]);
        assert!(table.take(slot, b"a").is_empty());
        assert_eq!((table.keys(), table.items()), (1, 1));
    }

    #[test]
    fn only_the_keys_of_the_given_slots_are_taken() {
        let table = TrackingTable::default();
        let keys: Vec<String> = (0..500).map(|number| format!("key {number}")).collect();
        keys.iter().for_each(|key| enter(&table, key, 1));
        let is_selected = |slot: u16| slot.is_multiple_of(3);
        let mut taken: Vec<_> = table.take_slots(is_selected).into_iter().map(|(key, _)| key).collect();
        taken.sort();
        let mut expected: Vec<_> = keys.iter().map(|key| Bytes::copy_from_slice(key.as_bytes())).collect();
        expected.retain(|key| is_selected(forebay_cluster::slot_of(key)));
        expected.sort();
        assert_eq!(taken, expected);
        assert_eq!(table.keys(), keys.len() - taken.len());
        let left = table.keys();
        let one_by_one: usize = (0..SLOT_COUNT).map(|slot| table.take_slot(slot).len()).sum();
        assert_eq!((one_by_one, table.keys(), table.items(), table.bytes()), (left, 0, 0, 0));
    }

    #[test]
    fn keys_count_their_real_bytes() {
        for size in ITEM_SIZES {
            let (table, mut numbers) = (TrackingTable::default(), 0..);
            assert_counts_real_bytes(size, |name| {
                enter(&table, &format!("{}{}", numbers.next().unwrap(), name.escape_ascii()), 1);
                table.bytes()
            });
        }
    }

    #[test]
    fn surplus_keys_are_taken_until_the_limit_is_met() {
        let table = TrackingTable::default();
        for number in 0..100 {
            enter(&table, &number.to_string(), 1);
            assert!(table.take_surplus(0, budget::QUEUE).is_none(), "0 means no limit");
        }
        let surplus = std::iter::from_fn(|| table.take_surplus(30, budget::QUEUE)).count();
        assert_eq!((surplus, table.keys(), table.items()), (70, 30, 30));
    }
}
