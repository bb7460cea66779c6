use proptest::prelude::*;

use super::*;
use crate::{
    BlockLimits, Compaction, Expiry, ExpiryShare, Fill, FillValue, Garbage, Key, Keyspace, StoreConfig, StreamId,
    UnixMillis, allocated_size,
};

const SHARDS: usize = 2;
const NAMES: [&[u8]; 4] = [b"a", b"b", &[b'c'; 300], b"d"];

/// An operation, with the numbers of its keys, and a length or a count.
type Step = (u8, [usize; 2], usize);

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let size = prop_oneof![0..20usize, 200..400usize, 1000..40_000usize];
    prop::collection::vec((0..26u8, [0..NAMES.len(), 0..NAMES.len()], size), 0..120)
}

fn key(store: &Store, number: usize) -> Key<'static> {
    store.key((number / 3) as u16, number as u16 % 3, NAMES[number])
}

/// A change of the wrong type fails, and must leave the counts right, too.
fn change(keyspace: &mut Keyspace<'_>, operation: u8, [key, other]: [&Key<'_>; 2], size: usize) {
    let (now, value) = (keyspace.now(), vec![b'v'; size]);
    let items = || (0..size % 300).map(|number| format!("{number:0>width$}", width = size % 90).into_bytes());
    match operation {
        0 => keyspace.set_string(key, &value, Expiry::None),
        1 => keyspace.set_string(key, &value, Expiry::At(now + size as i64)),
        2 => drop(keyspace.update_string(key, true, |string| string.append(&value))),
        3 => drop(keyspace.add(key, size as i64)),
        4 => drop(keyspace.update_hash(key, true, |hash| items().for_each(|it| _ = hash.insert(&it, &it)))),
        5 => drop(keyspace.update_hash(key, false, |hash| items().for_each(|it| _ = hash.remove(&it)))),
        6 => drop(keyspace.update_hash(key, false, |hash| {
            items().for_each(|it| _ = hash.set_deadline(&it, Some(now + 25)));
        })),
        7 => drop(keyspace.update_list(key, true, |list| items().for_each(|it| list.insert(list.len() / 2, &it)))),
        8 => drop(keyspace.update_list(key, true, |list| list.push_back(&value))),
        9 => drop(keyspace.update_list(key, false, |list| list.remove(0..list.len().min(size)))),
        10 => drop(keyspace.update_set(key, true, |set| items().for_each(|it| _ = set.insert(&it)))),
        11 => drop(keyspace.update_set(key, false, |set| items().for_each(|it| _ = set.remove(&it)))),
        12 => drop(keyspace.update_sorted_set(key, true, |set| items().for_each(|it| _ = set.insert(&it, 1.0)))),
        13 => drop(keyspace.update_sorted_set(key, false, |set| items().for_each(|it| _ = set.remove(&it)))),
        14 => drop(keyspace.update_stream(key, true, |stream| {
            let id = StreamId { millis: stream.log.last_id.millis + 1, sequence: 0 };
            stream.log.push(id, &[b"field", &value], BlockLimits { bytes: 4096, entries: 3 });
        })),
        15 => drop(keyspace.update_stream(key, false, |stream| stream.log.remove_oldest(1))),
        16 => drop(keyspace.read(key)),
        17 => drop(keyspace.set_deadline(key, size.is_multiple_of(2).then_some(now + size as i64))),
        18 => keyspace.take(key).into_iter().for_each(|entry| keyspace.put(other, entry)),
        19 => keyspace.copy_of(key).into_iter().for_each(|entry| keyspace.put(other, entry)),
        20 => {
            let fence = keyspace.begin_load(key);
            keyspace.fill(key, (size > 0).then_some(FillValue::String(&value)), Fill::default(), &fence);
        }
        _ => keyspace.clear_slot(key.slot(), None),
    }
}

/// Compares all counts with those of a walk through the entries.
fn check(store: &Store) {
    let mut sum = Evictable::default();
    for mut shard in store.locked_shards() {
        let mut of_shard = Evictable::default();
        for (_, database) in shard.databases() {
            for slot in 0..2 {
                let mut of_slot = Evictable::default();
                database.table(slot).iter().for_each(|entry| of_slot += Evictable::of(entry));
                let bytes = EvictionScope::ALL.map(|scope| database.bytes(slot, scope));
                assert_eq!(bytes, EvictionScope::ALL.map(|scope| of_slot.bytes_within(scope)));
                of_shard += of_slot;
            }
        }
        assert_eq!(shard.take_stats().entries, of_shard);
        sum += of_shard;
    }
    for scope in EvictionScope::ALL {
        let (total, real) = (store.bytes(scope) as isize, sum.bytes_within(scope));
        assert!(total.abs_diff(real) < SHARDS * STEP && (total == 0) == (real == 0), "{scope:?}: {total} of {real}");
    }
}

proptest! {
    #[test]
    fn the_counted_bytes_are_those_of_the_entries(steps in steps()) {
        let store = Store::new(StoreConfig { shards: SHARDS, ..StoreConfig::default() });
        let mut lent = Vec::new();
        for ((operation, keys, size), now) in steps.into_iter().zip((0..).map(|step: UnixMillis| 10 * step)) {
            let [key, other] = keys.map(|number| key(&store, number));
            match operation {
                22 => lent.extend(store.lock(key.slot(), now).lend_entry(&key)),
                23 => drop(store.expire_step(&mut ExpiryShare::whole(), now, usize::MAX, &mut Garbage::default())),
                24 => {
                    let mut compaction = Compaction::new(usize::MAX);
                    while store.compact_step(&mut compaction, 1000).more {}
                }
                25 => drop(store.flush(Some(key.db()))),
                _ => change(&mut store.lock_all(now), operation, [&key, &other], size),
            }
            check(&store);
        }
    }
}

#[test]
fn a_collection_counts_the_elements_that_it_has_now() {
    let store = Store::new(StoreConfig::default());
    let (key, large) = (key(&store, 0), [b'v'; 8200]);
    let mut keyspace = store.lock(0, 0);
    keyspace.update_list(&key, true, |list| (0..100_000).for_each(|_| list.push_back(b"small"))).unwrap();
    keyspace.update_list(&key, true, |list| (0..1000).for_each(|_| list.push_back(&large))).unwrap();
    keyspace.update_list(&key, true, |list| list.remove(0..100_000)).unwrap();
    let elements = 1000 * allocated_size(large.len()) as u64;
    assert!((elements..elements + elements / 50).contains(&store.bytes(EvictionScope::Keys)));
}
