//! The data that members may still have in memory after they were declared down. A member that does
//! not answer may only be paused, so lost slots wait for it.
//!
//! **Invariant.** *A slot is not served empty while a member may have a complete copy of it.*
//!
//! 1. When a member is declared down, its complete slots become a [`KeptCopy`]. The node keeps their
//!    data for as long as the state lists the copy.
//! 2. A lost slot gets no owner until its [claimants](Claims::claimants) have reported their positions.
//! 3. A slot leaves the copy when the member has returned, and the slot has an owner.
//! 4. The whole copy ends when its process is known to have ended, or when it is given up: after a
//!    time limit, or by an operator.
//!
//! Only clusters at the level 0.11 store copies.

use super::claim::Claim;
use super::current_disks::CurrentDisks;
use super::logs::AwaitedLogs;
use super::{ClusterState, Member, Slot, SlotSet, Subject};
use crate::release::levels;
use crate::slots::NodeNumber;

/// The slots of which a member had all data when it was declared down.
#[derive(Clone, Debug)]
pub struct KeptCopy {
    pub member: NodeNumber,
    /// The epoch at which the member was declared down.
    pub epoch: u64,
    pub has_returned: bool,
    pub slots: SlotSet,
}

/// The data besides its replicas that a slot without an owner may have to wait for.
#[derive(Default)]
pub(super) struct Claims {
    pub(super) kept: Vec<KeptCopy>,
    /// The members whose snapshots lost slots wait for, running or not.
    awaited: Vec<NodeNumber>,
    logs: AwaitedLogs,
    pub(super) disks: CurrentDisks,
}

/// Counts the slots that were served again empty, or from a copy that may lack writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    pub total: u64,
    /// The slots of the last loss, and its epoch.
    pub last: u64,
    pub epoch: u64,
}

impl ClusterState {
    /// All copies. A member has several if it was declared down again before it could report.
    pub fn kept_copies(&self) -> impl Iterator<Item = KeptCopy> {
        self.copies_of(|_| true)
    }

    /// The slots whose data the member must keep, although it has no role in them.
    pub fn kept_by(&self, number: NodeNumber) -> SlotSet {
        self.record(number).kept_copies.values().flat_map(SlotSet::iter).collect()
    }

    /// The slots that wait for this member's memory or snapshot.
    pub fn slots_waiting_for(&self, number: NodeNumber) -> SlotSet {
        let mut orphaned = self.orphaned().peekable();
        if orphaned.peek().is_none() {
            return SlotSet::new();
        }
        let mut claims = self.claims();
        claims.awaited.retain(|awaited| *awaited == number);
        claims.logs.members.retain(|logging| *logging == number);
        orphaned.filter(|slot| claims.claimants(*slot, self.slot(*slot)).contains(&number)).collect()
    }

    pub(super) fn claims(&self) -> Claims {
        let awaited = self.awaited_members().map(|member| member.number).collect();
        Claims { kept: self.kept_copies().collect(), awaited, logs: self.awaited_logs(), disks: self.current_disks() }
    }

    pub fn losses(&self) -> Losses {
        let mut numbers = self.facts.get(Subject::Losses).unwrap_or_default().split(' ').flat_map(str::parse);
        let [total, last, epoch] = std::array::from_fn(|_| numbers.next().unwrap_or_default());
        Losses { total, last, epoch }
    }

    /// The restart of a single node is no loss, because its operator expects it to start empty.
    pub(super) fn count_loss(&mut self, slots: u64) {
        if slots > 0 && self.members.len() > 1 && self.level() >= levels::LAST_COPY_WAIT {
            let text = format!("{} {slots} {}", self.losses().total + slots, self.epoch);
            self.store(Subject::Losses.fact(text));
        }
    }

    /// Call it before the member loses its slots.
    pub(super) fn keep_copy(&mut self, member: NodeNumber) {
        if self.level() >= levels::LAST_COPY_WAIT {
            let held = self.slots().filter(|(_, slot)| slot.holders().any(|holder| holder == member));
            let slots = held.map(|(slot, _)| slot).collect();
            self.store_copy(&KeptCopy { member, has_returned: false, epoch: self.epoch, slots });
        }
    }

    /// Returns true if the member had a copy.
    pub(super) fn forget_copies(&mut self, number: NodeNumber) -> bool {
        self.delete_claims(number, |claim| matches!(claim, Claim::KeptCopy(..)))
    }

    /// Removes the slots that have owners from the copies of members that have returned.
    pub(super) fn prune_copies(&mut self) {
        for copy in self.copies_of(Member::may_store_slots).collect::<Vec<_>>() {
            let slots = copy.slots.iter().filter(|slot| self.slot(*slot).owner.is_none()).collect();
            self.store_copy(&KeptCopy { slots, ..copy });
        }
    }

    fn copies_of(&self, is_wanted: impl Fn(&Member) -> bool) -> impl Iterator<Item = KeptCopy> {
        self.members().filter(move |member| is_wanted(member)).flat_map(move |member| {
            self.record(member.number).kept_copies.iter().map(move |(epoch, slots)| KeptCopy {
                member: member.number,
                epoch: *epoch,
                has_returned: member.may_store_slots(),
                slots: slots.clone(),
            })
        })
    }

    fn store_copy(&mut self, KeptCopy { member, epoch, slots, .. }: &KeptCopy) {
        self.store_slots(Claim::KeptCopy(*member, *epoch), slots);
    }
}

impl KeptCopy {
    /// True if no node has served the slot since this copy was kept.
    pub fn is_current(&self, slot: &Slot) -> bool {
        slot.owner.is_none() && slot.owned_since <= self.epoch
    }
}

impl Claims {
    /// The members whose reports a slot without an owner needs, besides its replicas. Older copies
    /// and snapshots count only without a current copy, so that the slot does not wait for a dead
    /// node when its last owner is back. A slot with a replica waits for no member that is away,
    /// except for its [log](super::logs).
    pub(super) fn claimants(&self, number: u16, slot: &Slot) -> Vec<NodeNumber> {
        let copies = || self.kept.iter().filter(|copy| copy.slots.contains(number));
        let current = copies().filter(|copy| copy.is_current(slot) && (copy.has_returned || slot.is_lost()));
        let mut claimants: Vec<_> = current.map(|copy| copy.member).collect();
        if claimants.is_empty() && slot.is_lost() {
            claimants.extend(copies().map(|copy| copy.member).filter(|member| !self.awaited.contains(member)));
            claimants.extend(&self.awaited);
        }
        claimants.dedup();
        let logs: Vec<_> = self.logs.of(slot).filter(|member| !claimants.contains(member)).collect();
        claimants.extend(logs);
        claimants
    }
}
