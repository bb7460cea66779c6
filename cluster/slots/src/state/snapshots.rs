//! The members whose snapshots the cluster waits for.
//!
//! A slot is *lost* when its owner and all its replicas have ended. A lost slot gets no owner until
//! each awaited member has reported the position of its snapshot. The highest position wins. Without
//! awaited members or [kept copies](super::kept_copies), a lost slot is served again at once, and is
//! empty.

use super::{ClusterState, Member, Slot, StateChange, Subject};
use crate::slots::NodeNumber;
use crate::steps;
use crate::topology::NodeId;

/// The cluster's view of a member's snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotMark {
    /// The member saves no snapshots.
    None,
    /// Lost slots wait for the member.
    Awaited,
    /// The member was away for too long. The cluster has gone on without its snapshot.
    GivenUp,
}

impl SnapshotMark {
    fn as_str(self) -> &'static str {
        match self {
            SnapshotMark::None => "",
            SnapshotMark::Awaited => "awaited",
            SnapshotMark::GivenUp => "given up",
        }
    }
}

impl ClusterState {
    /// The mark that [`StateChange::mark_snapshot`] has stored for a node.
    pub fn snapshot_mark(&self, id: &NodeId) -> SnapshotMark {
        let stored = self.facts.about(Subject::SnapshotMark, id);
        let marks = [SnapshotMark::Awaited, SnapshotMark::GivenUp];
        marks.into_iter().find(|mark| stored == Some(mark.as_str())).unwrap_or(SnapshotMark::None)
    }

    /// The members that lost slots wait for.
    pub fn awaited_members(&self) -> impl Iterator<Item = &Member> {
        self.members().filter(|member| self.is_awaited(member))
    }

    /// The slots that have neither an owner nor a replica.
    pub fn lost_slots(&self) -> impl Iterator<Item = u16> {
        self.slots().filter(|(_, slot)| slot.is_lost()).map(|(number, _)| number)
    }

    /// True if the member must report its snapshot before lost slots get owners.
    pub fn awaits(&self, number: NodeNumber) -> bool {
        self.member(number).is_some_and(|member| member.may_store_slots() && self.is_awaited(member))
    }

    pub(super) fn is_awaited(&self, member: &Member) -> bool {
        steps::count();
        self.snapshot_mark(&member.description.id) == SnapshotMark::Awaited
    }

    /// Ends the wait for a member that was drained or is being removed. True if it had a mark.
    pub(super) fn unmark_snapshot(&mut self, number: NodeNumber) -> bool {
        let id = self.member(number).map(|member| member.description.id.clone());
        let stored = id.filter(|id| self.facts.about(Subject::SnapshotMark, id).is_some());
        stored.map(|id| std::sync::Arc::make_mut(&mut self.facts).remove(Subject::SnapshotMark, id)).is_some()
    }
}

impl Slot {
    /// True if the slot has neither an owner nor a replica.
    pub fn is_lost(&self) -> bool {
        self.owner.is_none() && self.replicas.is_empty()
    }
}

impl StateChange {
    /// Stores the mark of a node's snapshot.
    pub fn mark_snapshot(id: &NodeId, mark: SnapshotMark) -> StateChange {
        StateChange::record([Subject::SnapshotMark.fact_about(id, mark.as_str())])
    }
}
