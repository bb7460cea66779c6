use proptest::prelude::*;

use super::*;

/// The values from which a record is made. They are kept apart because the record borrows from
/// them.
type Parts = (u8, u16, [u64; 4], u16, Vec<Vec<u8>>);

fn parts() -> impl Strategy<Value = Parts> {
    let bytes = prop::collection::vec(any::<u8>(), 0..200);
    let number = || prop_oneof![0..300u64, any::<u64>()];
    let numbers = (number(), number(), number(), number()).prop_map(|(a, b, c, d)| [a, b, c, d]);
    (0..16u8, 0..16384u16, numbers, any::<u16>(), prop::collection::vec(bytes, 2..10))
}

fn record((kind, slot, [a, b, c, d], db, bytes): &Parts) -> Record<'_> {
    let (slot, db, position) = (*slot, *db, Position { epoch: *a, sequence: *b });
    let (key, entry) = (&bytes[0][..], &bytes[1][..]);
    let effect = |effect| Record::Effect { slot, sequence: *c, effect };
    match kind {
        0 => Record::Follow { slot, assigned_at: *c, former_epoch: *d, position },
        1 => Record::Begin { slot, assigned_at: *c, position },
        2 => Record::Entry { slot, db, key, entry },
        3 => Record::End { slot, position },
        4 => effect(Effect::Put { db, key, entry }),
        5 => effect(Effect::Remove { db, key }),
        6 => {
            let args: SmallVec<&[u8], 8> = bytes.iter().map(|arg| &arg[..]).collect();
            effect(Effect::Run { db, now: *a as i64, key_at: b % args.len() as u64, size: *d, args })
        }
        7 => effect(Effect::Flush { db: (a % 2 == 0).then_some(db) }),
        8 => effect(Effect::Together {
            effects: vec![
                Effect::Put { db, key, entry },
                Effect::Remove { db, key: entry },
                Effect::Flush { db: None },
            ],
        }),
        9 => Record::Joint {
            renames: Vec::from_iter((a % 2 == 0).then_some(Rename {
                from: SlotKey { slot, db, name: key },
                to: SlotKey { slot: slot ^ 1, db: db ^ 1, name: entry },
                kind: if a % 4 == 0 { RenameKind::Copy } else { RenameKind::Move },
                sequence: *d,
            })),
            effects: vec![
                effect(Effect::Put { db, key, entry }),
                Record::Effect { slot: slot ^ 1, sequence: *d, effect: Effect::Remove { db, key } },
            ],
        },
        10 => Record::ReplicaIncomplete { slot },
        11 => Record::Suspend { slot },
        12 => Record::Resume { slot },
        13 => {
            let lasts = Duration::from_millis(*a);
            Record::ReadLease { terms: LeaseTerms { lasts, owners_time: *b as i64, has_current_reads: c % 2 == 0 } }
        }
        14 => Record::Continue { slot, since: *c, position },
        _ => Record::Digest { slot, sequence: *a, cutoff: *b as i64, digest: *c },
    }
}

proptest! {
    #[test]
    fn records_are_read_as_they_were_written(parts in parts()) {
        let mut bytes = Vec::new();
        let record = record(&parts);
        record.write(&mut bytes);
        let (length, body) = bytes.split_first_chunk::<LENGTH>().unwrap();
        prop_assert_eq!(u32::from_le_bytes(*length) as usize, body.len());
        prop_assert_eq!(Record::read(body), Ok(record));
    }

    #[test]
    fn any_bytes_are_read_or_refused(mut bytes in prop::collection::vec(any::<u8>(), 0..60), kind in 0..=Kind::Behind as u8 + 1) {
        if let Some(first) = bytes.first_mut() {
            *first = kind;
        }
        let mut again = Vec::new();
        if let Ok(record) = Record::read(&bytes) {
            record.write(&mut again);
            prop_assert_eq!(Record::read(&again[LENGTH..]), Ok(record));
        }
        let _read = ReplicaReply::read(&Bytes::from(bytes));
    }

    #[test]
    fn a_truncated_record_is_never_read_as_the_original(parts in parts(), cut: prop::sample::Index) {
        let mut bytes = Vec::new();
        let record = record(&parts);
        record.write(&mut bytes);
        let body = &bytes[LENGTH..];
        prop_assert_ne!(Record::read(&body[..cut.index(body.len())]), Ok(record));
    }

    #[test]
    fn replies_are_read_as_they_were_written(slot in 0..16384u16, records: u64) {
        let refused = ReplicaReply::Refused { slot, record: records };
        let shortage = EvictionScope::ALL.get(usize::from(slot % 4)).map(|&scope| MemoryPressure { bytes: (records % 2047 + 1) * 1024, scope });
        let processed = ReplicaReply::Processed { records, has_readers: slot % 3 == 1, shortage };
        let of_leases = [ReplicaReply::Want { slot }, ReplicaReply::Return { slot }, ReplicaReply::Renew];
        let lag = Lag { position: Position { epoch: records / 2, sequence: records / 3 }, is_restored: slot % 2 == 0 };
        let behind = ReplicaReply::Behind { slot, record: records, lag };
        for reply in [processed, ReplicaReply::Diverged { slot }, behind, refused].into_iter().chain(of_leases) {
            let mut bytes = Vec::new();
            reply.write(&mut bytes);
            prop_assert_eq!(ReplicaReply::read(&Bytes::from(bytes).slice(LENGTH..)), Ok(reply));
        }
    }
}
