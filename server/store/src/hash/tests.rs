use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use proptest::prelude::*;

use super::*;
use crate::collection::testing::TestCollection;
use crate::settings::StoreSettings;

#[derive(Clone, Debug)]
enum Change {
    Insert(Vec<u8>, Vec<u8>),
    Remove(Vec<u8>),
}

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let field = || (0..60u8).prop_map(|number| format!("field:{number}").into_bytes());
    let value = prop_oneof![
        prop::collection::vec(any::<u8>(), 0..20),
        prop::collection::vec(any::<u8>(), 0..200),
        Just(Vec::new())
    ];
    let change = prop_oneof![3 => (field(), value).prop_map(|(f, v)| Change::Insert(f, v)), 1 => field().prop_map(Change::Remove)];
    prop::collection::vec(change, 0..200)
}

fn check(hash: HashRef<'_>, model: &BTreeMap<Vec<u8>, Vec<u8>>) {
    assert_eq!(hash.len(), model.len());
    let pairs: BTreeMap<Vec<u8>, Vec<u8>> =
        hash.iter().map(|(field, value)| (field.to_vec(), value.to_vec())).collect();
    assert_eq!(&pairs, model);
    assert!(model.iter().all(|(field, value)| hash.get(field) == Some(value)));
    assert!(!hash.contains(b"nothing"));
    let mut scanned = BTreeMap::new();
    let mut cursor = 0;
    loop {
        cursor = hash.scan(cursor, 5, &mut |field, value| {
            scanned.insert(field.to_vec(), value.to_vec());
        });
        if cursor == 0 {
            break;
        }
    }
    assert_eq!(&scanned, model);
}

fn view(stored: &TestCollection) -> HashRef<'_> {
    HashRef::of(stored.view()).expect("a hash")
}

/// A hash with these limits for its compact form.
fn empty(entries: usize, value: usize) -> TestCollection {
    let settings = StoreSettings::default();
    settings.hash_max_compact_entries.store(entries, Relaxed);
    settings.hash_max_compact_value.store(value, Relaxed);
    TestCollection::new(CompactForm::Hash, settings)
}

/// Compares a hash with a map after each change. The changes in `first` are made before the hash is
/// stored in an entry, and those in `then` afterwards.
fn agrees_with_a_map(mut hash: TestCollection, first: Vec<Change>, then: Vec<Change>) {
    let mut model = BTreeMap::new();
    for change in first {
        act(&mut hash, change, &mut model);
    }
    hash = hash.store();
    for change in then {
        act(&mut hash, change, &mut model);
    }
    let copy = hash.duplicate();
    check(view(&copy), &model);
    let picked = view(&copy).random(12345);
    assert_eq!(picked.is_none(), model.is_empty());
    assert!(picked.is_none_or(|(field, value)| model[field] == value));
}

fn act(hash: &mut TestCollection, change: Change, model: &mut BTreeMap<Vec<u8>, Vec<u8>>) {
    match change {
        Change::Insert(field, value) => {
            let inserted = hash.edit(|edit| HashMut::new(edit).insert(&field, &value));
            assert_eq!(inserted, (model.insert(field, value).is_none(), true));
        }
        Change::Remove(field) => {
            let removed = model.remove(&field).is_some();
            assert_eq!(hash.edit(|edit| HashMut::new(edit).remove(&field)), (removed, removed));
        }
    }
    check(view(hash), model);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn compact_hashes_agree_with_a_map(first in changes(), then in changes()) {
        agrees_with_a_map(empty(1000, 1000), first, then);
    }

    #[test]
    fn tables_agree_with_a_map(first in changes(), then in changes()) {
        agrees_with_a_map(empty(0, 0), first, then);
    }

    #[test]
    fn hashes_that_become_tables_agree_with_a_map(first in changes(), then in changes()) {
        agrees_with_a_map(empty(20, 150), first, then);
    }
}

fn insert(hash: &mut TestCollection, fields: &[(&[u8], &[u8])]) {
    hash.edit(|edit| {
        fields.iter().for_each(|(field, value)| {
            HashMut::new(edit).insert(field, value);
        })
    });
}

#[test]
fn a_hash_becomes_a_table_at_the_same_limits_as_in_redis() {
    for (fields, encoding) in [
        (&[(&b"a"[..], &b"1"[..]), (b"b", b"123")][..], "listpack"),
        (&[(b"a", b"1"), (b"b", b"2"), (b"c", b"3")], "hashtable"),
        (&[(b"a", b"1234")], "hashtable"),
        (&[(b"abcd", b"1")], "hashtable"),
    ] {
        let mut hash = empty(2, 3);
        insert(&mut hash, fields);
        assert_eq!(view(&hash).encoding().as_str(), encoding, "{fields:?}");
    }
}

#[test]
fn a_table_does_not_become_compact_again() {
    let mut hash = empty(1, 9);
    insert(&mut hash, &[(b"a", b"1"), (b"b", b"2")]);
    hash.edit(|edit| HashMut::new(edit).remove(b"a"));
    assert_eq!(view(&hash).encoding(), Encoding::Table);
}

#[test]
fn a_compact_hash_keeps_the_insertion_order() {
    let mut hash = empty(9, 9);
    insert(&mut hash, &[(b"z", b"1"), (b"a", b"2"), (b"m", b"3"), (b"z", b"longer")]);
    let order: Vec<&[u8]> = view(&hash).iter().map(|(field, _)| field).collect();
    assert_eq!(order, [b"z", b"a", b"m"]);
}
