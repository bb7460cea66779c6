//! Decides which members the cluster may remove without an operator (`--remove-after`).
//!
//! **Invariant.** *A spare member has no last copy of a slot, and no pending write that the other
//! members lack.*
//!
//! 1. Pending writes are entries of their slots, so they are wherever their slots are.
//! 2. Each slot has all its copies on members that are up.
//! 3. A member's data can only be newer than these copies if a slot has gone on without it. That
//!    counts as a [loss](ClusterState::losses), or gives up the member's snapshot.
//! 4. Running members announce the losses that they have seen. So a member with a lower count than
//!    the cluster's was away during a loss.
//! 5. A cluster counts losses only at a level at which members announce settings. So in a cluster that
//!    began below that level, a member that has announced none is never spare.

use std::time::Duration;

use super::{ClusterState, Member, MemberRecord, MemberStatus, Slot, SnapshotMark};
use crate::release::Release;
use crate::slots::NodeNumber;

impl ClusterState {
    /// True if a node had this number, and is no longer a member. Numbers are never used again.
    pub fn has_removed(&self, number: NodeNumber) -> bool {
        number.0 <= self.last_number && self.member(number).is_none()
    }

    /// True if the member stores nothing, and the cluster has all its copies without it.
    pub fn is_spare(&self, number: NodeNumber) -> bool {
        let copies = self.wanted_copies();
        let is_complete =
            |slot: &Slot| slot.owner.is_some() && slot.holders().filter(|it| self.is_up(*it)).count() >= copies;
        self.member(number).is_some_and(|member| is_away(member) && !self.may_have_lost_data(member))
            && self.slots().all(|(_, slot)| is_complete(slot))
    }

    /// True if the member is away, and its disk or memory may have data that the cluster has lost.
    pub fn may_have_lost_data(&self, member: &Member) -> bool {
        let MemberRecord { announced, snapshot, .. } = self.record(member.number);
        // A member of an earlier release may have served at a level that counts no losses.
        let is_uncounted = announced.min_acks.is_none() && member.release() <= Release::OLDEST_PEER;
        is_away(member)
            && (is_uncounted
                || announced.seen_losses.unwrap_or(0) < self.losses().total
                || *snapshot == SnapshotMark::GivenUp)
    }

    /// True if a leader may declare a member lost within seconds, because it has `--remove-after 0s`.
    pub fn replaces_members_at_once(&self) -> bool {
        self.members().any(|member| self.announced(member.number).remove_after == Some(Some(Duration::ZERO)))
    }

    /// True if enough other members are up to store all copies.
    pub fn can_do_without(&self, number: NodeNumber) -> bool {
        let others = self.members().filter(|it| it.number != number && self.is_up(it.number) && it.is_assignable());
        others.count() >= self.copies()
    }
}

fn is_away(member: &Member) -> bool {
    matches!(member.status, MemberStatus::Lost | MemberStatus::Drained)
}
