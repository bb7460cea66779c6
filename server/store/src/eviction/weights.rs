//! Estimates the bytes of the evictable entries of each slot.
//!
//! The bytes of expendable entries are counted. Those of persistent keys are not, because that
//! would slow down every write. They are estimated from a sample.

use super::EvictionScope;
use crate::database::{Database, INTERNAL_DB};
use crate::entry::Entry;
use crate::store::Store;

/// Entries in a sample.
const SAMPLE: usize = 8;

/// A slot with this many times the mean number of entries has a sample of its own. Its keys share a
/// hash tag, so they may differ from all others.
const CROWDED: usize = 4;

impl Store {
    /// Calls `visit` with a slot and about the bytes of its entries in the scope, once for each
    /// database in which the slot has such entries.
    pub fn weigh_evictable(&self, scope: EvictionScope, visit: &mut dyn FnMut(u16, usize)) {
        for cell in self.cells().iter().filter(|cell| cell.evictable(scope) > 0) {
            let shard = cell.lock();
            for (_, database) in shard.databases().filter(|(db, _)| *db != INTERNAL_DB) {
                weigh(database, scope, |index, bytes| visit(shard.slot(index), bytes.max(1)));
            }
        }
    }
}

fn weigh(database: &Database, scope: EvictionScope, mut visit: impl FnMut(usize, usize)) {
    let slots = (0..database.slots()).filter(|slot| database.evictable(*slot, scope) > 0);
    if scope != EvictionScope::All {
        for slot in slots {
            visit(slot, database.expendable_bytes(slot));
        }
        return;
    }
    let mean = database.counts().entries.all / database.slots();
    let is_crowded = |slot: usize| database.table(slot).len() > CROWDED * mean + SAMPLE;
    let usual =
        mean_weight(slots.clone().filter(|slot| !is_crowded(*slot)).flat_map(|slot| database.table(slot).iter()));
    for slot in slots {
        let table = database.table(slot);
        visit(slot, table.len() * if is_crowded(slot) { mean_weight(table.iter()) } else { usual });
    }
}

fn mean_weight<'e>(entries: impl Iterator<Item = &'e Entry>) -> usize {
    let (count, bytes) = entries.take(SAMPLE).fold((0, 0), |(count, bytes), entry| (count + 1, bytes + entry.weight()));
    bytes / count.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Expiry, StoreConfig};

    #[test]
    fn many_small_keys_of_one_slot_weigh_less_than_fewer_large_ones() {
        for (scope, expiry) in [(EvictionScope::All, Expiry::None), (EvictionScope::Expendable, Expiry::At(9))] {
            let store = Store::new(StoreConfig::default());
            let set = |slot, name: String, value: &[u8]| {
                store.lock(slot, 0).set_string(&store.key(0, slot, name.as_bytes()), value, expiry);
            };
            (0..5_000).for_each(|number| set(0, format!("small:{number}"), b"v"));
            (1..=1_000).for_each(|slot| set(slot, "large".to_owned(), &[b'v'; 4_000]));
            let mut bytes = [0, 0];
            store.weigh_evictable(scope, &mut |slot, weight| bytes[usize::from(slot > 0)] += weight);
            assert!(bytes[0] <= 250_000 && (4_000_000..4_400_000).contains(&bytes[1]), "{scope:?}: {bytes:?}");
        }
    }
}
