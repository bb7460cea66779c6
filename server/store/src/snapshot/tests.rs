use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::{Expiry, StoreConfig, ValueRef};

const NOW: UnixMillis = 1_000;
const NO_LIMIT: usize = usize::MAX / 2;

/// The elements and the deadline of each key, by database and name.
type Content = BTreeMap<(u16, Vec<u8>), (Vec<Vec<u8>>, Option<UnixMillis>)>;

#[derive(Clone, Debug)]
enum Action {
    Step,
    Set(Name),
    Append(Name),
    Push(Name),
    Expire(Name),
    Rename(Name, Name),
    /// Removes this many keys, so that buckets merge.
    Remove(Name, u16),
    /// Adds this many keys, so that buckets split.
    Add(Name, u16),
    ClearSlot(u16),
    Flush(u16),
    Swap,
}

/// A database and the number of a key.
type Name = (u16, u16);

const KEYS: u16 = 2_400;
const SLOTS: u16 = 3;

fn action() -> impl Strategy<Value = Action> {
    let name = || (0..2u16, prop_oneof![0..KEYS + 100, (0..KEYS / 300).prop_map(|list| list * 300)]);
    prop_oneof![
        6 => Just(Action::Step),
        6 => name().prop_map(Action::Set),
        6 => name().prop_map(Action::Append),
        6 => name().prop_map(Action::Push),
        3 => name().prop_map(Action::Expire),
        3 => (name(), name()).prop_map(|(from, to)| Action::Rename(from, to)),
        3 => (name(), 1..KEYS).prop_map(|(name, count)| Action::Remove(name, count)),
        3 => (name(), 1..KEYS).prop_map(|(name, count)| Action::Add(name, count)),
        1 => (0..SLOTS).prop_map(Action::ClearSlot),
        1 => (0..2u16).prop_map(Action::Flush),
        1 => Just(Action::Swap),
    ]
}

fn with_key<T>(store: &Store, (db, number): Name, act: impl FnOnce(&mut Keyspace<'_>, &Key<'_>) -> T) -> T {
    let name = format!("key:{number}");
    act(&mut store.lock_all(NOW), &store.key(db, number % SLOTS, name.as_bytes()))
}

fn push(store: &Store, name: Name, elements: usize) {
    with_key(store, name, |keyspace, key| {
        let _wrong_type = keyspace.update_list(key, true, |list| (0..elements).for_each(|_| list.push_back(&[7; 100])));
    });
}

fn set(store: &Store, name: Name, value: &str) {
    with_key(store, name, |keyspace, key| keyspace.set_string(key, value.as_bytes(), Expiry::None));
}

/// Two databases with strings, and a few large lists.
fn filled() -> Store {
    let store = Store::new(StoreConfig { shards: 2, databases: 2, seed: 1 });
    for name in (0..2).flat_map(|db| (0..KEYS).map(move |number| (db, number))) {
        if name.1 % 300 == 0 { push(&store, name, 1_000) } else { set(&store, name, &format!("{name:?}")) }
    }
    store
}

fn perform(store: &Store, action: &Action) {
    match *action {
        Action::Step => {}
        Action::Set(name) => set(store, name, "new"),
        Action::Append(name) => {
            _ = with_key(store, name, |it, key| it.update_string(key, true, |text| text.append(b"+")))
        }
        Action::Push(name) => push(store, name, 1),
        Action::Expire(name) => drop(with_key(store, name, |keyspace, key| keyspace.set_deadline(key, Some(NOW + 5)))),
        Action::Rename(from, to) => {
            if let Some(entry) = with_key(store, from, |keyspace, key| keyspace.take(key)) {
                with_key(store, to, |keyspace, key| keyspace.put(key, entry));
            }
        }
        Action::Remove((db, first), count) => {
            for number in first..first + count {
                with_key(store, (db, number), |keyspace, key| keyspace.remove(key));
            }
        }
        Action::Add((db, first), count) => (first..first + count).for_each(|at| set(store, (db, KEYS + at), "added")),
        Action::ClearSlot(slot) => store.lock(slot, NOW).clear_slot(slot, None),
        Action::Flush(db) => drop(store.flush(Some(db))),
        Action::Swap => store.swap(0, 1),
    }
}

fn add(content: &mut Content, saved: SavedEntry<'_>) {
    let mut elements = Vec::new();
    match saved.entry().value() {
        ValueRef::String(string) => elements.push(string.to_vec()),
        collection => collection.for_each_element(&mut |parts| {
            elements.push(parts.concat());
            true
        }),
    }
    let former = content.insert((saved.db, saved.key().to_vec()), (elements, saved.entry().deadline()));
    assert!(former.is_none(), "{} is saved twice", saved.key().escape_ascii());
}

/// Takes a step, and runs `meanwhile` before it reads the unlocked entries. False at the end.
fn step(snapshot: &mut StoreSnapshot<'_>, content: &mut Content, meanwhile: impl FnOnce()) -> bool {
    let Some(unlocked) = snapshot.step(&mut |saved| add(content, saved)).unwrap() else { return false };
    meanwhile();
    let read = unlocked.try_for_each(|saved| {
        add(content, saved);
        Ok::<_, ()>(())
    });
    read.is_ok()
}

fn content_of(store: &Store) -> Content {
    let ((mut snapshot, ()), mut content) = (store.snapshot(NOW, NO_LIMIT, || ()), Content::new());
    while step(&mut snapshot, &mut content, || ()) {}
    content
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_snapshot_has_the_entries_of_its_beginning(actions in prop::collection::vec(action(), 1..60)) {
        let (store, twin) = (filled(), filled());
        let expected = content_of(&store);
        prop_assert_eq!(expected.len(), 2 * usize::from(KEYS));
        let ((mut snapshot, ()), mut content) = (store.snapshot(NOW, NO_LIMIT, || ()), Content::new());
        for actions in actions.split(|action| matches!(action, Action::Step)) {
            let mut actions = actions.iter().inspect(|action| perform(&twin, action));
            step(&mut snapshot, &mut content, || actions.by_ref().take(1).for_each(|action| perform(&store, action)));
            actions.for_each(|action| perform(&store, action));
        }
        while step(&mut snapshot, &mut content, || ()) {}
        drop(snapshot);
        prop_assert!(content == expected, "the snapshot differs");
        prop_assert!(content_of(&store) == content_of(&twin), "the snapshot has changed the store");
    }
}

#[test]
fn a_write_waits_for_a_large_value_until_it_was_read() {
    let store = filled();
    let waits = |name| with_key(&store, name, |it, key| it.should_wait_for_snapshot(key));
    let ((mut snapshot, ()), mut content) = (store.snapshot(NOW, NO_LIMIT, || ()), Content::new());
    let (list, string) = ((1, 2_100), (1, 2_101));
    assert_eq!([waits(string), waits(list)], [false, true]);
    step(&mut snapshot, &mut content, || assert!(waits(list)));
    step(&mut snapshot, &mut content, || assert!(!waits(list)));
    assert!(content.contains_key(&(1, b"key:2100".to_vec())) && content.len() < usize::from(KEYS));
}

#[test]
fn a_write_of_a_large_collection_waits_only_for_its_branch() {
    let (store, list) = (filled(), (1, 2_100));
    let expected = content_of(&store);
    let ((mut snapshot, ()), mut content) = (store.snapshot(NOW, NO_LIMIT, || ()), Content::new());
    let waits = || with_key(&store, list, |it, key| it.should_wait_for_snapshot(key));
    assert!(waits());
    let job = with_key(&store, list, |it, key| it.branch_job(key)).expect("the list is shared");
    assert!(waits() && with_key(&store, list, |it, key| it.branch_job(key)).is_none());
    job.run();
    assert!(!waits());
    push(&store, list, 1);
    assert!(!waits());
    while step(&mut snapshot, &mut content, || ()) {}
    assert!(content == expected);
}

#[test]
fn writes_wait_at_half_of_the_limit_and_end_the_snapshot_above_it() {
    let store = filled();
    let waits = |name| with_key(&store, name, |keyspace, key| keyspace.should_wait_for_snapshot(key));
    let (mut snapshot, ()) = store.snapshot(NOW, 20_000, || ());
    let written = (1..KEYS).take_while(|number| !waits((0, *number))).map(|number| set(&store, (0, number), "new"));
    assert!((50..200).contains(&written.count()));
    assert!(!waits((0, 1)), "a key that was saved needs no further memory");
    (1..KEYS).for_each(|number| set(&store, (1, number), "new"));
    assert!(matches!(snapshot.step(&mut |_| ()), Err(Overrun)));
}

#[test]
fn each_kind_of_change_since_a_snapshot_is_noticed() {
    let store = filled();
    assert!(store.has_changed_since_snapshot());
    let name = (0, 1);
    let actions = [Action::Append(name), Action::Set(name), Action::Expire(name), Action::Remove(name, 1)];
    for action in
        actions.into_iter().chain([Action::Add(name, 1), Action::Swap, Action::ClearSlot(0), Action::Flush(0)])
    {
        content_of(&store);
        with_key(&store, name, |keyspace, key| keyspace.touch(key));
        assert!(!store.has_changed_since_snapshot());
        perform(&store, &action);
        assert!(store.has_changed_since_snapshot(), "{action:?}");
    }
}

#[test]
fn many_large_values_in_one_slot_do_not_fill_the_limit() {
    let store = Store::new(StoreConfig { shards: 2, databases: 2, seed: 1 });
    (0..400).for_each(|number| push(&store, (0, number * SLOTS), 400));
    let ((mut snapshot, ()), mut content) = (store.snapshot(NOW, 2 << 20, || ()), Content::new());
    while step(&mut snapshot, &mut content, || ()) {}
    assert_eq!(content.len(), 400);
}
