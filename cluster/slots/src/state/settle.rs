//! The steps towards the target (the planned placement of the slots) that follow from the state
//! alone, without work by any node. They decide which nodes begin to sync a slot, and which
//! replicas are dropped. They also choose the new owner of a slot that has lost its owner.
//!
//! **Invariant.** *After each change, settling any slot again has no effect.*
//!
//! 1. A slot's step depends only on the slot, its reports, its target, the members' statuses, and
//!    the members whose copies or snapshots are awaited. A second step with the same inputs changes
//!    nothing. Other slots' reports only decide between equal successors.
//! 2. A change of the target, of a status or of the awaited members settles all slots. The end of
//!    a drain is the exception. But no slot lists the drained member, it was not up, and it stays
//!    awaited while any slot lacks an owner.
//!
//! So `Synced`, `HandOver` and `Report` settle only their own slots, with the same result as if they
//! settled all. Releases up to 0.8 settle all, and their stored logs must give the same states.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::kept_copies::Claims;
use super::{ClusterState, Member, MemberStatus, Slot, SlotSet};
use crate::release::levels;
use crate::slots::{Holders, NodeNumber};
use crate::steps;

impl ClusterState {
    /// Brings every slot one step closer to the target, if that needs no work by a node.
    pub(super) fn settle(&mut self) {
        self.settle_slots(&SlotSet::all());
    }

    /// As [`Self::settle`], after a change that has affected only these slots.
    pub(super) fn settle_slots(&mut self, slots: &SlotSet) {
        let mut running = RunningMembers::new(&self.members, self.copies(), self.epoch);
        if slots.iter().any(|slot| self.slot(slot).owner.is_none()) {
            running.claims = self.claims();
            if self.prefers_one_successor() {
                running.leads = self.leads();
            }
        }
        if !running.leaving.is_empty() && self.level() < levels::STAND_INS {
            running.leaving.clear();
        }
        let mut losses = 0;
        for slot in slots.iter() {
            steps::count();
            let (before, target) = (self.slots.get(slot), self.target.holders(slot));
            if running.is_in_place(before, target) {
                continue;
            }
            // The step works on a copy, so that a slot without a step stays shared with clones.
            let mut state = before.clone();
            if state.owner.is_none() && running.succeed(slot, &mut state, target, self.reports.get(&slot)) {
                let reports = Arc::make_mut(&mut self.reports).remove(&slot).unwrap_or_default();
                losses += u64::from(running.is_loss(slot, before, state.owner, &reports));
            }
            if state.owner.is_some() && !running.is_in_place(&state, target) {
                running.settle(&mut state, target);
            }
            if state != *before {
                Arc::make_mut(&mut self.slots).set(slot, state);
            }
        }
        self.count_loss(losses);
        self.prune_copies();
        self.prune_current_disks();
        self.end_drains();
    }

    /// Marks draining members that store nothing any more as drained.
    fn end_drains(&mut self) {
        let draining = self.members().filter(|member| member.status == MemberStatus::Draining);
        let is_empty = |number: &NodeNumber| !self.slots().any(|(_, slot)| slot.is_stored_by(*number));
        let may_have_lost_slots = |number: &NodeNumber| {
            self.awaits(*number) && self.orphaned().next().is_some() || !self.kept_by(*number).is_empty()
        };
        let drained: Vec<_> =
            draining.map(|member| member.number).filter(is_empty).filter(|it| !may_have_lost_slots(it)).collect();
        for number in drained {
            self.unmark_snapshot(number);
            self.set_status(number, MemberStatus::Drained);
        }
    }
}

/// The members that are running, prepared for a pass over all slots.
pub(super) struct RunningMembers {
    /// In ascending order.
    up: Vec<NodeNumber>,
    /// The members of `up` that are eligible for slots.
    pub(super) assignable: Vec<NodeNumber>,
    pub(super) claims: Claims,
    /// [`ClusterState::leads`], which decides between replicas at the same position.
    pub(super) leads: BTreeMap<NodeNumber, usize>,
    /// The members that are shutting down. Empty if the cluster's level has no stand-ins.
    pub(super) leaving: Vec<NodeNumber>,
    pub(super) copies: usize,
    /// In ascending order.
    draining: Vec<NodeNumber>,
    /// The number of nodes, the owner included, that must keep all data of a slot when a replica is
    /// dropped.
    enough: usize,
    pub(super) epoch: u64,
}

impl RunningMembers {
    fn new(members: &BTreeMap<NodeNumber, Member>, copies: usize, epoch: u64) -> Self {
        let status = |status: MemberStatus| {
            members.values().filter(move |member| member.status == status).map(|member| member.number)
        };
        let assignable = members.values().filter(|member| member.status == MemberStatus::Up && member.is_assignable());
        let assignable: Vec<_> = assignable.map(|member| member.number).collect();
        // While no running member is eligible for slots, each slot keeps its full number of copies.
        let enough = if assignable.is_empty() { copies } else { copies.min(assignable.len()) };
        RunningMembers {
            up: status(MemberStatus::Up).collect(),
            assignable,
            claims: Claims::default(),
            leads: BTreeMap::new(),
            leaving: status(MemberStatus::Leaving).collect(),
            copies,
            draining: status(MemberStatus::Draining).collect(),
            enough,
            epoch,
        }
    }

    pub(super) fn is_up(&self, number: NodeNumber) -> bool {
        self.up.binary_search(&number).is_ok()
    }

    /// True if the node is running and not shutting down. A draining node counts, because it runs
    /// until its data has moved.
    fn will_last(&self, number: NodeNumber) -> bool {
        self.is_up(number) || self.draining.binary_search(&number).is_ok()
    }

    fn is_in_place(&self, slot: &Slot, target: &Holders) -> bool {
        slot.is_in_place(target) && self.stand_ins(slot, target).is_empty()
    }

    /// Settles a slot that has an owner.
    fn settle(&self, slot: &mut Slot, target: &Holders) {
        // A dropped replica may have been the reason for stand-ins, so this comes first.
        while let Some(index) = self.surplus(slot, target) {
            slot.replicas.remove(index);
        }
        let stand_ins = self.stand_ins(slot, target);
        slot.syncing.retain(|number| (target.contains(number) || stand_ins.contains(number)) && self.is_up(*number));
        for number in target.iter().chain(&stand_ins) {
            if self.is_up(*number) && !slot.is_stored_by(*number) {
                slot.syncing.push(*number);
                slot.syncing_since = self.epoch;
            }
        }
    }

    /// The index of a replica that the target does not name and that can be dropped, because enough
    /// others remain. Replicas on nodes that shut down are dropped first, then replicas on draining
    /// nodes.
    fn surplus(&self, slot: &Slot, target: &Holders) -> Option<usize> {
        let lasting = slot.holders().filter(|number| self.will_last(*number)).count();
        let is_surplus = |number: NodeNumber| {
            !target.contains(&number) && lasting - usize::from(self.will_last(number)) >= self.enough
        };
        let unwanted = slot.replicas.iter().enumerate().filter(|(_, number)| is_surplus(**number));
        unwanted.min_by_key(|(_, number)| (self.will_last(**number), self.is_up(**number))).map(|(index, _)| index)
    }
}

impl Slot {
    /// True in the usual case: the slot has an owner, and is on exactly the nodes of the target.
    fn is_in_place(&self, target: &Holders) -> bool {
        self.owner.is_some()
            && self.syncing.is_empty()
            && self.replicas.len() + 1 == target.len()
            && self.holders().all(|holder| target.contains(&holder))
    }

    /// A syncing node has received all data of the slot and becomes a replica.
    pub(super) fn complete(&mut self, number: NodeNumber, target: &Holders) {
        self.syncing.retain(|syncing| *syncing != number);
        if self.replicas.is_full() {
            // The target names at most `MAX_COPIES` nodes, and the new replica is one of them. So
            // it does not name all the present replicas.
            let unwanted = self.replicas.iter().position(|replica| !target.contains(replica));
            self.replicas.remove(unwanted.unwrap_or(0));
        }
        self.replicas.push(number);
    }

    /// Makes a replica the owner, and the owner a replica.
    pub(super) fn hand_over(&mut self, to: NodeNumber, epoch: u64) {
        let Some(index) = self.replicas.iter().position(|replica| *replica == to) else { return };
        match self.owner.replace(to) {
            Some(from) => self.replicas[index] = from,
            None => drop(self.replicas.remove(index)),
        }
        self.owned_since = epoch;
    }
}
