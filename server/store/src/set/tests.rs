use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use proptest::prelude::*;

use super::*;
use crate::collection::testing::TestCollection;
use crate::settings::StoreSettings;

fn members(texts: bool) -> impl Strategy<Value = Vec<(Vec<u8>, bool)>> {
    let number = prop_oneof![
        4 => (-40..40i64).prop_map(|number| number.to_string()),
        1 => any::<i64>().prop_map(|number| number.to_string()),
        1 => (-70_000..70_000i64).prop_map(|number| number.to_string()),
    ];
    let text = prop_oneof![3 => (0..40u8).prop_map(|number| format!("member {number}")), 1 => Just("007".to_owned())];
    let member = prop_oneof![10 => number, u32::from(texts) => text];
    prop::collection::vec((member.prop_map(String::into_bytes), prop::bool::weighted(0.7)), 0..150)
}

fn view(stored: &TestCollection) -> SetRef<'_> {
    SetRef::of(stored.view()).expect("a set")
}

fn empty(integers: usize, entries: usize, value: usize) -> TestCollection {
    let settings = StoreSettings::default();
    settings.set_max_integers.store(integers, Relaxed);
    settings.set_max_compact_entries.store(entries, Relaxed);
    settings.set_max_compact_value.store(value, Relaxed);
    TestCollection::new(CompactForm::IntegerSet, settings)
}

fn check(set: SetRef<'_>, model: &BTreeSet<Vec<u8>>) {
    let mut scratch = itoa::Buffer::new();
    assert_eq!(set.len(), model.len());
    let found: Vec<Vec<u8>> = set.iter().map(|member| member.as_bytes(&mut scratch).to_vec()).collect();
    assert_eq!(found.len(), model.len(), "no member comes twice");
    assert_eq!(&found.into_iter().collect::<BTreeSet<_>>(), model);
    assert!(model.iter().all(|member| set.contains(member)));
    assert!(!set.contains(b"nothing") && !set.contains(b"41"));
    let (mut scanned, mut cursor) = (BTreeSet::new(), 0);
    loop {
        cursor = set.scan(cursor, 5, &mut |member| {
            scanned.insert(member.to_vec());
        });
        if cursor == 0 {
            break;
        }
    }
    assert_eq!(&scanned, model);
}

/// Compares a set with a model after each change. Each change adds a member if its second part is
/// true, and otherwise removes it. The changes in `then` are made after the set was stored in an
/// entry.
fn agrees_with_a_model(mut set: TestCollection, first: Vec<(Vec<u8>, bool)>, then: Vec<(Vec<u8>, bool)>) {
    let (mut model, stored_at) = (BTreeSet::new(), first.len());
    for (number, (member, adds)) in first.into_iter().chain(then).enumerate() {
        if number == stored_at {
            set = set.store();
        }
        let changed = if adds { model.insert(member.clone()) } else { model.remove(&member) };
        let change = |edit: &mut Edit<'_>| {
            if adds { SetMut::new(edit).insert(&member) } else { SetMut::new(edit).remove(&member) }
        };
        assert_eq!(set.edit(change), (changed, changed), "{member:?}");
        check(view(&set), &model);
    }
    let copy = set.store().duplicate();
    check(view(&copy), &model);
    let mut scratch = itoa::Buffer::new();
    let picked = view(&copy).random(12345).map(|member| member.as_bytes(&mut scratch).to_vec());
    assert!(picked.map_or(model.is_empty(), |member| model.contains(&member)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn sets_of_integers_agree_with_a_model(first in members(false), then in members(false)) {
        agrees_with_a_model(empty(512, 128, 64), first, then);
    }

    #[test]
    fn sets_that_change_their_form_agree_with_a_model(first in members(true), then in members(true)) {
        agrees_with_a_model(empty(40, 30, 12), first, then);
    }
}

fn encoding(limits: (usize, usize, usize), members: &[&str]) -> &'static str {
    let mut set = empty(limits.0, limits.1, limits.2);
    set.edit(|edit| {
        members.iter().for_each(|member| {
            SetMut::new(edit).insert(member.as_bytes());
        })
    });
    view(&set).encoding().as_str()
}

#[test]
fn the_encoding_changes_at_the_same_limits_as_in_redis() {
    let limits = (3, 3, 4);
    assert_eq!(encoding(limits, &["1", "-2", "300000"]), "intset");
    assert_eq!(encoding(limits, &["1", "2", "3", "4"]), "hashtable", "too many integers");
    assert_eq!(encoding(limits, &["1", "a"]), "listpack");
    assert_eq!(encoding(limits, &["1", "2", "3", "a"]), "hashtable", "too many members");
    assert_eq!(encoding(limits, &["a", "abcd"]), "listpack");
    assert_eq!(encoding(limits, &["a", "abcde"]), "hashtable", "a long member");
    assert_eq!(encoding(limits, &["01"]), "listpack", "not the text of a number");
}
