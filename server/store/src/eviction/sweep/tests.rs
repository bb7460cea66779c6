use super::*;
use crate::random::Random;
use crate::{Expiry, Store, StoreConfig, UnixMillis};

const NOW: UnixMillis = 1_000_000_000;
const SLOT: u16 = 7;

fn one_shard() -> Store {
    with_shards(1)
}

/// A store that may evict any key.
fn with_shards(shards: usize) -> Store {
    let store = Store::new(StoreConfig { shards, ..StoreConfig::default() });
    store.settings().set_policy(EvictionPolicy::AllKeysLrfu);
    store
}

fn set(store: &Store, db: u16, number: u64, now: UnixMillis) {
    let name = number.to_string();
    store.lock(SLOT, now).set_string(&store.key(db, SLOT, name.as_bytes()), b"v", Expiry::None);
}

fn is_there(store: &Store, db: u16, number: u64) -> bool {
    let name = number.to_string();
    store.lock(SLOT, NOW).peek(&store.key(db, SLOT, name.as_bytes())).is_some()
}

fn evict(store: &Store, entries: usize, now: UnixMillis) -> usize {
    let mut random = Random::new(3);
    (0..entries).map(|_| store.evict_step(now, 1, &mut || random.next()).evicted).sum()
}

#[test]
fn an_unused_newcomer_is_evicted_after_its_probation() {
    let store = one_shard();
    (0..1_000).for_each(|number| set(&store, 0, number, NOW));
    evict(&store, 1, NOW);
    let passing = 1_000..3_000;
    for number in passing.clone() {
        set(&store, 0, number, NOW);
        assert_eq!(evict(&store, 1, NOW), 1);
        assert!(is_there(&store, 0, number));
    }
    let passing_left = passing.filter(|number| is_there(&store, 0, *number)).count();
    let places = 1_000 / 64 + 1;
    // Up to `places` keys are still on probation. About twenty others stay, because their hashes
    // match those of evicted keys. So they are mistaken for evicted keys that return.
    assert!(passing_left <= places + 45, "{passing_left}");
}

#[test]
fn a_step_ends_after_a_huge_value_and_spares_a_lent_one() {
    let (store, element) = (one_shard(), vec![b'v'; 4000]);
    let keys = [b"a", b"b", b"c"].map(|name| store.key(0, SLOT, name));
    for key in &keys {
        let mut elements = std::iter::repeat_n([&element[..], &[]], 500);
        store.lock(SLOT, NOW).set_collection(key, crate::ObjectType::List, &mut elements, Expiry::None);
    }
    let lent = store.lock(SLOT, NOW).lend_entry(&keys[0]);
    assert_eq!([(); 3].map(|()| store.evict_step(NOW, 16, &mut || 1).evicted), [1, 1, 0]);
    drop(lent);
    assert_eq!(evict(&store, 1, NOW), 1);
}

#[test]
fn keys_that_return_often_stay() {
    let store = one_shard();
    (0..1_000).for_each(|number| set(&store, 0, number, NOW));
    evict(&store, 1, NOW);
    for round in 0..4 {
        for number in 1_000..1_100 {
            if !is_there(&store, 0, number) {
                set(&store, 0, number, NOW);
                evict(&store, 1, NOW);
            }
        }
        (0..100).for_each(|number| {
            set(&store, 0, 10_000 * (round + 1) + number, NOW);
            evict(&store, 1, NOW);
        });
    }
    let left = (1_000..1_100).filter(|number| is_there(&store, 0, *number)).count();
    assert!(left >= 95, "{left}");
}

#[test]
fn eviction_takes_at_most_two_bytes_per_entry() {
    let store = one_shard();
    const ENTRIES: u64 = 10_000;
    (0..ENTRIES).for_each(|number| set(&store, 0, number, NOW));
    for number in ENTRIES..2 * ENTRIES {
        evict(&store, 1, NOW);
        set(&store, 0, number, NOW);
    }
    let shard = store.cells()[0].lock();
    let sweep = shard.sweep.as_ref().expect("entries were evicted");
    let size = sweep.ghosts.size() + sweep.probation.size() + size_of::<ClockSweep>();
    assert!(size <= 2 * ENTRIES as usize, "{size}");
}

#[test]
fn the_oldest_entry_is_evicted_if_all_are_on_probation() {
    let store = one_shard();
    set(&store, 0, 0, NOW);
    assert_eq!(evict(&store, 1, NOW), 1);
    (1..4).for_each(|number| set(&store, 0, number, NOW));
    for gone in 1..4 {
        assert_eq!(evict(&store, 1, NOW), 1);
        assert!(!is_there(&store, 0, gone));
    }
    assert!(store.evict_step(NOW, 1, &mut || 1).exhausted);
}

#[test]
fn eviction_continues_after_swap_and_flush() {
    let store = one_shard();
    (0..500).for_each(|number| set(&store, 0, number, NOW));
    evict(&store, 10, NOW);
    (500..600).for_each(|number| set(&store, 0, number, NOW));
    store.swap(0, 1);
    assert_eq!(evict(&store, 90, NOW), 90);
    assert_eq!(store.len(1), 500);
    drop(store.flush(Some(1)));
    assert_eq!(evict(&store, 1, NOW), 0);
    set(&store, 0, 1, NOW);
    assert_eq!(evict(&store, 1, NOW), 1);
}

/// Allows evictions from some slots only, and records them.
struct Recorder {
    may_evict: fn(u16) -> bool,
    evicted: Vec<(u16, u16, Vec<u8>)>,
}

impl EvictionObserver for Recorder {
    fn may_evict(&self, slot: u16) -> bool {
        (self.may_evict)(slot)
    }

    fn evicted(&mut self, slot: u16, db: u16, key: &[u8]) {
        self.evicted.push((slot, db, key.to_vec()));
    }
}

/// Stores a thousand entries, each in the slot of its own number, and evicts up to `evictions`.
fn evict_watched(may_evict: fn(u16) -> bool, evictions: usize) -> (Store, Vec<(u16, u16, Vec<u8>)>) {
    let store = with_shards(2);
    for number in 0..1_000u16 {
        let name = number.to_string();
        store.lock(number, NOW).set_string(&store.key(number % 3, number, name.as_bytes()), b"v", Expiry::None);
    }
    let (mut random, mut recorder) = (Random::new(3), Recorder { may_evict, evicted: Vec::new() });
    store.evict_step_with(EvictionScope::Keys, NOW, evictions, &mut || random.next(), &mut recorder);
    (store, recorder.evicted)
}

#[test]
fn the_observer_is_notified_of_each_eviction() {
    let (store, evicted) = evict_watched(|_| true, 300);
    assert_eq!(evicted.len(), 300);
    for (slot, db, key) in &evicted {
        assert_eq!((slot.to_string().as_bytes(), *db), (&key[..], slot % 3));
        assert!(store.lock(*slot, NOW).peek(&store.key(*db, *slot, key)).is_none());
    }
    assert_eq!((0..3).map(|db| store.len(db)).sum::<usize>(), 700);
}

#[test]
fn forbidden_slots_are_spared() {
    let (_, evicted) = evict_watched(|slot| slot % 3 == 0, 200);
    assert!(evicted.len() == 200 && evicted.iter().all(|(slot, ..)| slot % 3 == 0));
    let (_, evicted) = evict_watched(|slot| slot == 8, 3);
    assert_eq!(evicted, [(8, 2, b"8".to_vec())]);
}
