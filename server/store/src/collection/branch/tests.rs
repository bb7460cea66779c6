use proptest::prelude::*;

use crate::{BlockLimits, Key, Keyspace, LentEntry, Store, StoreConfig, StreamId, UnixMillis};

const NOW: UnixMillis = 1_000;

/// Enough for several chunks and blocks, and for a table that has two segments until some are removed.
const ELEMENTS: u64 = 900;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Hash,
    TimedHash,
    List,
    Set,
    SortedSet,
    Stream,
}

#[derive(Clone, Debug)]
enum Action {
    /// Sets or adds this many elements, from this one on.
    Write(u64, u64),
    Remove(u64, u64),
    Delete,
    Lend,
    BuildBranch,
    /// Ends one of the readers.
    Return(usize),
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        4 => (0..ELEMENTS, 1..200u64).prop_map(|(first, count)| Action::Write(first, count)),
        4 => (0..ELEMENTS, 1..200u64).prop_map(|(first, count)| Action::Remove(first, count)),
        1 => Just(Action::Delete),
        4 => Just(Action::Lend),
        2 => Just(Action::BuildBranch),
        3 => any::<usize>().prop_map(Action::Return),
    ]
}

fn with_key<T>(store: &Store, act: impl FnOnce(&mut Keyspace<'_>, &Key<'_>) -> T) -> T {
    act(&mut store.lock(0, NOW), &store.key(0, 0, b"key"))
}

fn name_of(number: u64) -> Vec<u8> {
    format!("{number:070}").into_bytes()
}

fn write(store: &Store, kind: Kind, number: u64, round: usize) {
    let (name, value) = (name_of(number), format!("{round:070}").into_bytes());
    let written = with_key(store, |keyspace, key| match kind {
        Kind::Hash => keyspace.update_hash(key, true, |hash| _ = hash.insert(&name, &value)),
        Kind::TimedHash => keyspace.update_hash(key, true, |hash| {
            hash.insert(&name, &value);
            hash.set_deadline(&name, Some(2 * NOW + round as UnixMillis));
        }),
        Kind::List => keyspace.update_list(key, true, |list| match number as usize {
            at if at < list.len() => list.replace(at, &value),
            _ => list.push_back(&value),
        }),
        Kind::Set => keyspace.update_set(key, true, |set| _ = set.insert(&name)),
        Kind::SortedSet => keyspace.update_sorted_set(key, true, |set| _ = set.insert(&name, round as f64)),
        Kind::Stream => keyspace.update_stream(key, true, |stream| {
            let id = StreamId { millis: stream.log.last_id.millis + 1, sequence: 0 };
            stream.log.push(id, &[&name, &value], BlockLimits { bytes: 0, entries: 50 });
        }),
    });
    assert!(matches!(written, Ok(Some(()))));
}

fn remove(store: &Store, kind: Kind, number: u64) {
    let (name, at) = (name_of(number), number as usize);
    let removed = with_key(store, |keyspace, key| match kind {
        Kind::Hash | Kind::TimedHash => keyspace.update_hash(key, false, |hash| _ = hash.remove(&name)),
        Kind::List => keyspace.update_list(key, false, |list| {
            if at < list.len() {
                list.remove(at..at + 1);
            }
        }),
        Kind::Set => keyspace.update_set(key, false, |set| _ = set.remove(&name)),
        Kind::SortedSet => keyspace.update_sorted_set(key, false, |set| {
            if at % 2 == 0 && at < set.as_ref().len() {
                set.remove_range(at..at + 1);
            }
            set.remove(&name);
        }),
        Kind::Stream => {
            keyspace.update_stream(key, false, |stream| _ = stream.log.remove(StreamId { millis: number, sequence: 0 }))
        }
    });
    assert!(removed.is_ok());
}

fn change(store: &Store, kind: Kind, action: &Action, round: usize) {
    match *action {
        Action::Write(first, count) => (first..first + count).for_each(|number| write(store, kind, number, round)),
        Action::Remove(first, count) => (first..first + count).for_each(|number| remove(store, kind, number)),
        Action::Delete => _ = with_key(store, |keyspace, key| keyspace.remove(key)),
        Action::Lend | Action::BuildBranch | Action::Return(_) => {}
    }
}

fn encoded(lent: &LentEntry) -> Vec<u8> {
    let mut bytes = Vec::new();
    lent.encode(&mut bytes, &mut |_| true);
    bytes
}

/// The encoded entry, and its memory.
fn state_of(store: &Store) -> (Vec<u8>, Option<usize>) {
    let mut bytes = Vec::new();
    with_key(store, |keyspace, key| keyspace.encode(key, &mut bytes));
    (bytes, with_key(store, |keyspace, key| keyspace.peek(key).map(|entry| entry.memory_usage())))
}

#[test]
fn a_keeper_gets_only_elements_of_the_original() {
    // A table also gives up the segment of the element.
    for (kind, kept) in [(Kind::Hash, 2), (Kind::SortedSet, 2), (Kind::List, 1)] {
        let store = Store::new(StoreConfig { shards: 1, databases: 1, seed: 1 });
        change(&store, kind, &Action::Write(0, ELEMENTS), 0);
        let _reader = with_key(&store, |keyspace, key| keyspace.lend_entry(key));
        for round in 1..100 {
            write(&store, kind, 7, round);
        }
        let keeper = with_key(&store, |it, key| it.shard(key).find(key)?.large_collection()?.keeping.keeper());
        assert_eq!(keeper.expect("the reader has the original").kept.lock().len(), kept, "{kind:?}");
    }
}

#[test]
fn a_reader_keeps_its_segments_while_a_table_shrinks_and_grows() {
    for kind in [Kind::Hash, Kind::Set, Kind::SortedSet] {
        let store = Store::new(StoreConfig { shards: 1, databases: 1, seed: 1 });
        let mut readers = Vec::new();
        for action in [Action::Write(0, 2 * ELEMENTS), Action::Remove(1, 2 * ELEMENTS), Action::Write(0, ELEMENTS)] {
            change(&store, kind, &action, readers.len());
            readers.extend(with_key(&store, |it, key| it.lend_entry(key)).map(|it| (encoded(&it), it)));
        }
        drop(store);
        while let Some((before, lent)) = readers.pop() {
            assert!(before == encoded(&lent), "{kind:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if cfg!(miri) { 4 } else { 96 }))]

    #[test]
    fn readers_keep_their_elements_while_the_key_changes(
        kind in prop::sample::select(vec![Kind::Hash, Kind::TimedHash, Kind::List, Kind::Set, Kind::SortedSet, Kind::Stream]),
        actions in prop::collection::vec(action(), 1..30),
    ) {
        let [store, twin] = [(); 2].map(|()| Store::new(StoreConfig { shards: 1, databases: 1, seed: 1 }));
        let mut readers = Vec::new();
        for (round, action) in [Action::Write(0, ELEMENTS)].iter().chain(&actions).enumerate() {
            change(&store, kind, action, round);
            change(&twin, kind, action, round);
            match *action {
                Action::Lend => readers.extend(with_key(&store, |it, key| it.lend_entry(key)).map(|it| (encoded(&it), it))),
                Action::BuildBranch => with_key(&store, |it, key| it.branch_job(key)).into_iter().for_each(|job| job.run()),
                Action::Return(which) if !readers.is_empty() => drop(readers.remove(which % readers.len())),
                _ => {}
            }
            prop_assert!(readers.iter().all(|(before, lent)| *before == encoded(lent)), "a reader sees {action:?}");
            prop_assert!(state_of(&store) == state_of(&twin), "the key differs after {action:?}");
        }
        drop(store);
        prop_assert!(readers.iter().all(|(before, lent)| *before == encoded(lent)));
    }
}
