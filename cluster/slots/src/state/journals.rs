//! The members' reports about pending writes of write-behind, and the cutoffs that follow from them.
//!
//! A slot's *cutoff* is the latest epoch at which a node has claimed the slot's pending writes.
//! Older records in any journal are obsolete.
//!
//! **Invariant.** *The removal of a member lowers no cutoff.* The next owner may not have claimed
//! the slot yet, and a lower cutoff would let an old journal repeat a write. So the claims of all
//! removed members merge into one fact, which has at most one epoch for each slot.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::claim::Claim;
use super::{ClusterState, MemberRecords, SlotSet, StateChange, Subject};
use crate::slot::SLOT_COUNT;
use crate::slots::NodeNumber;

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

impl JournalReport {
    /// For example `12 7:0-99,200 9:300`: the epoch of `offered`, then the claimed slots by epoch.
    fn to_text(&self) -> String {
        let mut by_epoch: BTreeMap<u64, SlotSet> = BTreeMap::new();
        for (slot, epoch) in &self.claimed {
            by_epoch.entry(*epoch).or_default().insert(*slot);
        }
        let claims = by_epoch.iter().map(|(epoch, slots)| format!(" {epoch}:{}", slots.to_string().replace(' ', ",")));
        std::iter::once(self.offered.to_string()).chain(claims).collect()
    }

    pub(super) fn from_text(text: &str) -> Option<JournalReport> {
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

impl MemberRecords {
    /// The slot's cutoff. 0 if no node has ever claimed the slot's pending writes.
    pub fn cutoff(&self, slot: u16) -> u64 {
        self.cutoffs.get(usize::from(slot)).copied().unwrap_or_default()
    }
}

impl ClusterState {
    pub(super) fn compute_cutoffs(&mut self) {
        let cutoffs = self.latest_claims(|_| true);
        Arc::make_mut(&mut self.records).cutoffs = cutoffs.into();
    }

    /// Call it before the records of non-members are deleted.
    pub(super) fn keep_cutoffs_of_non_members(&mut self) {
        let cutoffs = self.latest_claims(|number| self.member(number).is_none());
        if !cutoffs.is_empty() {
            let claimed = (0..SLOT_COUNT).zip(cutoffs).filter(|(_, epoch)| *epoch > 0).collect();
            self.store(Subject::RemovedClaims.fact(JournalReport { offered: 0, claimed }.to_text()));
        }
    }

    /// For each slot, the latest claim of the selected nodes and of those whose records are deleted.
    /// Empty without any claim.
    fn latest_claims(&self, is_selected: impl Fn(NodeNumber) -> bool) -> Vec<u64> {
        let removed = self.facts.get(Subject::RemovedClaims).and_then(JournalReport::from_text);
        let selected = self.records.by_number.iter().filter(|(number, _)| is_selected(**number));
        let reports = selected.map(|(_, record)| &*record.journal).chain(&removed);
        let mut latest = Vec::new();
        for (slot, epoch) in reports.flat_map(|report| &report.claimed) {
            latest.resize(usize::from(SLOT_COUNT), 0);
            let cutoff = &mut latest[usize::from(*slot)];
            *cutoff = u64::max(*cutoff, *epoch);
        }
        latest
    }
}

impl StateChange {
    /// Replaces the member's report.
    pub fn report_journal(number: NodeNumber, report: &JournalReport) -> StateChange {
        StateChange::record([Claim::JournalReport(number).fact(report.to_text())])
    }
}

/// True if the cutoffs depend on the fact with this name.
pub(super) fn has_cutoffs(name: &str) -> bool {
    matches!(Claim::named(name), Some(Claim::JournalReport(_))) || name == Subject::RemovedClaims.prefix()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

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
