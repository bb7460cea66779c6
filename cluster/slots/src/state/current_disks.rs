//! The disks that have a slot's latest data. A former owner's disk may still have the slot, too, so a
//! lost slot can find data although its last owner's disk is gone.
//!
//! **Invariant.** *A lost slot that is restored from an outdated disk counts as a loss.*
//!
//! 1. If a slot accepts no writes after a member has left it, that member's disk is *current*: no later
//!    write is missing there.
//! 2. The disk stays current until the slot accepts writes again.
//! 3. The highest position wins, so the slot loses nothing if any current disk reports data.

use super::claim::Claim;
use super::{ClusterState, Slot, SlotSet};
use crate::release::levels;
use crate::slots::NodeNumber;

/// The slots for which each member's disk is current. `None` if the cluster's level does not store them.
#[derive(Default)]
pub(super) struct CurrentDisks(Option<Vec<(NodeNumber, SlotSet)>>);

impl CurrentDisks {
    pub(super) fn may_include(&self, member: NodeNumber, slot: u16) -> bool {
        self.0
            .as_ref()
            .is_none_or(|disks| disks.iter().any(|(number, slots)| *number == member && slots.contains(slot)))
    }
}

impl ClusterState {
    pub(super) fn current_disks(&self) -> CurrentDisks {
        CurrentDisks((self.level() >= levels::APPEND_ONLY_LOG).then(|| self.stored_disks()))
    }

    /// Call it after the member has lost the slots that it `held`.
    pub(super) fn note_current_disk(&mut self, number: NodeNumber, mut held: SlotSet) {
        if self.level() >= levels::APPEND_ONLY_LOG && self.member(number).is_some_and(|member| self.is_awaited(member))
        {
            held.extend(self.record(number).current_disk.iter().flat_map(SlotSet::iter));
            self.store_disk(number, &held);
        }
    }

    /// Removes the slots that accept writes again.
    pub(super) fn prune_current_disks(&mut self) {
        for (number, slots) in self.stored_disks() {
            self.store_disk(number, &slots);
        }
    }

    fn stored_disks(&self) -> Vec<(NodeNumber, SlotSet)> {
        let records = self.records.by_number.iter();
        records.filter_map(|(number, record)| Some((*number, record.current_disk.clone()?))).collect()
    }

    /// Stores those of the slots that accept no writes.
    fn store_disk(&mut self, number: NodeNumber, slots: &SlotSet) {
        let min_acks = self.logged_acks();
        let refuses_writes = |slot: &Slot| slot.owner.is_none() || slot.holders().count() < min_acks;
        let slots: SlotSet = slots.iter().filter(|slot| refuses_writes(self.slot(*slot))).collect();
        self.store_slots(Claim::CurrentDisk(number), &slots);
    }
}
