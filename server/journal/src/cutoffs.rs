//! Distinguishes obsolete records of old journals from records that the database still needs.
//!
//! Each slot has a *cutoff*: an epoch of the cluster. A new owner of the slot raises the cutoff to
//! the epoch of its takeover, once its journal has all pending writes of the slot
//! (its *claim*). A record with an older version is obsolete: the database already has it, or the
//! owner that raised the cutoff has it or a newer record of the key. The cluster agrees on the
//! cutoffs, so they survive a restart of all nodes, and no clock matters. A cutoff says nothing
//! about records of another cluster (`writes/behind/adoption.rs`).
//!
//! Each node stores its [`JournalReport`] in the state of the cluster.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use forebay_cluster::state::{ClusterState, SlotSet, Subject};
use forebay_cluster::{NodeNumber, SLOT_COUNT};

use super::record::Version;

/// A node's report to the cluster about pending writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalReport {
    /// The epoch of a cluster state. The node has offered each record of its journal to the node
    /// that owns the record's key in this state.
    pub offered: u64,
    /// The slots whose pending writes the node has claimed, each with the epoch at which the node
    /// took the slot over.
    pub claimed: BTreeMap<u16, u64>,
}

/// The reports of all nodes, and the cutoffs that follow from them.
#[derive(Debug, Default)]
pub struct Cutoffs {
    reports: BTreeMap<NodeNumber, JournalReport>,
    by_slot: BTreeMap<u16, u64>,
}

impl JournalReport {
    /// For example `12 7:0-99,200 9:300`: the epoch of `offered`, then the claimed slots by epoch.
    pub fn to_text(&self) -> String {
        let mut by_epoch: BTreeMap<u64, SlotSet> = BTreeMap::new();
        for (slot, epoch) in &self.claimed {
            by_epoch.entry(*epoch).or_default().insert(*slot);
        }
        let mut text = self.offered.to_string();
        for (epoch, slots) in by_epoch {
            // Writing to a string cannot fail.
            let _written = write!(text, " {epoch}:");
            for (place, (first, last)) in slots.ranges().enumerate() {
                let comma = if place == 0 { "" } else { "," };
                let _written =
                    if first == last { write!(text, "{comma}{first}") } else { write!(text, "{comma}{first}-{last}") };
            }
        }
        text
    }

    fn from_text(text: &str) -> Option<JournalReport> {
        let mut words = text.split(' ');
        let mut report = JournalReport { offered: words.next()?.parse().ok()?, claimed: BTreeMap::new() };
        for word in words {
            let (epoch, ranges) = word.split_once(':')?;
            let epoch = epoch.parse().ok()?;
            for range in ranges.split(',') {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
                report.claimed.extend((first..=last.min(SLOT_COUNT - 1)).map(|slot| (slot, epoch)));
            }
        }
        Some(report)
    }
}

impl Cutoffs {
    pub fn of(state: &ClusterState) -> Cutoffs {
        let reports = state.facts().items(Subject::JournalReport).filter_map(|(name, text)| {
            let number = name.parse().ok()?;
            Some((NodeNumber(number), JournalReport::from_text(text)?))
        });
        Cutoffs::new(reports.collect())
    }

    fn new(reports: BTreeMap<NodeNumber, JournalReport>) -> Cutoffs {
        let mut by_slot = BTreeMap::new();
        for (slot, epoch) in reports.values().flat_map(|report| &report.claimed) {
            let cutoff: &mut u64 = by_slot.entry(*slot).or_default();
            *cutoff = (*cutoff).max(*epoch);
        }
        Cutoffs { reports, by_slot }
    }

    /// The slot's cutoff. 0 if no node has ever claimed the slot's pending writes.
    pub fn of_slot(&self, slot: u16) -> u64 {
        self.by_slot.get(&slot).copied().unwrap_or_default()
    }

    /// True if the database does not need the record.
    pub fn is_obsolete(&self, slot: u16, version: Version) -> bool {
        version.epoch != Version::FORMER_CLUSTER && version.epoch < self.of_slot(slot)
    }

    /// The node's last reported [`JournalReport::offered`]. 0 if it has reported none.
    pub fn offered_by(&self, number: NodeNumber) -> u64 {
        self.reports.get(&number).map_or(0, |report| report.offered)
    }

    /// The node's report, without slots that other nodes have claimed since.
    pub fn report_of(&self, number: NodeNumber) -> JournalReport {
        let mut report = self.reports.get(&number).cloned().unwrap_or_default();
        report.claimed.retain(|slot, epoch| *epoch == self.of_slot(*slot));
        report
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_latest_claim_of_a_slot_decides() {
        let report =
            |offered, claimed: &[(u16, u64)]| JournalReport { offered, claimed: claimed.iter().copied().collect() };
        let (first, second) = (report(4, &[(1, 5), (2, 5)]), report(9, &[(2, 8), (3, 8)]));
        let cutoffs = Cutoffs::new([(NodeNumber(1), first), (NodeNumber(2), second.clone())].into());
        assert_eq!([0, 1, 2, 3].map(|slot| cutoffs.of_slot(slot)), [0, 5, 8, 8]);
        let version = |epoch| Version { epoch, sequence: u64::MAX };
        assert!(cutoffs.is_obsolete(2, version(7)) && !cutoffs.is_obsolete(2, version(8)));
        assert!(!cutoffs.is_obsolete(0, version(0)), "no node has claimed this slot");
        assert_eq!(cutoffs.report_of(NodeNumber(1)), report(4, &[(1, 5)]));
        assert_eq!(cutoffs.report_of(NodeNumber(2)), second);
        assert_eq!((cutoffs.offered_by(NodeNumber(2)), cutoffs.offered_by(NodeNumber(3))), (9, 0));
    }

    #[test]
    fn runs_of_slots_are_written_as_ranges() {
        let claimed = (0..100).map(|slot| (slot, 7)).chain([(200, 7), (300, 9)]).collect();
        assert_eq!(JournalReport { offered: 12, claimed }.to_text(), "12 7:0-99,200 9:300");
    }

    proptest! {
        #[test]
        fn a_report_is_read_back(offered in any::<u64>(), claimed in prop::collection::btree_map(0..SLOT_COUNT, 1_u64..5, 0..60)) {
            let report = JournalReport { offered, claimed };
            prop_assert_eq!(JournalReport::from_text(&report.to_text()), Some(report));
        }

        #[test]
        fn any_text_is_read_or_refused(text in "[0-9:, -]{0,20}") {
            let _report = JournalReport::from_text(&text);
        }
    }
}
