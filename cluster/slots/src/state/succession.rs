//! Chooses the new owner of a slot that has lost its owner.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::settle::RunningMembers;
use super::{ClusterState, Placement, Position, Slot};
use crate::release::levels;
use crate::slots::{Holders, NodeNumber};
use crate::steps;

impl ClusterState {
    /// True if the slots of a dead owner should all go to its most advanced replica. Replicas get their changes
    /// at different times, and otherwise each of them would take some slots.
    pub(super) fn prefers_one_successor(&self) -> bool {
        self.placement() == Placement::Together && self.level() >= levels::BACKLOG
    }

    /// For each replica, the number of slots without an owner in which it is furthest, and another one is not.
    pub(super) fn leads(&self) -> BTreeMap<NodeNumber, usize> {
        let mut leads = BTreeMap::new();
        for (_, reports) in self.reports.iter().filter(|(slot, _)| !self.slot(**slot).is_lost()) {
            let positions = || reports.iter().map(|(_, position)| *position);
            let furthest = positions().max().filter(|furthest| positions().any(|other| other < *furthest));
            for (reporter, _) in reports.iter().filter(|(_, position)| Some(*position) == furthest) {
                *leads.entry(*reporter).or_default() += 1;
            }
        }
        leads
    }
}

impl RunningMembers {
    /// Gives a slot without an owner to its successor: the replica with the highest position (the
    /// newest version of the data), once all replicas have reported their positions. If the slot
    /// has no replica, kept copies and awaited snapshots count as replicas. If none has the slot, any
    /// running node can take it.
    /// Returns false if there is no successor yet.
    pub(super) fn succeed(
        &self,
        number: u16,
        slot: &mut Slot,
        target: &Holders,
        reports: Option<&Vec<(NodeNumber, Position)>>,
    ) -> bool {
        let mut claimants = slot.replicas.to_vec();
        claimants.extend(self.claims.claimants(number, slot));
        // All members may be claimants of a lost slot. The search below runs only for the last one.
        if reports.map_or(0, Vec::len) < claimants.len() {
            return false;
        }
        let position = |claimant: &NodeNumber| {
            steps::count();
            reports?.iter().find(|(reporter, _)| reporter == claimant).map(|(_, position)| *position)
        };
        let Some(positions) = claimants.iter().map(position).collect::<Option<Vec<_>>>() else { return false };
        let rank = |claimant: NodeNumber| target.iter().position(|wanted| *wanted == claimant).unwrap_or(usize::MAX);
        let claims = claimants.iter().zip(&positions).map(|(claimant, position)| (*claimant, *position));
        let best = claims.max_by_key(|(claimant, position)| {
            (
                *position,
                slot.replicas.contains(claimant),
                self.is_up(*claimant),
                self.leads.get(claimant),
                Reverse(rank(*claimant)),
                Reverse(*claimant),
            )
        });
        if slot.is_lost() {
            let with_data = best.filter(|(_, position)| *position != Position::default());
            let successor =
                with_data.map(|(claimant, _)| claimant).or_else(|| self.choose_new_owner(number, slot, target));
            return successor.map(|successor| slot.give_to(successor, self.epoch)).is_some();
        }
        let Some((successor, furthest)) = best else { return false };
        // Replicas with a lower position lack changes that clients may have seen. They are dropped,
        // and synced anew if the planned placement (`target`) names them.
        let mut positions = positions.into_iter();
        slot.replicas.retain(|_| positions.next() == Some(furthest));
        if slot.replicas.contains(&successor) {
            slot.hand_over(successor, self.epoch);
        } else {
            slot.give_to(successor, self.epoch);
        }
        true
    }

    /// True if the `successor` of a lost slot has no data, or only a copy from before the slot's last
    /// owner ended. A [current disk](super::current_disks) does not count, because it has all writes after
    /// an orderly shutdown.
    pub(super) fn is_loss(
        &self,
        number: u16,
        before: &Slot,
        successor: Option<NodeNumber>,
        reports: &[(NodeNumber, Position)],
    ) -> bool {
        let mut with_data = reports.iter().filter(|(_, at)| *at != Position::default()).map(|(by, _)| *by);
        let has_current_copy = |member: NodeNumber| {
            let copies = self.claims.kept.iter().filter(|copy| copy.member == member && copy.slots.contains(number));
            copies.map(|copy| copy.is_current(before)).max()
        };
        let is_current =
            |member| has_current_copy(member) == Some(true) || self.claims.disks.may_include(member, number);
        let was_served = before.owned_since > 0;
        before.is_lost()
            && was_served
            && (successor.and_then(has_current_copy) == Some(false) || !with_data.any(is_current))
    }

    /// Chooses an owner for a slot without replicas. Prefers nodes that were syncing the slot,
    /// because some of them may still have its data from before the sync. A node that never had all
    /// data of the slot deletes what it has.
    fn choose_new_owner(&self, number: u16, slot: &Slot, target: &Holders) -> Option<NodeNumber> {
        let syncing = target.iter().filter(|wanted| slot.syncing.contains(wanted)).chain(&slot.syncing);
        let any_node = self.assignable.get(usize::from(number) % self.assignable.len().max(1));
        syncing.chain(target).find(|number| self.is_up(**number)).or(any_node).copied()
    }
}

impl Slot {
    fn give_to(&mut self, successor: NodeNumber, epoch: u64) {
        self.syncing.retain(|syncing| *syncing != successor);
        self.owner = Some(successor);
        self.owned_since = epoch;
    }
}
