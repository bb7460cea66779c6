use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use proptest::prelude::*;
use proptest::sample::Index;

use super::*;
use crate::collection::testing::TestCollection;
use crate::settings::StoreSettings;

#[derive(Clone, Debug)]
enum Change {
    Insert(Vec<u8>, f64),
    Remove(Vec<u8>),
    RemoveRange(Index, usize),
}

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let member = || (0..90u8).prop_map(|number| format!("{number}").into_bytes());
    let score = prop_oneof![
        4 => (-5..5i32).prop_map(f64::from),
        2 => any::<f64>().prop_filter("a number", |score| !score.is_nan()),
        1 => prop::sample::select(vec![f64::INFINITY, f64::NEG_INFINITY, 0.0, -0.0, f64::MIN_POSITIVE]),
    ];
    let change = prop_oneof![
        12 => (member(), score).prop_map(|(member, score)| Change::Insert(member, score)),
        4 => member().prop_map(Change::Remove),
        1 => (any::<Index>(), 0..9usize).prop_map(|(at, count)| Change::RemoveRange(at, count)),
    ];
    prop::collection::vec(change, 0..if cfg!(miri) { 20 } else { 200 })
}

fn view(stored: &TestCollection) -> SortedSetRef<'_> {
    SortedSetRef::of(stored.view()).expect("a sorted set")
}

fn empty(entries: usize, value: usize) -> TestCollection {
    let settings = StoreSettings::default();
    settings.sorted_set_max_compact_entries.store(entries, Relaxed);
    settings.sorted_set_max_compact_value.store(value, Relaxed);
    TestCollection::new(CompactForm::SortedSet, settings)
}

type Model = BTreeMap<Vec<u8>, f64>;

fn sorted(model: &Model) -> Vec<(&[u8], f64)> {
    let mut sorted: Vec<(&[u8], f64)> = model.iter().map(|(member, score)| (&member[..], *score)).collect();
    // The model has the members in their order, and the sort keeps it for equal scores.
    sorted.sort_by(|first, second| first.1.partial_cmp(&second.1).expect("no score is NaN"));
    sorted
}

fn check(set: SortedSetRef<'_>, model: &Model, at: Index) {
    let expected = sorted(model);
    assert_eq!(set.len(), expected.len());
    assert!(set.iter().eq(expected.iter().copied()));
    let from = at.index(expected.len() + 1);
    assert!(set.range(from..set.len()).rev().eq(expected[from..].iter().rev().copied()));
    for (rank, (member, score)) in expected.iter().enumerate() {
        assert_eq!((set.rank(member), set.score(member)), (Some(rank), Some(*score)));
    }
    assert_eq!((set.rank(b"nothing"), set.score(b"nothing")), (None, None));
    let positive = set.partition_point(|_, score| score <= 0.0);
    assert_eq!(positive, expected.iter().filter(|(_, score)| *score <= 0.0).count());
}

fn act(set: &mut TestCollection, change: Change, model: &mut Model) {
    match change {
        Change::Insert(member, score) => {
            let before = model.get(&member).copied();
            assert_eq!(
                set.edit(|edit| SortedSetMut::new(edit).insert(&member, score)),
                (before, before != Some(score)),
                "{member:?} gets the score {score}"
            );
            model.insert(member, score);
        }
        Change::Remove(member) => {
            let removed = model.remove(&member);
            assert_eq!(set.edit(|edit| SortedSetMut::new(edit).remove(&member)), (removed, removed.is_some()));
        }
        Change::RemoveRange(at, count) => {
            let from = at.index(model.len() + 1);
            let ranks = from..(from + count).min(model.len());
            let removed: Vec<Vec<u8>> =
                sorted(model)[ranks.clone()].iter().map(|(member, _)| member.to_vec()).collect();
            set.edit(|edit| SortedSetMut::new(edit).remove_range(ranks));
            model.retain(|member, _| !removed.contains(member));
        }
    }
}

fn agrees_with_a_map(mut set: TestCollection, first: Vec<Change>, then: Vec<Change>, at: Index) {
    let mut model = Model::new();
    for change in first {
        act(&mut set, change, &mut model);
        check(view(&set), &model, at);
    }
    set = set.store();
    for change in then {
        act(&mut set, change, &mut model);
        check(view(&set), &model, at);
    }
    let copy = set.duplicate();
    check(view(&copy), &model, at);
    let picked = view(&copy).random(12345);
    assert!(picked.map_or(model.is_empty(), |(member, score)| model[member] == score));
    let (mut scanned, mut cursor) = (Model::new(), 0);
    loop {
        cursor = view(&copy).scan(cursor, 5, &mut |member, score| {
            scanned.insert(member.to_vec(), score);
        });
        if cursor == 0 {
            break;
        }
    }
    assert_eq!(scanned, model);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn compact_sorted_sets_agree_with_a_map(first in changes(), then in changes(), at: Index) {
        agrees_with_a_map(empty(1000, 100), first, then, at);
    }

    #[test]
    fn ranked_sorted_sets_agree_with_a_map(first in changes(), then in changes(), at: Index) {
        agrees_with_a_map(empty(0, 0), first, then, at);
    }

    #[test]
    fn sorted_sets_that_grow_agree_with_a_map(first in changes(), then in changes(), at: Index) {
        agrees_with_a_map(empty(30, 100), first, then, at);
    }
}

#[test]
fn the_encoding_changes_at_the_same_limits_as_in_redis() {
    for (members, encoding) in
        [(&["a", "bcd"][..], "listpack"), (&["a", "b", "c"], "skiplist"), (&["abcd"], "skiplist")]
    {
        let mut set = empty(2, 3);
        set.edit(|edit| {
            members.iter().for_each(|member| {
                SortedSetMut::new(edit).insert(member.as_bytes(), 1.0);
            })
        });
        assert_eq!(view(&set).encoding().as_str(), encoding, "{members:?}");
    }
}
