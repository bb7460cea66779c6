use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::{Expiry, Store, StoreConfig};

const NOW: UnixMillis = 1_000_000;
const SLOT: u16 = 5;
/// Another slot of the same shard.
const OTHER: u16 = 5 + 64;

fn set(store: &Store, slot: u16, db: u16, number: u32, value: &[u8], expiry: Expiry) {
    let name = number.to_string();
    store.lock(slot, NOW).set_string(&store.key(db, slot, name.as_bytes()), value, expiry);
}

fn remove(store: &Store, db: u16, number: u32) {
    store.lock(SLOT, NOW).remove(&store.key(db, SLOT, number.to_string().as_bytes()));
}

fn digest(store: &Store, now: UnixMillis) -> u64 {
    store.lock(SLOT, now).digest_slot(SLOT, now, DigestLimits::NONE).unwrap()
}

proptest! {
    #[test]
    fn a_walk_visits_every_entry_that_stays(
        count in 0..300u32, at_once in 1..40usize, changes in prop::collection::vec((any::<bool>(), 0..900u32), 0..300),
    ) {
        let store = Store::new(StoreConfig::default());
        let name = |db: u16, number: u32| (db, number.to_string().into_bytes());
        (0..count).for_each(|number| set(&store, SLOT, (number % 3) as u16, number, b"v", Expiry::None));
        set(&store, OTHER, 0, 9_999, b"v", Expiry::None);
        let mut stayed: BTreeSet<_> = (0..count).map(|number| name((number % 3) as u16, number)).collect();
        let (mut seen, mut cursor, mut changes) = (BTreeSet::new(), SlotCursor::default(), changes.into_iter());
        loop {
            let mut visited = 0;
            let next = store.lock(SLOT, NOW).visit_slot(SLOT, cursor, &mut |stored| {
                visited += 1;
                seen.insert((stored.db(), stored.key().to_vec()));
                visited < at_once
            });
            let Some(next) = next else { break };
            cursor = next;
            for (is_new, number) in changes.by_ref().take(5) {
                let db = (number % 3) as u16;
                if is_new {
                    set(&store, SLOT, db, number + 1_000, b"v", Expiry::None);
                } else {
                    stayed.remove(&name(db, number));
                    remove(&store, db, number);
                }
            }
        }
        prop_assert!(stayed.is_subset(&seen));
        prop_assert!(!seen.contains(&name(0, 9_999)));
    }

    #[test]
    fn a_digest_depends_on_the_entries_but_not_on_their_order(numbers in prop::collection::vec(0..200u32, 1..100), pick: prop::sample::Index) {
        let stores = [(); 2].map(|()| Store::new(StoreConfig::default()));
        numbers.iter().for_each(|number| set(&stores[0], SLOT, 1, *number, &number.to_le_bytes(), Expiry::None));
        numbers.iter().rev().for_each(|number| set(&stores[1], SLOT, 1, *number, &number.to_le_bytes(), Expiry::None));
        let before = digest(&stores[0], NOW);
        prop_assert_eq!(before, digest(&stores[1], NOW));
        let number = numbers[pick.index(numbers.len())];
        // Makes a change and undoes it. The first result is true if the change altered the digest.
        // The second is true if undoing the change restored the digest.
        let differently = |change: &mut dyn FnMut()| {
            change();
            let changed = digest(&stores[1], NOW);
            set(&stores[1], SLOT, 1, number, &number.to_le_bytes(), Expiry::None);
            (changed != before, digest(&stores[1], NOW) == before)
        };
        prop_assert_eq!(differently(&mut || remove(&stores[1], 1, number)), (true, true));
        prop_assert_eq!(differently(&mut || set(&stores[1], SLOT, 1, number, b"other", Expiry::None)), (true, true));
        let expiry = Expiry::At(NOW + 5);
        prop_assert_eq!(differently(&mut || set(&stores[1], SLOT, 1, number, &number.to_le_bytes(), expiry)), (true, true));
        set(&stores[1], SLOT, 0, number, &number.to_le_bytes(), Expiry::None);
        prop_assert_ne!(digest(&stores[1], NOW), before, "another database");
    }
}

#[test]
fn a_digest_ignores_expired_entries_and_the_order_of_fields() {
    let [one, other] = [(); 2].map(|()| Store::new(StoreConfig::default()));
    set(&one, SLOT, 0, 1, b"v", Expiry::At(NOW + 5));
    assert_ne!(digest(&one, NOW), digest(&other, NOW));
    assert_eq!(digest(&one, NOW + 5), digest(&other, NOW));
    for (store, fields) in [(&one, [b"f", b"g"]), (&other, [b"g", b"f"])] {
        let key = store.key(0, SLOT, b"h");
        let fill = |hash: &mut crate::HashMut<'_, '_>| {
            fields.iter().for_each(|field| {
                hash.insert(*field, *field);
            })
        };
        store.lock(SLOT, NOW).update_hash(&key, true, fill).unwrap();
    }
    assert_eq!(digest(&one, NOW + 5), digest(&other, NOW));
    assert_ne!(digest(&other, NOW), 0);
}

#[test]
fn a_digest_beyond_its_limits_is_none() {
    let store = Store::new(StoreConfig::default());
    (0..20).for_each(|number| set(&store, SLOT, 0, number, b"value", Expiry::None));
    let within = |items, bytes| store.lock(SLOT, NOW).digest_slot(SLOT, NOW, DigestLimits { items, bytes });
    assert_eq!(within(20, 100), Some(digest(&store, NOW)));
    assert_eq!((within(19, 100), within(20, 99)), (None, None));
}

#[test]
fn clearing_a_slot_keeps_the_entries_of_other_slots() {
    let store = Store::new(StoreConfig::default());
    for slot in [SLOT, OTHER] {
        (0..50).for_each(|number| set(&store, slot, 0, number, b"v", Expiry::None));
        (0..50).for_each(|number| set(&store, slot, 2, number, b"v", Expiry::At(NOW + 10)));
    }
    let mut keyspace = store.lock(SLOT, NOW);
    keyspace.clear_slot(SLOT, Some(0));
    assert_eq!((keyspace.count_slot(SLOT), keyspace.count_slot(OTHER)), (50, 100));
    keyspace.clear_slot(SLOT, None);
    assert_eq!((keyspace.count_slot(SLOT), keyspace.count_slot(OTHER)), (0, 100));
    assert_eq!(keyspace.garbage().len(), 100);
    drop(keyspace);
    assert_eq!((store.len(0), store.len(2), store.volatile_len(2)), (50, 50, 50));
    let stats = store.cells()[usize::from(SLOT)].lock().take_stats();
    assert_eq!((stats.entries.all, stats.entries.volatile), (100, 50));
    set(&store, SLOT, 2, 1, b"v", Expiry::At(NOW + 1));
    let mut garbage = crate::Garbage::default();
    let step = store.expire_step(&mut crate::ExpiryShare::whole(), NOW + 20, 10_000, &mut garbage);
    assert_eq!(step.expired, 51, "the 50 entries of the other slot, and the entry written after the clearing");
}

#[test]
fn a_flush_visits_an_empty_slot_after_a_removal_until_it_is_not_chosen() {
    let store = Store::new(StoreConfig::default());
    let visited = |is_chosen| {
        let mut slots = Vec::new();
        drop(store.flush_slots(Some(0), &mut |slot, is_empty| {
            slots.push((slot, is_empty));
            is_chosen
        }));
        slots
    };
    set(&store, OTHER, 1, 1, b"v", Expiry::None);
    assert_eq!(visited(true), [], "the entry is in another database");
    set(&store, SLOT, 0, 1, b"v", Expiry::None);
    assert_eq!([true, true, false].map(visited), [[(SLOT, false)], [(SLOT, true)], [(SLOT, true)]]);
    assert_eq!(visited(true), []);
    store.lock(SLOT, NOW).mark_for_flush(SLOT);
    assert_eq!(visited(false), [(SLOT, true)]);
}

#[test]
fn a_flush_of_slots_empties_only_the_chosen_slots_and_invalidates_their_loads() {
    let store = Store::new(StoreConfig::default());
    let fences = [SLOT, OTHER].map(|slot| {
        set(&store, slot, 0, 1, b"v", Expiry::None);
        store.lock(slot, NOW).begin_load(&store.key(0, slot, b"loaded"))
    });
    let mut asked = 0;
    let garbage = store.flush_slots(None, &mut |slot, _| {
        asked += 1;
        slot == SLOT
    });
    assert_eq!((garbage.len(), asked, store.len(0)), (1, 2, 1));
    let outcome = store.lock(SLOT, NOW).end_load(&store.key(0, SLOT, b"loaded"), &fences[0]);
    assert_eq!(outcome, crate::FillOutcome::Fenced);
}

#[test]
fn a_flush_of_many_slots_keeps_the_other_databases_and_the_slots_that_are_not_chosen() {
    for kept in [None, Some(SLOT)] {
        let store = Store::new(StoreConfig::default());
        (0..crate::SLOTS).for_each(|slot| set(&store, slot, 0, 1, b"v", Expiry::None));
        set(&store, OTHER, 1, 1, b"v", Expiry::None);
        let garbage = store.flush_slots(Some(0), &mut |slot, _| Some(slot) != kept);
        let left = usize::from(kept.is_some());
        assert_eq!((garbage.len(), store.len(0), store.len(1)), (usize::from(crate::SLOTS) - left, left, 1));
        assert_eq!(store.first_occupied(0, 0), kept);
        let mut marked = 0;
        drop(store.flush_slots(Some(0), &mut |_, _| {
            marked += 1;
            false
        }));
        assert_eq!(marked, crate::SLOTS, "replicas may still have the entries");
    }
}

#[test]
fn a_version_changes_with_the_value_and_the_deadline() {
    let store = Store::new(StoreConfig::default());
    let key = store.key(0, SLOT, b"key");
    let mut keyspace = store.lock(SLOT, NOW);
    assert_eq!(keyspace.version(&key), 0);
    let mut versions = vec![0];
    let push = |keyspace: &mut crate::Keyspace<'_>, element: &[u8]| {
        keyspace.update_list(&key, true, |list| list.push_back(element)).unwrap();
    };
    // With the third element, the list no longer fits into its entry. Its version then has another
    // source.
    for element in [&b"a"[..], b"a", &[b'a'; 2_000], b"a"] {
        push(&mut keyspace, element);
        keyspace.watch(&key);
        let version = keyspace.version(&key);
        assert!(!versions.contains(&version), "{version}");
        assert_eq!(keyspace.version(&key), version);
        keyspace.set_deadline(&key, Some(NOW + 5));
        assert_ne!(keyspace.version(&key), version);
        keyspace.set_deadline(&key, None);
        versions.push(version);
    }
}

#[test]
fn after_the_flush_of_a_slot_the_counts_are_those_of_the_other_slots() {
    let store = Store::new(StoreConfig::default());
    for slot in [SLOT, OTHER] {
        let deadline = Expiry::At(NOW + i64::from(slot));
        for (number, expiry) in [(1, Expiry::None), (2, deadline), (3, deadline), (3, Expiry::None), (1, deadline)] {
            set(&store, slot, 0, number, b"v", expiry);
        }
        let (absent, mut keyspace) = (store.key(0, slot, b"absent"), store.lock(slot, NOW));
        let fence = keyspace.begin_load(&absent);
        let fill = crate::Fill { deadline: Some(NOW + 1), stale_for_ms: 0, refresh_at: None, filled_at: NOW, group: 0 };
        let _stored = keyspace.fill(&absent, None, fill, &fence);
    }
    let counts = || {
        let cell = store.cell_of(SLOT);
        (
            store.len(0),
            store.volatile_len(0),
            store.average_ttl(0, NOW),
            cell.entries(),
            cell.evictable(crate::EvictionScope::Loaded) + cell.evictable(crate::EvictionScope::Volatile),
        )
    };
    assert_eq!(counts(), (6, 4, i64::from(SLOT + OTHER) / 2, 8, 6));
    drop(store.flush_slots(None, &mut |slot, _| slot == SLOT));
    assert_eq!(counts(), (3, 2, i64::from(OTHER), 4, 3));
    drop(store.flush_slots(None, &mut |_, _| true));
    assert_eq!(counts(), (0, 0, 0, 0, 0));
}
