use super::*;
use crate::database::INTERNAL_DB;
use crate::random::Random;
use crate::{Expiry, Fill, FillValue, StoreConfig};

const START: UnixMillis = 1_000_000_000;
const KEYS: u64 = 2_000;
const EXHAUSTED: EvictStep = EvictStep { evicted: 0, persistent: 0, bytes: 0, exhausted: true };

fn store_with(policy: EvictionPolicy) -> Store {
    let store = Store::new(StoreConfig::default());
    store.settings().set_policy(policy);
    store
}

fn slot_of(number: u64) -> u16 {
    (number.wrapping_mul(7919) % 16384) as u16
}

fn with_key<R>(
    store: &Store,
    number: u64,
    now: UnixMillis,
    act: impl FnOnce(&mut crate::Keyspace<'_>, &crate::Key<'_>) -> R,
) -> R {
    let (slot, name) = (slot_of(number), number.to_string());
    act(&mut store.lock(slot, now), &store.key(0, slot, name.as_bytes()))
}

fn set(store: &Store, number: u64, now: UnixMillis, expiry: Expiry) {
    with_key(store, number, now, |keyspace, key| keyspace.set_string(key, b"v", expiry));
}

fn load(store: &Store, number: u64, value: &[u8]) {
    with_key(store, number, START, |keyspace, key| {
        let fence = keyspace.begin_load(key);
        keyspace.fill(key, Some(FillValue::String(value)), Fill::default(), &fence);
    });
}

fn is_there(store: &Store, number: u64, now: UnixMillis) -> bool {
    with_key(store, number, now, |keyspace, key| keyspace.peek(key).is_some())
}

fn evict_some(store: &Store, now: UnixMillis, entries: usize) {
    let mut random = Random::new(9);
    let mut left = entries;
    while left > 0 {
        let step = store.evict_step(now, left.min(10), &mut || random.next());
        assert!(!step.exhausted);
        left -= step.evicted;
    }
}

/// The percentage of the keys that are left.
fn percent_left(store: &Store, numbers: std::ops::Range<u64>, now: UnixMillis) -> u64 {
    let all = numbers.end - numbers.start;
    numbers.filter(|number| is_there(store, *number, now)).count() as u64 * 100 / all
}

#[test]
fn policies_by_recency_keep_recently_used_keys() {
    for policy in [EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysLrfu] {
        let store = store_with(policy);
        (0..KEYS).for_each(|n| set(&store, n, START, Expiry::None));
        let later = START + 3_600_000;
        (0..KEYS / 2).for_each(|n| with_key(&store, n, later, |keyspace, key| assert!(keyspace.read(key).is_some())));
        evict_some(&store, later + 1_000, KEYS as usize / 4);
        assert!(percent_left(&store, 0..KEYS / 2, later) >= 97, "{policy}");
    }
}

#[test]
fn policies_by_frequency_keep_frequently_used_keys() {
    for policy in [EvictionPolicy::AllKeysLfu, EvictionPolicy::AllKeysLrfu] {
        let store = store_with(policy);
        (0..KEYS).for_each(|n| set(&store, n, START, Expiry::None));
        for _ in 0..50 {
            (0..KEYS / 2)
                .for_each(|n| with_key(&store, n, START, |keyspace, key| assert!(keyspace.read(key).is_some())));
        }
        // The other half is used only once, but more recently.
        (KEYS / 2..KEYS)
            .for_each(|n| with_key(&store, n, START + 30_000, |keyspace, key| assert!(keyspace.read(key).is_some())));
        evict_some(&store, START + 30_000, KEYS as usize / 4);
        assert!(percent_left(&store, 0..KEYS / 2, START + 30_000) >= 97, "{policy}");
    }
}

#[test]
fn fifo_evicts_the_oldest_keys_even_if_they_are_used() {
    let store = store_with(EvictionPolicy::AllKeysFifo);
    (0..KEYS).for_each(|n| set(&store, n, START + 1_000 * n as i64, Expiry::None));
    let later = START + 1_000 * KEYS as i64;
    (0..KEYS / 2).for_each(|n| with_key(&store, n, later, |keyspace, key| assert!(keyspace.read(key).is_some())));
    evict_some(&store, later, KEYS as usize / 4);
    assert!(percent_left(&store, KEYS / 2..KEYS, later) >= 97);
}

#[test]
fn ttl_evicts_the_nearest_deadlines() {
    let store = store_with(EvictionPolicy::VolatileTtl);
    (0..KEYS).for_each(|n| set(&store, n, START, Expiry::At(START + 1_000_000 + n as i64 * 1_000)));
    evict_some(&store, START, KEYS as usize / 4);
    assert!(percent_left(&store, KEYS / 2..KEYS, START) >= 97);
}

#[test]
fn volatile_policies_evict_only_keys_with_a_deadline() {
    for policy in EvictionPolicy::ALL.into_iter().filter(|policy| policy.key_scope() == Some(EvictionScope::Volatile)) {
        let store = store_with(policy);
        (0..KEYS)
            .for_each(|n| set(&store, n, START, if n % 10 == 0 { Expiry::At(START + 10_000) } else { Expiry::None }));
        evict_some(&store, START, KEYS as usize / 10);
        assert_eq!(store.len(0), (KEYS - KEYS / 10) as usize, "{policy}");
        assert_eq!(store.volatile_len(0), 0, "{policy}");
        assert_eq!(store.evict_step(START, 5, &mut || 1), EXHAUSTED, "{policy}");
    }
}

#[test]
fn allkeys_policies_can_evict_every_key() {
    for policy in EvictionPolicy::ALL {
        if policy.key_scope() != Some(EvictionScope::Keys) {
            continue;
        }
        let store = store_with(policy);
        (0..300).for_each(|n| set(&store, n, START, Expiry::None));
        evict_some(&store, START, 300);
        assert!(store.is_empty(0));
        assert_eq!(store.counters().evicted, 300);
        assert!(store.evict_step(START, 5, &mut || 1).exhausted);
    }
}

#[test]
fn each_policy_evicts_its_kinds_of_entries() {
    for policy in EvictionPolicy::ALL {
        let store = store_with(policy);
        (0..400).for_each(|n| load(&store, n, b"v"));
        // A client's change turns a loaded entry into a persistent key.
        (300..400).for_each(|n| {
            with_key(&store, n, START, |keyspace, key| {
                keyspace.update_string(key, false, |text| text.append(b"w")).unwrap()
            });
        });
        (400..600).for_each(|n| set(&store, n, START, Expiry::At(START + 10_000)));
        (600..700).for_each(|n| set(&store, n, START, Expiry::None));
        let mut random = Random::new(9);
        while !store.evict_step(START, 10, &mut || random.next()).exhausted {}
        let left = [0..300, 400..600, 300..400, 600..700].map(|numbers| percent_left(&store, numbers, START));
        let expected = match policy.as_str() {
            "noeviction" => ([0, 100, 100, 100], 0),
            name if name.starts_with("volatile") => ([0, 0, 100, 100], 0),
            _ => ([0, 0, 0, 0], 200),
        };
        assert_eq!((left, store.counters().evicted_persistent), expected, "{policy}");
    }
}

#[test]
fn allkeys_lrfu_spares_persistent_keys_until_the_others_have_a_tenth_of_the_limit() {
    let store = store_with(EvictionPolicy::AllKeysLrfu);
    (0..KEYS).for_each(|n| set(&store, n, START, Expiry::None));
    for number in KEYS..KEYS + 200 {
        with_key(&store, number, START, |keyspace, key| {
            keyspace.set_string(key, &[b'v'; 10_000], Expiry::At(2 * START))
        });
    }
    let (limit, mut random) = (4_000_000, Random::new(9));
    while let Some(scope @ EvictionScope::Volatile) = store.key_scope(limit) {
        store.evict_step_with(scope, START, 1, &mut || random.next(), &mut ());
    }
    assert_eq!(percent_left(&store, 0..KEYS, START), 100);
    assert_eq!(store.len(0) as u64 - KEYS, 38, "39 keys have more than a tenth");
    store.settings().set_policy(EvictionPolicy::AllKeysLru);
    assert_eq!(store.key_scope(1), Some(EvictionScope::Keys), "Redis' policies spare no key");
}

#[test]
fn loaded_entries_and_keys_make_room_only_for_their_own_kind() {
    for (scope, expected) in [(EvictionScope::Loaded, [0, 100]), (EvictionScope::Keys, [100, 0])] {
        let (store, mut random) = (store_with(EvictionPolicy::AllKeysLrfu), Random::new(9));
        (0..KEYS / 2).for_each(|n| load(&store, n, b"v"));
        (KEYS / 2..KEYS).for_each(|n| set(&store, n, START, Expiry::At(START + 1_000)));
        while !store.evict_step_with(scope, START, 10, &mut || random.next(), &mut ()).exhausted {}
        assert_eq!([0..KEYS / 2, KEYS / 2..KEYS].map(|numbers| percent_left(&store, numbers, START)), expected);
    }
}

#[test]
fn entries_of_the_internal_database_do_not_count_as_evictable() {
    for policy in [EvictionPolicy::AllKeysLrfu, EvictionPolicy::VolatileLru] {
        let store = store_with(policy);
        let set = |db, slot, expiry| store.lock(slot, START).set_string(&store.key(db, slot, b"k"), b"v", expiry);
        let deadline = Expiry::At(START + 1_000);
        (0..1_000).for_each(|slot| set(INTERNAL_DB, slot, deadline));
        assert_eq!(store.evict_step(START, 5, &mut || 1), EXHAUSTED, "{policy}");
        set(0, 7, deadline);
        // Only one shard has an entry to evict, and a single step finds it.
        assert_eq!(store.evict_step(START, 1, &mut || 1).evicted, 1, "{policy}");
        (0..500).for_each(|slot| store.lock(slot, START).clear_slot(slot, Some(INTERNAL_DB)));
        assert!(store.evict_step(START, 1, &mut || 1).exhausted, "{policy}");
    }
}

#[test]
fn volatile_policies_evict_keys_with_the_latest_possible_deadline() {
    let store = store_with(EvictionPolicy::VolatileTtl);
    set(&store, 1, START, Expiry::At(UnixMillis::MAX));
    assert_eq!(store.evict_step(START, 1, &mut || 1).evicted, 1);
}
