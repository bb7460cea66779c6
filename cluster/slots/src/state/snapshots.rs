//! The members whose snapshots the cluster waits for.
//!
//! A slot is *lost* when its owner and all its replicas have ended. A lost slot gets no owner until
//! each awaited member has reported the position of its snapshot. The highest position wins. Without
//! awaited members or [kept copies](super::kept_copies), a lost slot is served again at once, and is
//! empty.

use super::claim::Claim;
use super::{ClusterState, Member, Slot, StateChange};
use crate::slots::NodeNumber;
use crate::steps;
use crate::topology::NodeId;

/// The cluster's view of a member's snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SnapshotMark {
    /// The member saves no snapshots.
    #[default]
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

    pub(super) fn from_text(text: &str) -> SnapshotMark {
        [SnapshotMark::Awaited, SnapshotMark::GivenUp]
            .into_iter()
            .find(|mark| mark.as_str() == text)
            .unwrap_or_default()
    }
}

impl ClusterState {
    /// The mark that [`StateChange::mark_snapshot`] has stored for the member with this id.
    pub fn snapshot_mark(&self, id: &NodeId) -> SnapshotMark {
        self.member_by_id(id).map(|member| self.record(member.number).snapshot).unwrap_or_default()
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
        self.record(member.number).snapshot == SnapshotMark::Awaited
    }

    /// Ends the wait for a member that was drained. True if it had a mark.
    pub(super) fn unmark_snapshot(&mut self, number: NodeNumber) -> bool {
        let id = self.member(number).map(|member| member.description.id.clone());
        id.is_some_and(|id| self.delete(Claim::SnapshotMark(id.as_str())))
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
        StateChange::record([Claim::SnapshotMark(id.as_str()).fact(mark.as_str())])
    }
}
