//! Applies a change to the cluster state.

use std::collections::HashMap;
use std::sync::Arc;

use super::claim::Claim;
use super::{
    Applied, ClusterState, Description, Fact, FixedPoint, GroupsText, Incarnation, Member, MemberStatus, Placement,
    Position, Refusal, Setting, Slot, SlotSet, StateChange,
};
use crate::assignment::{AssignableNode, assign, assign_together};
use crate::release::levels;
use crate::slot::SLOT_COUNT;
use crate::slots::{Holders, MAX_COPIES, NodeNumber, SlotTable};

/// The number of members above which a join is refused. All releases must have the same number,
/// because each node decides on the join itself.
pub const MAX_MEMBERS: usize = 1_000;

/// The largest cluster that is supported. The Raft leader calls every member from one thread, and
/// that thread limits the size (docs/internals/scaling.md).
pub const SUPPORTED_MEMBERS: usize = 100;

/// The largest weight, in thousandths: a node with a hundred times the usual capacity. Such a node
/// has 15,000 points on the consistent-hash ring, and a usual one 150.
pub const MAX_WEIGHT: u32 = 100_000;

/// True if the change had an effect.
type Effect = Result<bool, Refusal>;

impl ClusterState {
    /// Applies a change, or refuses it if the state does not allow it. A refused change leaves the
    /// state as it was.
    pub fn apply(&mut self, change: StateChange) -> Applied {
        let joining = match &change {
            StateChange::Join { description, .. } => Some(description.id.clone()),
            _ => None,
        };
        // The change is applied at the next epoch, which is kept only if there was an effect.
        self.epoch += 1;
        let placement = self.placement();
        let effect = self.change(change);
        if self.placement() != placement {
            self.rebalance();
        }
        if effect == Ok(true) {
            self.delete_records_of_non_members();
        } else {
            self.epoch -= 1;
        }
        let epoch = self.epoch;
        match (effect, joining.and_then(|id| self.member_by_id(&id))) {
            (Err(refusal), _) => Applied::Refused(refusal),
            (Ok(_), Some(member)) => Applied::Joined { number: member.number, epoch },
            (Ok(true), None) => Applied::Done { epoch },
            (Ok(false), None) => Applied::Unchanged,
        }
    }

    fn change(&mut self, change: StateChange) -> Effect {
        match change {
            StateChange::Join { description, incarnation } => self.join(description, incarnation),
            StateChange::Down { number, incarnation } => self.down(number, incarnation),
            StateChange::Lose { number } => self.lose(number),
            StateChange::Leave { number, incarnation } => self.leave(number, incarnation),
            StateChange::Drain { number } => self.drain(number),
            StateChange::Undrain { number } => self.undrain(number),
            StateChange::Remove { number } => self.remove(number),
            StateChange::Synced { number, incarnation, slots, epoch } => {
                self.synced(number, incarnation, &slots, epoch)
            }
            StateChange::HandOver { from, to, slots, epoch } => self.hand_over(from, to, &slots, epoch),
            StateChange::Report { number, incarnation, positions, epoch } => {
                self.report(number, incarnation, &positions, epoch)
            }
            StateChange::Rebalance => Ok(self.rebalance()),
            StateChange::SetGroups { text, over } => self.set_groups(text, over),
            StateChange::Record { invalidated, facts } => self.record_facts(invalidated, facts),
            StateChange::SetFeedLeader { number } => self.set_feed_leader(number),
            StateChange::GiveUp { number, incarnation } => self.give_up(number, incarnation),
            StateChange::Describe { number, incarnation, settings, groups } => {
                self.expect_incarnation(number, incarnation)?;
                let is_about_logs = settings
                    .iter()
                    .any(|(name, _)| matches!(Setting::named(name), Some(Setting::AppendOnly | Setting::MinAcks)));
                let has_effect = self.describe(number, settings, groups)?;
                if has_effect && is_about_logs && self.level() >= levels::APPEND_ONLY_LOG {
                    self.settle();
                }
                Ok(has_effect)
            }
        }
    }

    fn join(&mut self, description: Description, incarnation: Incarnation) -> Effect {
        if description.weight > MAX_WEIGHT {
            return Err(Refusal::Other(format!("a node's weight is at most {}", MAX_WEIGHT / 1000)));
        }
        self.check_release(&description)?;
        match self.member_by_id(&description.id).map(|member| member.number) {
            Some(number) => self.join_again(number, description, incarnation),
            None => self.join_newly(description, incarnation),
        }
    }

    fn join_newly(&mut self, description: Description, incarnation: Incarnation) -> Effect {
        let next = self.last_number.checked_add(1).filter(|_| self.members.len() < MAX_MEMBERS);
        let Some(next) = next else {
            return Err(Refusal::Other(format!("the cluster has {} members already", self.members.len())));
        };
        let (number, status, since_epoch) = (NodeNumber(next), MemberStatus::Up, self.epoch);
        self.last_number = next;
        // Below the level 0.16, the id of a removed member can still have a mark.
        let mark = Claim::SnapshotMark(description.id.as_str()).to_string();
        Arc::make_mut(&mut self.members)
            .insert(number, Member { number, incarnation, description, status, since_epoch });
        self.read_facts(&[mark]);
        self.assign_and_settle();
        Ok(true)
    }

    fn join_again(&mut self, number: NodeNumber, description: Description, incarnation: Incarnation) -> Effect {
        let member = self.expect(number)?;
        let status = match member.status {
            // The same process repeats its request.
            MemberStatus::Leaving if member.incarnation == incarnation => MemberStatus::Leaving,
            MemberStatus::Up | MemberStatus::Leaving | MemberStatus::Down | MemberStatus::Lost => MemberStatus::Up,
            MemberStatus::Draining | MemberStatus::Drained if member.incarnation == incarnation => member.status,
            MemberStatus::Draining | MemberStatus::Drained => MemberStatus::Draining,
        };
        let is_same = member.incarnation == incarnation && member.description == description;
        if is_same && member.status == status {
            return Ok(false);
        }
        if member.incarnation != incarnation {
            if member.incarnation.next() != incarnation {
                self.forget_copies(number);
            }
            self.take_all_from(number);
        }
        if let Some(member) = Arc::make_mut(&mut self.members).get_mut(&number) {
            member.incarnation = incarnation;
            member.description = description;
        }
        self.set_status(number, status);
        self.assign_and_settle();
        Ok(true)
    }

    fn down(&mut self, number: NodeNumber, incarnation: Incarnation) -> Effect {
        let status = match self.expect_incarnation(number, incarnation)?.status {
            MemberStatus::Up | MemberStatus::Leaving => MemberStatus::Down,
            // The member stores nothing any more, so the drain is complete. With the status
            // `Down` it would be eligible for slots again.
            MemberStatus::Draining => MemberStatus::Drained,
            MemberStatus::Down | MemberStatus::Lost | MemberStatus::Drained => return Ok(false),
        };
        self.keep_copy(number);
        self.take_all_from(number);
        self.set_status(number, status);
        self.assign_and_settle();
        Ok(true)
    }

    fn give_up(&mut self, number: NodeNumber, incarnation: Incarnation) -> Effect {
        if self.expect_incarnation(number, incarnation)?.may_store_slots() {
            return Err(Refusal::IsUp(number));
        }
        let had_copy = self.forget_copies(number);
        if had_copy {
            self.settle();
        }
        Ok(had_copy)
    }

    fn lose(&mut self, number: NodeNumber) -> Effect {
        match self.expect(number)?.status {
            MemberStatus::Down => self.set_status(number, MemberStatus::Lost),
            MemberStatus::Lost | MemberStatus::Drained => return Ok(false),
            MemberStatus::Up | MemberStatus::Leaving | MemberStatus::Draining => return Err(Refusal::IsUp(number)),
        }
        self.assign_and_settle();
        Ok(true)
    }

    fn leave(&mut self, number: NodeNumber, incarnation: Incarnation) -> Effect {
        if self.expect_incarnation(number, incarnation)?.status != MemberStatus::Up {
            return Ok(false);
        }
        self.set_status(number, MemberStatus::Leaving);
        self.assign_and_settle();
        Ok(true)
    }

    fn drain(&mut self, number: NodeNumber) -> Effect {
        let status = self.expect(number)?.status;
        match status {
            MemberStatus::Draining => return Ok(false),
            // The member may have ended during its drain, with slots in its memory or snapshot.
            MemberStatus::Drained if !self.stop_waiting_for(number) => return Ok(false),
            // A member with this status stores nothing.
            MemberStatus::Down | MemberStatus::Lost | MemberStatus::Drained => {
                self.stop_waiting_for(number);
                self.set_status(number, MemberStatus::Drained);
            }
            MemberStatus::Up | MemberStatus::Leaving => {
                if !self.has_successor(number) {
                    return Err(Refusal::LastNode(number));
                }
                self.set_status(number, MemberStatus::Draining);
            }
        }
        self.assign_and_settle();
        Ok(true)
    }

    /// Returns true if lost slots would have waited for the member.
    fn stop_waiting_for(&mut self, number: NodeNumber) -> bool {
        self.unmark_snapshot(number) | self.forget_copies(number)
    }

    fn undrain(&mut self, number: NodeNumber) -> Effect {
        if !matches!(self.expect(number)?.status, MemberStatus::Draining | MemberStatus::Drained) {
            return Ok(false);
        }
        // If the process has ended, the Raft leader will declare the member down.
        self.set_status(number, MemberStatus::Up);
        self.assign_and_settle();
        Ok(true)
    }

    fn remove(&mut self, number: NodeNumber) -> Effect {
        match self.expect(number)?.status {
            MemberStatus::Down | MemberStatus::Lost | MemberStatus::Drained => {}
            MemberStatus::Up | MemberStatus::Leaving | MemberStatus::Draining => {
                return Err(Refusal::HoldsSlots(number));
            }
        }
        // Members below the level 0.16 keep these two claims. From that level on, the end of `apply`
        // deletes them.
        self.delete_claims(number, |claim| !matches!(claim, Claim::CurrentDisk(_) | Claim::JournalReport(_)));
        Arc::make_mut(&mut self.members).remove(&number);
        self.feed_leader = self.feed_leader.filter(|leader| *leader != number);
        self.assign_and_settle();
        Ok(true)
    }

    fn synced(&mut self, number: NodeNumber, incarnation: Incarnation, slots: &SlotSet, epoch: u64) -> Effect {
        self.expect_incarnation(number, incarnation)?;
        let still_applies = |slot: &Slot| {
            slot.syncing.contains(&number) && slot.owner.is_some() && slot.owned_since.max(slot.syncing_since) <= epoch
        };
        let fit: SlotSet = slots.iter().filter(|slot| still_applies(self.slot(*slot))).collect();
        if fit.is_empty() {
            let is_done = slots.iter().all(|slot| self.slot(slot).replicas.contains(&number));
            return if is_done { Ok(false) } else { Err(Refusal::Overtaken(epoch)) };
        }
        let target = Arc::clone(&self.target);
        let all = Arc::make_mut(&mut self.slots);
        fit.iter().for_each(|slot| all.get_mut(slot).complete(number, target.holders(slot)));
        self.settle_slots(&fit);
        Ok(true)
    }

    fn hand_over(&mut self, from: NodeNumber, to: NodeNumber, slots: &SlotSet, epoch: u64) -> Effect {
        self.expect(from)?;
        if self.expect(to)?.status != MemberStatus::Up {
            return Err(Refusal::IsNotUp(to));
        }
        let still_applies =
            |slot: &Slot| slot.owner == Some(from) && slot.replicas.contains(&to) && slot.owned_since <= epoch;
        let fit: SlotSet = slots.iter().filter(|slot| still_applies(self.slot(*slot))).collect();
        if fit.is_empty() {
            let is_done = slots.iter().all(|slot| self.slot(slot).owner == Some(to));
            return if is_done { Ok(false) } else { Err(Refusal::Overtaken(epoch)) };
        }
        let all = Arc::make_mut(&mut self.slots);
        fit.iter().for_each(|slot| all.get_mut(slot).hand_over(to, self.epoch));
        self.settle_slots(&fit);
        Ok(true)
    }

    fn report(
        &mut self,
        number: NodeNumber,
        incarnation: Incarnation,
        positions: &[(u16, Position)],
        epoch: u64,
    ) -> Effect {
        let is_running = self.expect_incarnation(number, incarnation)?.may_store_slots();
        let kept = if is_running { self.kept_by(number) } else { SlotSet::new() };
        let (mut has_effect, is_awaited) = (false, self.awaits(number));
        let (mut reported_slots, logs) = (SlotSet::new(), self.awaited_logs());
        for (slot, position) in positions.iter().filter(|(slot, _)| *slot < SLOT_COUNT) {
            let state = self.slots.get(*slot);
            let has_files = is_awaited && (state.is_lost() || logs.of(state).any(|member| member == number));
            let has_claim = state.replicas.contains(&number) || kept.contains(*slot) || has_files;
            if state.owner.is_some() || !has_claim || state.owned_since > epoch {
                continue;
            }
            reported_slots.insert(*slot);
            let reports = Arc::make_mut(&mut self.reports).entry(*slot).or_default();
            match reports.iter_mut().find(|(reporter, _)| *reporter == number) {
                Some((_, reported)) => {
                    has_effect |= reported != position;
                    *reported = *position;
                }
                None => {
                    has_effect = true;
                    reports.push((number, *position));
                }
            }
        }
        if has_effect {
            let has_leader = self.prefers_one_successor() && !self.leads().is_empty();
            self.settle_slots(&reported_slots);
            if has_leader {
                // Otherwise the successor would hand the slots over to the planned owner.
                self.rebalance();
            }
        }
        Ok(has_effect)
    }

    /// Computes the target from the actual placement. Returns true if it has changed.
    fn rebalance(&mut self) -> bool {
        let has_changed = self.assign(&self.held_slots());
        if has_changed {
            self.settle();
        }
        has_changed
    }

    /// Computes the target, and returns true if it has changed. With [`Placement::Spread`], each
    /// slot stays on the nodes that `present` names, if possible.
    fn assign(&mut self, present: &SlotTable) -> bool {
        let nodes = self.assignable_nodes();
        let target = match self.placement() {
            Placement::Spread => assign(present, &nodes, self.copies()),
            Placement::Together => assign_together(&self.target, &self.held_slots(), &nodes, self.copies()),
        };
        let has_changed = target != *self.target;
        if has_changed {
            self.target = Arc::new(target);
        }
        has_changed
    }

    /// The nodes that have all data of each slot.
    fn held_slots(&self) -> SlotTable {
        SlotTable::new(|slot| self.held(slot, self.slot(slot)))
    }

    /// The nodes that have all data of a slot: the owner first, then the others in the order of the
    /// target, the planned placement. From these lists, [`Self::rebalance`] computes a new target.
    /// If all slots are already placed as planned, the lists are equal to the present target, and
    /// the new target is the same again.
    fn held(&self, number: u16, slot: &Slot) -> Holders {
        let mut holders: Vec<_> = slot.holders().collect();
        let target = self.target.holders(number);
        holders.sort_by_key(|holder| {
            let rank = target.iter().position(|wanted| wanted == holder);
            (slot.owner != Some(*holder), rank.unwrap_or(usize::MAX))
        });
        holders.into_iter().take(MAX_COPIES).collect()
    }

    fn set_groups(&mut self, text: String, over: Option<u64>) -> Effect {
        if self.groups.as_ref().is_some_and(|groups| groups.text == text) {
            return Ok(false);
        }
        let version = self.groups.as_ref().map_or(0, |groups| groups.version);
        if over.is_some_and(|over| over != version) {
            return Err(Refusal::OtherGroups(version));
        }
        self.groups = Some(GroupsText { version: version + 1, text });
        Ok(true)
    }

    fn record_facts(&mut self, groups: Vec<String>, facts: Vec<Fact>) -> Effect {
        if groups.is_empty() && facts.is_empty() {
            return Ok(false);
        }
        let names: Vec<String> = facts.iter().map(|fact| fact.name.clone()).collect();
        Arc::make_mut(&mut self.facts).add(groups, facts)?;
        self.read_facts(&names);
        if names.iter().any(|name| matches!(Claim::named(name), Some(Claim::SnapshotMark(_)))) {
            self.settle();
        }
        Ok(true)
    }

    fn set_feed_leader(&mut self, number: Option<NodeNumber>) -> Effect {
        if let Some(number) = number
            && self.expect(number)?.status != MemberStatus::Up
        {
            return Err(Refusal::IsNotUp(number));
        }
        Ok(std::mem::replace(&mut self.feed_leader, number) != number)
    }

    fn expect(&self, number: NodeNumber) -> Result<&Member, Refusal> {
        self.member(number).ok_or(Refusal::NoSuchNode(number))
    }

    fn expect_incarnation(&self, number: NodeNumber, incarnation: Incarnation) -> Result<&Member, Refusal> {
        let member = self.expect(number)?;
        if member.incarnation == incarnation { Ok(member) } else { Err(Refusal::OtherIncarnation(number)) }
    }

    pub(super) fn set_status(&mut self, number: NodeNumber, status: MemberStatus) {
        if let Some(member) = Arc::make_mut(&mut self.members).get_mut(&number).filter(|member| member.status != status)
        {
            member.status = status;
            member.since_epoch = self.epoch;
        }
    }

    /// Removes the member from all slots.
    fn take_all_from(&mut self, number: NodeNumber) {
        let stored: SlotSet =
            self.slots().filter(|(_, slot)| slot.is_stored_by(number)).map(|(slot, _)| slot).collect();
        let held = stored.iter().filter(|slot| !self.slot(*slot).syncing.contains(&number)).collect();
        let (all, reports) = (Arc::make_mut(&mut self.slots), Arc::make_mut(&mut self.reports));
        for slot in stored.iter() {
            let state = all.get_mut(slot);
            if state.owner == Some(number) {
                state.owner = None;
                state.owned_since = self.epoch;
                reports.remove(&slot);
            }
            state.replicas.retain(|replica| *replica != number);
            state.syncing.retain(|syncing| *syncing != number);
        }
        reports.values_mut().for_each(|reports| reports.retain(|(reporter, _)| *reporter != number));
        reports.retain(|_, reports| !reports.is_empty());
        self.note_current_disk(number, held);
    }

    /// Computes the target for the present members, and takes the slots' next step towards it.
    fn assign_and_settle(&mut self) {
        self.lose_replaced();
        let (nodes, is_spread) = (self.assignable_nodes(), self.placement() == Placement::Spread);
        if !(is_spread && self.fixed_point.is(&self.target, &nodes)) {
            let has_changed = self.assign(&Arc::clone(&self.target));
            if is_spread && !has_changed {
                self.fixed_point = FixedPoint::new(&self.target, nodes);
            }
        }
        self.settle();
    }

    /// Marks a member as lost if it is down and a newer member has its address. The newer member is
    /// the same node, which has lost its disk and with it its old identity.
    fn lose_replaced(&mut self) {
        let address = |member: &Member| (member.description.host.clone(), member.description.peer_port);
        let newest: HashMap<_, _> = self.members().map(|member| (address(member), member.number)).collect();
        let is_replaced = |member: &&Member| {
            member.status == MemberStatus::Down
                && newest.get(&address(member)).is_some_and(|newest| *newest > member.number)
        };
        let replaced: Vec<_> = self.members().filter(is_replaced).map(|member| member.number).collect();
        for number in replaced {
            self.forget_copies(number);
            self.set_status(number, MemberStatus::Lost);
        }
    }

    pub(super) fn assignable_nodes(&self) -> Vec<AssignableNode> {
        let node = |member: &Member| AssignableNode {
            number: member.number,
            id: member.description.id.clone(),
            weight: member.description.weight,
            zone: member.description.zone.clone(),
            is_up: member.status == MemberStatus::Up,
        };
        self.members().filter(|member| member.is_assignable()).map(node).collect()
    }
}
