//! Distinguishes obsolete records of old journals from records that the database still needs.
//!
//! Each slot has a *cutoff*: an epoch of the cluster. A new owner of the slot raises the cutoff to
//! the epoch of its takeover, once its journal has all pending writes of the slot
//! (its *claim*). A record with an older version is obsolete: the database already has it, or the
//! owner that raised the cutoff has it or a newer record of the key. The cluster agrees on the
//! cutoffs, so they survive a restart of all nodes, and no clock matters. A cutoff says nothing
//! about records of another cluster (`writes/behind/adoption.rs`).
//!
//! Each node stores its [`JournalReport`] in its record in the state of the cluster.

use std::sync::Arc;

use forebay_cluster::NodeNumber;
use forebay_cluster::state::{ClusterState, JournalReport, MemberRecords};

use super::record::Version;

/// The reports and the cutoffs of one state of the cluster.
#[derive(Debug, Default)]
pub struct Cutoffs(Arc<MemberRecords>);

impl Cutoffs {
    pub fn of(state: &ClusterState) -> Cutoffs {
        Cutoffs(Arc::clone(state.records()))
    }

    /// The slot's cutoff. 0 if no node has ever claimed the slot's pending writes.
    pub fn of_slot(&self, slot: u16) -> u64 {
        self.0.cutoff(slot)
    }

    /// True if the database does not need the record.
    pub fn is_obsolete(&self, slot: u16, version: Version) -> bool {
        version.epoch != Version::FORMER_CLUSTER && version.epoch < self.of_slot(slot)
    }

    /// The node's last reported [`JournalReport::offered`]. 0 if it has reported none.
    pub fn offered_by(&self, number: NodeNumber) -> u64 {
        self.0.get(number).journal.offered
    }

    /// The node's report, without slots that other nodes have claimed since.
    pub fn report_of(&self, number: NodeNumber) -> JournalReport {
        let mut report = JournalReport::clone(&self.0.get(number).journal);
        report.claimed.retain(|slot, epoch| *epoch == self.of_slot(*slot));
        report
    }
}

#[cfg(test)]
mod tests {
    use forebay_cluster::{ClusterId, StateChange};

    use super::*;

    #[test]
    fn the_latest_claim_of_a_slot_decides() {
        let report =
            |offered, claimed: &[(u16, u64)]| JournalReport { offered, claimed: claimed.iter().copied().collect() };
        let (first, second) = (report(4, &[(1, 5), (2, 5)]), report(9, &[(2, 8), (3, 8)]));
        let mut state = ClusterState::new(ClusterId([7; 16]), 1);
        state.apply(StateChange::report_journal(NodeNumber(1), &first));
        state.apply(StateChange::report_journal(NodeNumber(2), &second));
        let cutoffs = Cutoffs::of(&state);
        assert_eq!([0, 1, 2, 3].map(|slot| cutoffs.of_slot(slot)), [0, 5, 8, 8]);
        let version = |epoch| Version { epoch, sequence: u64::MAX };
        assert!(cutoffs.is_obsolete(2, version(7)) && !cutoffs.is_obsolete(2, version(8)));
        assert!(!cutoffs.is_obsolete(0, version(0)), "no node has claimed this slot");
        assert_eq!(cutoffs.report_of(NodeNumber(1)), report(4, &[(1, 5)]));
        assert_eq!(cutoffs.report_of(NodeNumber(2)), second);
        assert_eq!((cutoffs.offered_by(NodeNumber(2)), cutoffs.offered_by(NodeNumber(3))), (9, 0));
    }
}
