use std::collections::BTreeMap;
use std::ops::Range;

use proptest::prelude::*;

use crate::{
    DigestLimits, ExpiryShare, Garbage, HashMut, HashRef, Key, Keyspace, LATEST_FIELD_DEADLINE, Store, StoreConfig,
    UnixMillis,
};

const START: UnixMillis = 1_000_000;
const SLOT: u16 = 9;

type Fields = BTreeMap<Vec<u8>, (Vec<u8>, Option<UnixMillis>)>;

#[derive(Clone, Debug)]
enum Step {
    /// Changes these fields.
    Change(Range<u8>, Change),
    Wait(i64),
    /// One step of active expiry, with this budget.
    Expire(usize),
    Rename,
    Copy,
    /// Replaces the entry by its encoded form, as on a replica.
    Reinstall,
    SetKeyDeadline(bool),
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Insert(u8),
    InsertKeepingDeadline(u8),
    Remove,
    ExpireIn(i64),
    Persist,
}

fn step() -> impl Strategy<Value = Step> {
    let change = prop_oneof![
        3 => any::<u8>().prop_map(Change::Insert),
        2 => any::<u8>().prop_map(Change::InsertKeepingDeadline),
        1 => Just(Change::Remove),
        5 => (-20..30i64).prop_map(Change::ExpireIn),
        1 => Just(Change::Persist),
    ];
    let fields = prop_oneof![(0..80u8, 1..4u8), (0..40u8, 1..80u8), Just((0, 120))];
    prop_oneof![
        12 => (fields, change).prop_map(|((first, count), change)| Step::Change(first..first + count, change)),
        // The clock of a request can be behind that of an earlier one.
        4 => (-5..20i64).prop_map(Step::Wait),
        2 => (1..40usize).prop_map(Step::Expire),
        1 => prop_oneof![Just(Step::Rename), Just(Step::Copy), Just(Step::Reinstall)],
        1 => any::<bool>().prop_map(Step::SetKeyDeadline),
    ]
}

fn name(number: impl std::fmt::Display) -> Vec<u8> {
    format!("field:{number}").into_bytes()
}

fn new_store() -> Store {
    Store::new(StoreConfig { shards: 1, databases: 1, ..StoreConfig::default() })
}

fn key(store: &Store) -> Key<'static> {
    store.key(0, SLOT, b"hash")
}

fn change(hash: &mut HashMut<'_, '_>, model: &mut Fields, field: Vec<u8>, change: Change, now: UnixMillis) {
    let old = model.get(&field).map(|(_, deadline)| *deadline);
    match change {
        Change::Insert(value) => {
            assert_eq!(hash.insert(&field, &[value]), old.is_none());
            model.insert(field, (vec![value], None));
        }
        Change::InsertKeepingDeadline(value) => {
            assert_eq!(hash.insert_keeping_deadline(&field, &[value]), old.is_none());
            model.insert(field, (vec![value], old.flatten()));
        }
        Change::Remove => assert_eq!(hash.remove(&field), model.remove(&field).is_some()),
        Change::ExpireIn(_) | Change::Persist => {
            let deadline = if let Change::ExpireIn(millis) = change { Some(now + millis) } else { None };
            assert_eq!(hash.set_deadline(&field, deadline), old.is_some());
            model.entry(field).and_modify(|(_, current)| *current = deadline);
        }
    }
}

fn act(store: &Store, model: &mut Fields, step: Step, now: &mut UnixMillis) {
    let (key, other) = (key(store), store.key(0, SLOT, b"other"));
    let lock = || store.lock(SLOT, *now);
    match step {
        Step::Change(fields, each) => {
            let apply = |hash: &mut HashMut<'_, '_>| {
                for number in fields {
                    change(hash, model, name(number), each, *now);
                }
            };
            lock().update_hash(&key, true, apply).unwrap();
        }
        Step::Wait(millis) => *now += millis,
        Step::Expire(budget) => _ = store.expire_step(&mut ExpiryShare::whole(), *now, budget, &mut Garbage::default()),
        Step::Rename | Step::Copy => {
            let mut keyspace = lock();
            let entry = if matches!(step, Step::Copy) { keyspace.copy_of(&key) } else { keyspace.take(&key) };
            let Some(entry) = entry else { return };
            keyspace.put(&other, entry);
            let entry = keyspace.take(&other).unwrap();
            keyspace.put(&key, entry);
        }
        Step::Reinstall => {
            let (mut keyspace, mut encoded) = (lock(), Vec::new());
            if keyspace.encode(&key, &mut encoded) {
                keyspace.install(&key, &encoded).unwrap();
            }
        }
        Step::SetKeyDeadline(has_one) => _ = lock().set_deadline(&key, has_one.then_some(2 * START)),
    }
}

fn check_hash(hash: HashRef<'_>, model: &Fields) {
    let listed =
        hash.iter_with_deadlines().map(|(field, value, deadline)| (field.to_vec(), (value.to_vec(), deadline)));
    assert_eq!(&listed.collect::<Fields>(), model);
    let lasting = model.values().filter(|(_, deadline)| deadline.is_none()).count();
    assert_eq!((hash.len(), hash.lasting_len(), hash.has_deadlines()), (model.len(), lasting, lasting < model.len()));
    for field in (0..120).step_by(7).map(name) {
        let expected = model.get(&field).map(|(value, deadline)| (&value[..], *deadline));
        assert_eq!(hash.get(&field).zip(hash.deadline(&field)), expected);
    }
    let mut scanned = Vec::new();
    assert_eq!(hash.scan(0, usize::MAX, &mut |field, _| scanned.push(field.to_vec())), 0);
    scanned.sort();
    assert!(scanned.iter().eq(model.keys()));
    assert!((1..5).all(|draw| model.contains_key(hash.random(draw).unwrap().0)));
}

/// The digest of a store that has exactly these fields, and has never had others.
fn digest_of(model: &Fields, key_deadline: Option<UnixMillis>, now: UnixMillis) -> Option<u64> {
    let store = new_store();
    let mut keyspace = store.lock(SLOT, now);
    let fill = |hash: &mut HashMut<'_, '_>| {
        for (field, (value, deadline)) in model {
            hash.insert(field, value);
            hash.set_deadline(field, *deadline);
        }
    };
    keyspace.update_hash(&key(&store), true, fill).unwrap();
    keyspace.set_deadline(&key(&store), key_deadline);
    keyspace.digest_slot(SLOT, now, DigestLimits::NONE)
}

fn check(store: &Store, model: &Fields, now: UnixMillis) {
    // Walks and digests come first, because they must not depend on an earlier lookup.
    let mut keys = 0;
    store.for_each_key(0, now, &mut |_, _| keys += 1);
    assert_eq!(keys, usize::from(!model.is_empty()));
    let (mut keyspace, key) = (store.lock(SLOT, now), key(store));
    let digest = keyspace.digest_slot(SLOT, now, DigestLimits::NONE);
    match keyspace.read_hash(&key).unwrap() {
        Some(hash) => check_hash(hash, model),
        None => assert!(model.is_empty()),
    }
    let key_deadline = keyspace.deadline(&key).flatten();
    assert_eq!(digest, digest_of(model, key_deadline, now));
}

fn expire_all(store: &Store, now: UnixMillis) {
    while store.expire_step(&mut ExpiryShare::whole(), now, 100, &mut Garbage::default()).more {}
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn fields_with_deadlines_agree_with_a_map(steps in prop::collection::vec(step(), 0..60)) {
        let (store, mut model, mut now) = (new_store(), Fields::new(), START);
        for step in steps {
            act(&store, &mut model, step, &mut now);
            model.retain(|_, (_, deadline)| deadline.is_none_or(|deadline| deadline > now));
            check(&store, &model, now);
        }
        // Active expiry alone removes the rest. At the time 0, a lookup shows what it has left.
        expire_all(&store, now + 1_000);
        model.retain(|_, (_, deadline)| deadline.is_none());
        check(&store, &model, 0);
        let mut keyspace = store.lock(SLOT, 0);
        let hidden = keyspace.read_hash(&key(&store)).unwrap().and_then(|hash| Some(hash.table()?.hidden()));
        prop_assert_eq!(hidden.unwrap_or(0), 0);
    }
}

fn set_fields(keyspace: &mut Keyspace<'_>, key: &Key<'_>, numbers: Range<u32>, deadline: Option<UnixMillis>) {
    let fill = |hash: &mut HashMut<'_, '_>| {
        for field in numbers.map(name) {
            hash.insert(&field, b"value");
            hash.set_deadline(&field, deadline);
        }
    };
    keyspace.update_hash(key, true, fill).unwrap();
}

#[test]
fn many_expired_fields_are_hidden_at_once_and_freed_in_small_steps() {
    let store = new_store();
    let key = key(&store);
    set_fields(&mut store.lock(SLOT, START), &key, 0..1, None);
    set_fields(&mut store.lock(SLOT, START), &key, 1..5_001, Some(START + 10));
    let usage = |now| store.lock(SLOT, now).peek(&key).map(|entry| (entry.value().size(), entry.memory_usage()));
    let (_, full) = usage(START).unwrap();
    let (fields, hidden) = usage(START + 10).unwrap();
    assert!(fields == 1 && hidden > full * 9 / 10, "{fields} fields, {hidden} of {full} bytes");
    let mut steps = 0;
    while store.expire_step(&mut ExpiryShare::whole(), START + 10, 100, &mut Garbage::default()).more {
        steps += 1;
    }
    let (_, left) = usage(START + 10).unwrap();
    assert!(steps >= 45 && left < full / 50, "{steps} steps have left {left} of {full} bytes");
    assert_eq!(store.counters().expired_fields, 5_000);
}

#[test]
fn only_the_expiry_of_a_field_changes_the_version_for_watch() {
    let store = new_store();
    let key = key(&store);
    set_fields(&mut store.lock(SLOT, START), &key, 0..1, None);
    set_fields(&mut store.lock(SLOT, START), &key, 1..100, Some(START + 10));
    let version = |now| store.lock(SLOT, now).version(&key);
    store.lock(SLOT, START).watch(&key);
    let watched = version(START);
    assert_eq!(version(START + 9), watched);
    assert_ne!(version(START + 10), watched);
    store.lock(SLOT, START + 10).watch(&key);
    let watched = version(START + 10);
    expire_all(&store, START + 10);
    assert_eq!(version(START + 10), watched, "the freed fields were hidden before WATCH");
}

#[test]
fn only_a_hash_with_deadlines_is_encoded_in_the_new_format() {
    let store = new_store();
    let (mut keyspace, key) = (store.lock(SLOT, START), key(&store));
    let mut encode = |deadline| {
        let mut encoded = Vec::new();
        set_fields(&mut keyspace, &key, 0..1, deadline);
        keyspace.encode(&key, &mut encoded);
        encoded
    };
    let (plain, timed, plain_again) = (encode(None), encode(Some(UnixMillis::MAX)), encode(None));
    assert_eq!((plain[1], timed[1], plain_again[1]), (4, 32, 4));
    assert_eq!(plain[7..], plain_again[7..]);
    assert_eq!(timed[7..], [&plain[7..], &LATEST_FIELD_DEADLINE.to_le_bytes()].concat());
    assert!((0..timed.len()).all(|len| keyspace.install(&key, &timed[..len]).is_err()));
}

#[test]
fn deadlines_do_not_enlarge_other_collections() {
    assert!(size_of::<super::LargeHash>() < size_of::<crate::sorted_set::RankedMembers>());
    assert_eq!(size_of::<HashRef<'_>>(), 2 * size_of::<usize>());
}
