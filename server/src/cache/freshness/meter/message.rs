//! The feed leader, which receives the database's changes, asks the other nodes which entries they
//! would serve for a sample of the changed keys. The questions and the replies use the same
//! connections as forwarded requests.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use forebay_origin::Xid;

use super::report::{EntryReport, KeyReport, KeyRole};
use super::samples::sampler::SampledChange;
use super::samples::{AGES, MeterTotals, Place, Verdict};
use crate::base::peer_topic::PeerTopic;
use crate::cache::Cache;

/// The bytes for the results of one age at one place. Each age has reserved bytes for one more
/// place.
const PLACE_BYTES: usize = Verdict::ALL.len() * size_of::<u64>();
const TOTALS_BYTES: usize = AGES.len() * (Place::ALL.len() + 1) * PLACE_BYTES;

/// The bytes before each key: the transaction, and the key's length.
const KEY_HEADER: usize = size_of::<u64>() + size_of::<u32>();

/// The size of the reply for one key: the node's role, flags for the fields that are known, and the
/// fields.
const REPORT_BYTES: usize = 2 + 7 * size_of::<u64>();

/// The length of two reserved gaps in a report.
const UNUSED: usize = 2 * size_of::<u64>();

const HAS_ENTRY: u8 = 1;
const KNOWS_SEES: u8 = 1 << 1;
const SEES: u8 = 1 << 2;
const HAS_IDENTITY: u8 = 1 << 3;
const WAS_FILLED: u8 = 1 << 4;
const KNOWS_CHANGE: u8 = 1 << 6;

pub(super) fn question<'d>(totals: &MeterTotals, changes: impl Iterator<Item = &'d SampledChange>) -> Bytes {
    let mut message = BytesMut::with_capacity(1 + TOTALS_BYTES + 64);
    message.put_u8(PeerTopic::Meter as u8);
    for of_age in totals.numbers() {
        for number in of_age {
            message.put_u64_le(*number);
        }
        message.put_bytes(0, PLACE_BYTES);
    }
    for SampledChange { key, xid, .. } in changes {
        message.reserve(KEY_HEADER + key.len());
        message.put_u64_le(xid.0);
        // The length fits, because longer keys are not sampled.
        message.put_u32_le(key.len() as u32);
        message.put_slice(key);
    }
    message.freeze()
}

/// The reply of this node about each key of the question. Empty if the question does not have the
/// format of this release.
pub fn answer(cache: &Cache, mut question: Bytes) -> Vec<u8> {
    question.advance(1);
    let Some((totals, keys)) = read(question) else { return Vec::new() };
    cache.freshness.meter.store_totals(totals);
    let mut answer = Vec::with_capacity(keys.len() * REPORT_BYTES);
    for (xid, key) in keys {
        put(&mut answer, &KeyReport::of(cache, &key, xid));
    }
    answer
}

fn read(mut question: Bytes) -> Option<(MeterTotals, Vec<(Xid, Bytes)>)> {
    if question.len() < TOTALS_BYTES {
        return None;
    }
    let (mut totals, mut keys) = (MeterTotals::default(), Vec::new());
    for of_age in totals.numbers_mut() {
        of_age.fill_with(|| question.get_u64_le());
        question.advance(PLACE_BYTES);
    }
    while question.len() >= KEY_HEADER {
        let (xid, length) = (Xid(question.get_u64_le()), question.get_u32_le() as usize);
        if length > question.len() {
            return None;
        }
        keys.push((xid, question.split_to(length)));
    }
    question.is_empty().then_some((totals, keys))
}

fn put(answer: &mut Vec<u8>, report: &KeyReport) {
    let KeyReport { role, entry, changed } = report;
    let flag = |is: bool, flag: u8| if is { flag } else { 0 };
    let held = entry.unwrap_or_default();
    let flags = flag(entry.is_some(), HAS_ENTRY)
        | flag(held.sees.is_some(), KNOWS_SEES)
        | flag(held.sees == Some(true), SEES)
        | flag(held.identity.is_some(), HAS_IDENTITY)
        | flag(held.filled_at.is_some(), WAS_FILLED)
        | flag(changed.is_some(), KNOWS_CHANGE);
    answer.put_u8(*role as u8);
    answer.put_u8(flags);
    answer.put_u64_le(held.identity.unwrap_or_default());
    answer.put_i64_le(held.filled_at.unwrap_or_default());
    answer.put_bytes(0, UNUSED);
    answer.put_i64_le(changed.unwrap_or_default());
    answer.put_bytes(0, UNUSED);
}

/// Parses a reply about this many keys. `None` if it does not have the format of this release.
pub(super) fn reports(mut answer: Bytes, keys: usize) -> Option<Vec<KeyReport>> {
    (answer.len() == keys * REPORT_BYTES).then(|| (0..keys).map(|_| take(&mut answer)).collect())
}

fn take(answer: &mut Bytes) -> KeyReport {
    let role = match answer.get_u8() {
        1 => KeyRole::Owner,
        2 => KeyRole::Replica,
        _ => KeyRole::Neither,
    };
    let flags = answer.get_u8();
    let has = |flag: u8| flags & flag != 0;
    let (identity, filled_at) = (answer.get_u64_le(), answer.get_i64_le());
    answer.advance(UNUSED);
    let applied = answer.get_i64_le();
    answer.advance(UNUSED);
    let held = EntryReport {
        sees: has(KNOWS_SEES).then(|| has(SEES)),
        identity: has(HAS_IDENTITY).then_some(identity),
        filled_at: has(WAS_FILLED).then_some(filled_at),
    };
    KeyReport { role, entry: has(HAS_ENTRY).then_some(held), changed: has(KNOWS_CHANGE).then_some(applied) }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use proptest::prelude::*;

    use super::*;

    prop_compose! {
        fn any_report()(
            role in prop::sample::select(vec![KeyRole::Neither, KeyRole::Owner, KeyRole::Replica]),
            entry in prop::option::of(any::<(Option<bool>, Option<u64>, Option<i64>)>()),
            changed in prop::option::of(any::<i64>()),
        ) -> KeyReport {
            let entry = entry.map(|(sees, identity, filled_at)| EntryReport { sees, identity, filled_at });
            KeyReport { role, entry, changed }
        }
    }

    proptest! {
        #[test]
        fn reports_survive_encoding(reports in prop::collection::vec(any_report(), 0..5)) {
            let mut answer = Vec::new();
            reports.iter().for_each(|report| put(&mut answer, report));
            prop_assert_eq!(super::reports(answer.clone().into(), reports.len()), Some(reports.clone()));
            prop_assert_eq!(super::reports(answer.into(), reports.len() + 1), None);
        }

        #[test]
        fn questions_survive_encoding(keys in prop::collection::vec((any::<u64>(), "[a-z]{0,9}"), 0..5), cut in 1usize..300) {
            let mut totals = MeterTotals::default();
            totals.numbers_mut().flatten().zip(1..).for_each(|(number, value)| *number = value);
            let known = Instant::now();
            let sampled: Vec<SampledChange> =
                keys.into_iter().map(|(xid, key)| SampledChange { key: key.into(), xid: Xid(xid), known }).collect();
            let asked = question(&totals, sampled.iter());
            let expected = sampled.iter().map(|sampled| (sampled.xid, sampled.key.clone())).collect();
            prop_assert_eq!(read(asked.slice(1..)), Some((totals, expected)));
            // A truncated question is invalid, or asks about fewer keys.
            let fewer = read(asked.slice(1..asked.len().saturating_sub(cut).max(1)));
            prop_assert!(fewer.is_none_or(|(_, keys)| keys.len() < sampled.len()));
        }
    }
}
