use proptest::prelude::*;
use proptest::sample::Index;

use super::*;
use crate::collection::testing::TestCollection;

#[derive(Clone, Debug)]
enum Change {
    PushFront(Vec<u8>),
    PushBack(Vec<u8>),
    Insert(Index, Vec<u8>),
    Replace(Index, Vec<u8>),
    Remove(Index, usize),
}

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let element = || {
        prop_oneof![
            8 => prop::collection::vec(any::<u8>(), 0..20),
            2 => prop::collection::vec(any::<u8>(), 100..300),
            1 => (3_000..9_000usize).prop_map(|len| vec![b'x'; len]),
        ]
    };
    let change = prop_oneof![
        4 => element().prop_map(Change::PushFront),
        4 => element().prop_map(Change::PushBack),
        4 => (any::<Index>(), element()).prop_map(|(at, element)| Change::Insert(at, element)),
        2 => (any::<Index>(), element()).prop_map(|(at, element)| Change::Replace(at, element)),
        4 => (any::<Index>(), 1..9usize).prop_map(|(at, count)| Change::Remove(at, count)),
    ];
    prop::collection::vec(change, 0..300)
}

fn view(stored: &TestCollection) -> ListRef<'_> {
    ListRef::of(stored.view()).expect("a list")
}

fn empty(max_compact_size: i32) -> TestCollection {
    let settings = StoreSettings::default();
    settings.set_list_max_compact_size(max_compact_size);
    TestCollection::new(CompactForm::List, settings)
}

fn check(list: ListRef<'_>, model: &[Vec<u8>], at: Index) {
    assert_eq!(list.len(), model.len());
    assert!(list.iter().eq(model.iter().map(Vec::as_slice)));
    assert!(list.iter().rev().eq(model.iter().rev().map(Vec::as_slice)));
    let at = at.index(model.len() + 1);
    assert_eq!(list.get(at), model.get(at).map(Vec::as_slice));
    let (mut rest, mut expected) = (list.iter_from(at), model[at..].iter().map(Vec::as_slice));
    assert_eq!(rest.next_back(), expected.next_back());
    assert!(rest.eq(expected));
}

/// Changes a list and a vector in the same way, and compares them.
fn act(list: &mut TestCollection, change: Change, model: &mut Vec<Vec<u8>>) {
    let edit = |list: &mut TestCollection, change: &dyn Fn(ListMut<'_, '_>)| {
        assert!(list.edit(|edit| change(ListMut::new(edit))).1, "the change is reported");
    };
    match change {
        Change::PushFront(element) => {
            edit(list, &|mut list| list.push_front(&element));
            model.insert(0, element);
        }
        Change::PushBack(element) => {
            edit(list, &|mut list| list.push_back(&element));
            model.push(element);
        }
        Change::Insert(at, element) => {
            let at = at.index(model.len() + 1);
            edit(list, &|mut list| list.insert(at, &element));
            model.insert(at, element);
        }
        Change::Replace(..) | Change::Remove(..) if model.is_empty() => {}
        Change::Replace(at, element) => {
            let at = at.index(model.len());
            edit(list, &|mut list| list.replace(at, &element));
            model[at] = element;
        }
        Change::Remove(at, count) => {
            let at = at.index(model.len());
            let range = at..(at + count).min(model.len());
            edit(list, &|mut list| list.remove(range.clone()));
            model.drain(range);
        }
    }
}

fn agrees_with_a_vector(mut list: TestCollection, first: Vec<Change>, then: Vec<Change>, at: Index) {
    let mut model = Vec::new();
    for change in first {
        act(&mut list, change, &mut model);
        check(view(&list), &model, at);
    }
    list = list.store();
    for change in then {
        act(&mut list, change, &mut model);
        check(view(&list), &model, at);
    }
    check(view(&list.duplicate()), &model, at);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn lists_agree_with_a_vector(first in changes(), then in changes(), at: Index) {
        agrees_with_a_vector(empty(-2), first, then, at);
    }

    #[test]
    fn lists_of_short_chunks_agree_with_a_vector(first in changes(), then in changes(), at: Index) {
        agrees_with_a_vector(empty(5), first, then, at);
    }
}

fn push(list: &mut TestCollection, count: usize, element: &[u8]) -> &'static str {
    list.edit(|edit| (0..count).for_each(|_| ListMut::new(edit).push_back(element)));
    view(list).encoding().as_str()
}

fn remove(list: &mut TestCollection, range: Range<usize>) -> &'static str {
    list.edit(|edit| ListMut::new(edit).remove(range));
    view(list).encoding().as_str()
}

#[test]
fn the_encoding_changes_at_the_same_limits_as_in_redis() {
    let mut by_count = empty(10);
    assert_eq!(push(&mut by_count, 10, b"a"), "listpack");
    assert_eq!(push(&mut by_count, 1, b"a"), "quicklist");
    assert_eq!(remove(&mut by_count, 10..11), "quicklist", "more than half of the limit");
    assert_eq!(remove(&mut by_count, 0..5), "listpack");
    let mut by_bytes = empty(-1);
    assert_eq!(push(&mut by_bytes, 40, &[b'a'; 98]), "listpack");
    assert_eq!(push(&mut by_bytes, 1, &[b'a'; 98]), "quicklist");
    assert_eq!(push(&mut empty(-2), 1, &[b'a'; 9_000]), "quicklist", "one long element");
    // From Redis 7.2.11. A number below 4,096 takes three bytes there.
    let mut numbers = empty(-2);
    assert_eq!(push(&mut numbers, 2_700, b"4000"), "listpack");
    assert_eq!(push(&mut numbers, 50, b"4000"), "quicklist");
}

#[test]
fn a_queue_uses_memory_for_its_present_elements_only() {
    for (len, grows_at_back) in [(200, true), (200, false), (3_000, true), (3_000, false)] {
        let mut list = empty(-2).store();
        push(&mut list, len, b"element");
        for _ in 0..100_000 {
            list.edit(|edit| ListMut::new(edit).insert(if grows_at_back { len } else { 0 }, b"element"));
            remove(&mut list, if grows_at_back { 0..1 } else { len..len + 1 });
        }
        let CollectionView::Large(list) = list.view() else { panic!("{len} elements fit into an entry") };
        let allocated = list.allocated();
        assert!(allocated < 2 * 8 * len, "{allocated} bytes for {len} elements of 8 bytes");
    }
}
