use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::{Store, StoreConfig};

const LIMITS: BlockLimits = BlockLimits { bytes: 300, entries: 4 };

type Model = BTreeMap<StreamId, Vec<Vec<u8>>>;

#[derive(Clone, Debug)]
enum Step {
    Push(u64, Vec<(u8, usize)>),
    Remove(StreamId),
    Trim(TrimTo),
    /// As XSETID with the id of the newest entry.
    LowerLastId,
    Assign(StreamId, u8),
    Acknowledge(StreamId),
    RemoveConsumer(u8),
}

fn ids() -> impl Strategy<Value = StreamId> {
    (0..20u64, 0..3u64).prop_map(|(millis, sequence)| StreamId { millis, sequence })
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => (0..2u64, vec((0..2u8, 0..140usize), 1..3)).prop_map(|(pause, fields)| Step::Push(pause, fields)),
        8 => ids().prop_map(Step::Remove),
        1 => prop_oneof![(0..20usize).prop_map(TrimTo::Length), ids().prop_map(TrimTo::Id)].prop_map(Step::Trim),
        2 => Just(Step::LowerLastId),
        4 => (ids(), 0..3u8).prop_map(|(id, consumer)| Step::Assign(id, consumer)),
        2 => ids().prop_map(Step::Acknowledge),
        1 => (0..3u8).prop_map(Step::RemoveConsumer),
    ];
    vec(step, 0..120)
}

fn run(steps: Vec<Step>) -> (Stream, Model) {
    let (mut stream, mut model) = (Stream::default(), Model::new());
    let (log, group) = (&mut stream.log, stream.groups.entry(b"group"[..].into()).or_default());
    for step in steps {
        match step {
            Step::Push(pause, fields) => {
                let id = log.last_id.next().unwrap().max(StreamId { millis: log.last_id.millis + pause, sequence: 0 });
                model.insert(id, fields.into_iter().flat_map(|(name, len)| [vec![name], vec![7; len]]).collect());
                log.push(id, &model[&id].iter().map(Vec::as_slice).collect::<Vec<_>>(), LIMITS);
            }
            Step::Remove(id) => assert_eq!(log.remove(id), model.remove(&id).is_some()),
            Step::Trim(to) => {
                let excess = log.excess(Trim { to, whole_blocks: None });
                assert!(log.excess(Trim { to, whole_blocks: Some(5) }) <= excess.min(5));
                log.remove_oldest(excess);
                model = match to {
                    TrimTo::Length(kept) => model.into_iter().rev().take(kept).collect(),
                    TrimTo::Id(id) => model.split_off(&id),
                };
            }
            Step::LowerLastId => log.last_id = model.keys().next_back().copied().unwrap_or_default(),
            Step::Assign(id, consumer) => group.assign(id, &[consumer], Delivery { at: 5, count: id.millis }),
            Step::Acknowledge(id) => drop(group.acknowledge(id)),
            Step::RemoveConsumer(consumer) => group.remove_consumer(&[consumer]),
        }
    }
    (stream, model)
}

fn owned(entry: StreamEntry<'_>) -> (StreamId, Vec<Vec<u8>>) {
    (entry.id, entry.fields().flat_map(|(name, value)| [name.to_vec(), value.to_vec()]).collect())
}

fn encoded(stream: &Stream) -> Vec<u8> {
    let mut bytes = Vec::new();
    stream.encode(&mut bytes);
    bytes
}

proptest! {
    #[test]
    fn entries_agree_with_the_model(steps in steps(), start in ids(), end in ids()) {
        let (Stream { log, .. }, mut model) = run(steps);
        prop_assert_eq!(log.len(), model.len());
        prop_assert_eq!(log.has_after(start), model.keys().any(|id| *id > start));
        prop_assert!(log.after(StreamId::ZERO).map(owned).eq(model.clone()));
        model.retain(|id, _| (start..=end).contains(id));
        prop_assert!(log.range(start..=end).map(owned).eq(model.clone()));
        prop_assert!(log.reverse_range(start..=end).map(owned).eq(model.into_iter().rev()));
    }

    #[test]
    fn decoded_stream_has_the_same_entries_and_pending_entries(steps in steps()) {
        let (stream, model) = run(steps);
        let decoded = Stream::decode(&encoded(&stream), BlockLimits::default()).unwrap();
        prop_assert!(decoded.log.after(StreamId::ZERO).map(owned).eq(model));
        prop_assert_eq!(decoded.groups[&b"group"[..]].pending(), stream.groups[&b"group"[..]].pending());
        prop_assert_eq!(encoded(&decoded), encoded(&stream));
    }

    #[test]
    fn damaged_bytes_are_refused_or_give_a_valid_stream(steps in steps(), at: usize, byte: u8) {
        let mut bytes = encoded(&run(steps).0);
        let at = at % bytes.len();
        bytes[at] = byte;
        if let Some(stream) = Stream::decode(&bytes, LIMITS) {
            prop_assert!(Stream::decode(&encoded(&stream), LIMITS).is_some());
        }
    }
}

#[test]
fn stream_exists_from_its_first_change_on_even_without_entries() {
    let store = Store::new(StoreConfig::default());
    let (key, mut keyspace) = (store.key(0, 0, b"events"), store.lock(0, 0));
    keyspace.update_stream(&key, true, |stream| stream.log.len()).unwrap();
    assert!(keyspace.peek(&key).is_none() && !keyspace.has_changed());
    keyspace.update_stream(&key, true, |stream| stream.log.push(StreamId::MAX, &[b"a", b"1"], LIMITS)).unwrap();
    keyspace.update_stream(&key, false, |stream| stream.log.remove_oldest(1)).unwrap();
    assert_eq!(keyspace.read_stream(&key).unwrap().map(|stream| stream.log.last_id), Some(StreamId::MAX));
}
