use super::*;
use crate::UnixMillis;
use crate::keyspace::Expiry;
use crate::store::StoreConfig;

const NOW: UnixMillis = 1_000_000;
/// Miri is a thousand times slower.
const SCALE: u32 = if cfg!(miri) { 1 } else { 100 };
const STRINGS: u32 = 50 * SCALE;
/// For each hash, the number in its key, and how many fields it has.
const HASHES: [(u32, u32); 3] = [(STRINGS, 3), (STRINGS + 1, 3 * SCALE), (STRINGS + 2, 6 * SCALE)];

fn key_of(number: u32) -> (u16, Vec<u8>) {
    // Half of the keys are in slot 7, so its index takes several memory blocks. The other slots
    // have few keys.
    let slot = if number.is_multiple_of(2) { 7 } else { (number % 97) as u16 * 150 };
    (slot, format!("key {number}").into_bytes())
}

/// Integers, short strings and long strings. The store compresses strings of more than 4,000 bytes.
fn value_of(number: u32) -> Vec<u8> {
    match number % 10 {
        0 => number.to_string().into_bytes(),
        1 => vec![b'l'; 2_000 + number as usize],
        2 => vec![b's'; 40_000],
        _ => format!("value {number}").into_bytes(),
    }
}

/// Half of the hash fields in one database have a deadline.
fn field_deadline(db: u16, field: u32) -> Option<UnixMillis> {
    (db == 2 && field.is_multiple_of(2)).then_some(NOW + 9_000 + i64::from(field))
}

fn filled_store() -> Store {
    let store = Store::new(StoreConfig { shards: 4, databases: 3, seed: 7 });
    store.settings().set_compress_over(Some(4_000));
    for db in [0, 2] {
        for number in 0..STRINGS {
            let (slot, name) = key_of(number);
            let mut keyspace = store.lock(slot, NOW);
            keyspace.set_string(&store.key(db, slot, &name), &value_of(number), Expiry::At(NOW + 9_000));
        }
        for (number, fields) in HASHES {
            let (slot, name) = key_of(number);
            let mut keyspace = store.lock(slot, NOW);
            let filled = keyspace.update_hash(&store.key(db, slot, &name), true, |hash| {
                for field in 0..fields {
                    hash.insert(format!("f{field}").as_bytes(), format!("v{field}").repeat(9).as_bytes());
                    hash.set_deadline(format!("f{field}").as_bytes(), field_deadline(db, field));
                }
            });
            assert!(filled.is_ok());
        }
    }
    store
}

/// Keeps every `one_in`th string, and removes all others.
fn thin_out(store: &Store, one_in: u32) {
    for number in (0..STRINGS).filter(|number| number % one_in != 0) {
        for db in [0, 2] {
            let (slot, name) = key_of(number);
            store.lock(slot, NOW).remove(&store.key(db, slot, &name));
        }
    }
}

fn check(store: &Store, one_in: u32) {
    let mut scratch = Vec::new();
    for db in [0, 2] {
        for number in (0..STRINGS).filter(|number| number % one_in == 0) {
            let (slot, name) = key_of(number);
            let mut keyspace = store.lock(slot, NOW);
            let found = keyspace.read_string(&store.key(db, slot, &name)).unwrap().expect("the key is there");
            assert_eq!(found.as_bytes(&mut scratch), value_of(number), "key {number} of database {db}");
        }
        for (number, fields) in HASHES {
            let (slot, name) = key_of(number);
            let mut keyspace = store.lock(slot, NOW);
            let hash = keyspace.read_hash(&store.key(db, slot, &name)).unwrap().expect("the hash is there");
            for field in 0..fields {
                let value = hash.get(format!("f{field}").as_bytes());
                assert_eq!(value, Some(format!("v{field}").repeat(9).as_bytes()));
                assert_eq!(hash.deadline(format!("f{field}").as_bytes()), Some(field_deadline(db, field)));
            }
        }
        let strings = STRINGS.div_ceil(one_in) as usize;
        assert_eq!((store.len(db), store.volatile_len(db)), (strings + HASHES.len(), strings));
    }
}

/// Runs a compaction to its end. Returns the number of entries visited and of blocks moved.
fn run(store: &Store, mut compaction: Compaction, budget: usize) -> (usize, usize) {
    let (mut looked_at, mut moved) = (0, 0);
    loop {
        let step = store.compact_step(&mut compaction, budget);
        // A step may exceed its budget, because it always finishes the bucket that it has begun.
        assert!(step.looked_at <= budget + 32, "{step:?}");
        looked_at += step.looked_at;
        moved += step.moved;
        if !step.more {
            return (looked_at, moved);
        }
    }
}

#[test]
fn compaction_does_not_change_values() {
    for budget in [1, 100, 100_000] {
        let store = filled_store();
        thin_out(&store, 7);
        let entries = store.len(0) + store.len(2);
        let (looked_at, moved) = run(&store, Compaction::new(usize::MAX), budget);
        assert_eq!(looked_at, 2 * entries, "each of the two walks visits every entry once");
        assert!(moved > entries, "{moved} blocks of {entries} entries");
        check(&store, 7);
    }
}

#[test]
#[cfg_attr(miri, ignore = "too slow")]
fn large_collections_are_compacted_in_short_steps() {
    const ELEMENTS: usize = 40_000;
    let (store, member) = (Store::new(StoreConfig::default()), |at: usize| format!("{at:0100}").into_bytes());
    let (hash, sorted_set) = (store.key(0, 1, b"hash"), store.key(0, 1, b"sorted set"));
    let mut keyspace = store.lock(1, NOW);
    for at in 0..ELEMENTS {
        keyspace.update_hash(&hash, true, |hash| hash.insert(&member(at), b"")).unwrap();
        keyspace.update_sorted_set(&sorted_set, true, |set| set.insert(&member(at), at as f64)).unwrap();
    }
    for at in (0..ELEMENTS).filter(|at| at % 8 != 0) {
        keyspace.update_hash(&hash, false, |hash| hash.remove(&member(at))).unwrap();
        keyspace.update_sorted_set(&sorted_set, false, |set| set.remove(&member(at))).unwrap();
    }
    drop(keyspace);
    let (mut compaction, mut moves) = (Compaction::new(usize::MAX), Vec::new());
    while let CompactionStep { moved, more: true, .. } = store.compact_step(&mut compaction, 10) {
        moves.push(moved);
    }
    assert!(moves.iter().sum::<usize>() > ELEMENTS / 8 && moves.iter().all(|moved| *moved < 2000), "{moves:?}");
    let mut keyspace = store.lock(1, NOW);
    for (rank, at) in (0..ELEMENTS).step_by(8).enumerate() {
        assert!(keyspace.read_hash(&hash).unwrap().unwrap().get(&member(at)).is_some());
        assert_eq!(keyspace.read_sorted_set(&sorted_set).unwrap().unwrap().rank(&member(at)), Some(rank));
    }
}

#[test]
fn without_a_goal_nothing_is_moved() {
    let store = filled_store();
    let (_, moved) = run(&store, Compaction::new(0), 1_000);
    assert_eq!(moved, 0);
    check(&store, 1);
}

#[test]
fn values_may_change_during_a_compaction() {
    let store = filled_store();
    let mut compaction = Compaction::new(usize::MAX);
    let mut removed = 0;
    while store.compact_step(&mut compaction, 50).more {
        if removed < STRINGS {
            let (slot, name) = key_of(removed);
            for db in [0, 2] {
                store.lock(slot, NOW).remove(&store.key(db, slot, &name));
            }
            removed += 1;
        }
        let (slot, name) = key_of(STRINGS - 1);
        store.lock(slot, NOW).set_string(&store.key(0, slot, &name), &vec![b'x'; removed as usize], Expiry::None);
    }
    assert!(removed > 200, "{removed}");
    let left = (removed..STRINGS - 1).find(|number| {
        let (slot, name) = key_of(*number);
        let mut scratch = Vec::new();
        let mut keyspace = store.lock(slot, NOW);
        keyspace.read_string(&store.key(2, slot, &name)).unwrap().unwrap().as_bytes(&mut scratch) != value_of(*number)
    });
    assert_eq!(left, None);
}
