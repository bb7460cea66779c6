//! A process's report of its reads ([`super`]), and the answer. The report is sent in the same way
//! as a forwarded request.

use bytes::{Buf, BufMut};
use forebay_cluster::SLOT_COUNT;
use forebay_cluster::state::SlotSet;

use crate::base::peer_topic::PeerTopic;

/// The bytes of a slot and its count.
const COUNT_BYTES: usize = size_of::<u16>() + size_of::<u8>();

/// A report for one node. On the wire, [`PeerTopic::Reads`] is followed by `reads` and the length
/// of `slots` as u32, and then by `slots` and `uses`. All numbers are little endian.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ReadReport {
    /// The forwarded reads of all slots for which the sender prefers the node.
    pub(super) reads: u32,
    /// Slots whose reads went to another node: each is a u16, with its count as a u8.
    slots: Vec<u8>,
    /// Keys of the node that replicas have read: the database and the length as u16, and the name.
    uses: Vec<u8>,
}

impl ReadReport {
    pub(super) fn add_reads(&mut self, slot: u16, reads: u16, went_elsewhere: bool) {
        self.reads = self.reads.saturating_add(reads.into());
        if went_elsewhere {
            self.slots.put_u16_le(slot);
            self.slots.put_u8(u8::try_from(reads).unwrap_or(u8::MAX));
        }
    }

    /// The length of `name` must fit into a u16.
    pub(super) fn add_use(&mut self, db: u16, name: &[u8]) {
        self.uses.put_u16_le(db);
        self.uses.put_u16_le(name.len() as u16);
        self.uses.put_slice(name);
    }

    pub(super) fn bytes_of_uses(&self) -> usize {
        self.uses.len()
    }

    /// The slots with their counts.
    pub(super) fn slots(&self) -> impl Iterator<Item = (u16, u8)> {
        let counts = self
            .slots
            .as_chunks::<COUNT_BYTES>()
            .0
            .iter()
            .map(|&[low, high, count]| (u16::from_le_bytes([low, high]), count));
        counts.filter(|(slot, _)| *slot < SLOT_COUNT)
    }

    /// The databases and names of the keys.
    pub(super) fn uses(&self) -> impl Iterator<Item = (u16, &[u8])> {
        let mut rest = &self.uses[..];
        std::iter::from_fn(move || {
            let (db, length) = (rest.try_get_u16_le().ok()?, rest.try_get_u16_le().ok()?);
            Some((db, rest.split_off(..usize::from(length))?))
        })
    }

    pub(super) fn write(&self) -> Vec<u8> {
        let numbers = [self.reads, self.slots.len() as u32].map(u32::to_le_bytes);
        [&[PeerTopic::Reads as u8], numbers.as_flattened(), &self.slots, &self.uses].concat()
    }

    /// `None` if the bytes do not have the format of this version.
    pub(super) fn read(bytes: &[u8]) -> Option<ReadReport> {
        let mut rest = bytes.strip_prefix(&[PeerTopic::Reads as u8])?;
        let (reads, length) = (rest.try_get_u32_le().ok()?, rest.try_get_u32_le().ok()?);
        let (slots, uses) = rest.split_at_checked(length as usize)?;
        Some(ReadReport { reads, slots: slots.to_vec(), uses: uses.to_vec() })
    }
}

/// The answer to a report: the slots whose reads the node answers itself.
pub(super) fn write_offer(slots: &SlotSet) -> Vec<u8> {
    postcard::to_vec(slots).unwrap_or_default()
}

/// `None` if the answer does not have the format of this version.
pub(super) fn read_offer(answer: &[u8]) -> Option<SlotSet> {
    postcard::from_bytes(answer).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_report_is_read_as_it_was_written() {
        let mut report = ReadReport::default();
        report.add_reads(7, 300, true);
        report.add_reads(8, 2, false);
        report.add_use(3, b"a");
        report.add_use(0, b"");
        let read = ReadReport::read(&report.write()).expect("it is a report");
        assert_eq!((read.reads, read.slots().collect::<Vec<_>>()), (302, vec![(7, u8::MAX)]));
        assert_eq!(read.uses().collect::<Vec<_>>(), [(3, &b"a"[..]), (0, b"")]);
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in proptest::collection::vec(prop_oneof![any::<u8>(), Just(0)], 0..64)) {
            if let Some(report) = ReadReport::read(&[&[PeerTopic::Reads as u8], &bytes[..]].concat()) {
                prop_assert!(report.slots().all(|(slot, _)| slot < SLOT_COUNT) && report.uses().count() < bytes.len());
            }
        }
    }
}
