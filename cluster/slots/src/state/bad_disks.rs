//! The members whose disks are full, fail or hang. Each member announces its own fault as a setting.
//!
//! A fault changes no result of [`ClusterState::apply`]. It only decides which changes the nodes propose:
//!
//! 1. An owner with a bad disk [hands its slots over](ClusterState::handovers) to replicas with good ones.
//! 2. A member that cannot write its Raft log learns of no new state, so it cannot hand over. The leader
//!    [ends its lease](ClusterState::should_step_down) instead, and the usual failover follows.
//!
//! Both wait for the level [`levels::BAD_DISKS`], because an earlier release would hand the slots back.

use super::{Announcement, ClusterState, Incarnation, Member, Slot, StateChange};
use crate::release::levels;
use crate::slots::NodeNumber;

/// The problem of a node's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskFault {
    /// For operators, such as "the append-only log hangs".
    pub reason: String,
    /// True if the node cannot write its Raft log.
    pub stops_raft: bool,
}

impl ClusterState {
    /// The fault that a member has announced last.
    pub fn disk_fault(&self, member: &Member) -> Option<DiskFault> {
        // A node that has gone back to an earlier release cannot withdraw its fault.
        self.announced(member.number).disk_fault.clone().flatten().filter(|_| member.release() >= levels::BAD_DISKS)
    }

    /// The members that have announced a fault.
    pub fn bad_disks(&self) -> Vec<NodeNumber> {
        self.members().filter(|member| self.disk_fault(member).is_some()).map(|member| member.number).collect()
    }

    /// The members that should own no slots because of their disks.
    pub(super) fn avoided_disks(&self) -> Vec<NodeNumber> {
        if self.level() >= levels::BAD_DISKS { self.bad_disks() } else { Vec::new() }
    }

    /// True if the slot has a replica that would take it over from an owner with a bad disk.
    pub fn can_leave_bad_disk(&self, slot: u16) -> bool {
        let is_good = |number| self.member(number).is_some_and(|member| self.disk_fault(member).is_none());
        self.level() >= levels::BAD_DISKS && self.slot(slot).replicas.iter().any(|it| self.is_up(*it) && is_good(*it))
    }

    /// True if the member cannot write its Raft log, and each of its slots is on a member with a good disk.
    pub fn should_step_down(&self, member: &Member) -> bool {
        if !self.disk_fault(member).is_some_and(|fault| fault.stops_raft) || self.level() < levels::BAD_DISKS {
            return false;
        }
        let bad = self.bad_disks();
        let is_safe = |slot: &Slot| slot.holders().any(|holder| self.is_up(holder) && !bad.contains(&holder));
        // The member's memory or disk may have the only copy of a lost slot.
        let needs_member =
            |slot: &Slot| slot.is_lost() || slot.holders().any(|it| it == member.number) && !is_safe(slot);
        !self.slots().any(|(_, slot)| needs_member(slot))
    }
}

impl StateChange {
    /// Announces the fault of a member's disk, or its end.
    pub fn disk_fault(number: NodeNumber, incarnation: Incarnation, fault: Option<&DiskFault>) -> StateChange {
        let announcement = Announcement { disk_fault: Some(fault.cloned()), ..Announcement::default() };
        StateChange::announce(number, incarnation, &announcement)
    }
}
