//! Derives this node's role for each slot from the cluster state.

use std::collections::HashSet;
use std::sync::Arc;

use forebay_cluster::MemberStatus::{Drained, Lost};
use forebay_cluster::NodeNumber;
use forebay_cluster::state::{ClusterState, Position, Slot, SlotSet};
use forebay_store::{Garbage, Keyspace};

use super::state::{Replica, SlotState, Takeover};
use crate::base::guards::Guard;
use crate::replication::owner::peer::Peer;
use crate::replication::replica::state::{Event, Missed, SlotRole};
use crate::replication::{Host, Replication};

impl Replication {
    /// Applies a cluster state. `old` is the state that was applied before. For each slot that has
    /// changed, this function updates the list of replicas that get the slot's effects. Under the
    /// same lock of the slot's shard, it calls `changed`, which sets the role by which the node
    /// serves requests. So the list and the role change together.
    ///
    /// Slots that are no longer assigned to this node are emptied, except its kept copies. Only one
    /// task calls this function.
    pub fn reconcile(
        &self,
        host: &dyn Host,
        here: NodeNumber,
        old: Option<&ClusterState>,
        new: &ClusterState,
        changed: &mut dyn FnMut(&mut Keyspace<'_>, u16, SlotRole),
    ) {
        let mut garbage = Garbage::default();
        let copies: Vec<_> = new.kept_copies().filter(|copy| copy.member == here).collect();
        let incarnation = new.member(here).map(|member| member.incarnation);
        // The node may have skipped the state in which it was down.
        let was_down =
            std::mem::replace(&mut *self.incarnation.lock(), incarnation).is_some_and(|it| Some(it) != incarnation);
        for slot in self.slots_to_apply(old.filter(|_| !was_down), new).iter() {
            let listed = new.slot(slot);
            let mut keyspace = host.store().lock(slot, host.now());
            let kept = copies.iter().filter(|copy| copy.slots.contains(slot)).max_by_key(|copy| copy.epoch);
            if was_down || kept.is_some() {
                self.set_aside(slot, here, listed, kept.is_some_and(|copy| copy.is_current(listed)));
            }
            if kept.is_none() {
                self.apply_slot(host, &mut keyspace, slot, here, new);
            }
            let role = self.slot_state(slot).lock().role();
            changed(&mut keyspace, slot, role);
            garbage = std::mem::take(keyspace.garbage());
            drop(keyspace);
            if garbage.is_heavy() {
                host.reclaim(std::mem::take(&mut garbage));
            }
        }
        drop(garbage);
        self.retire_peers(here, new);
        self.backlog.retain_lanes(|owner| new.member(owner).is_some_and(|it| !matches!(it.status, Lost | Drained)));
        self.applied.send_replace(new.epoch());
    }

    /// Declares the entries that this node has of a slot complete, although no owner has sent them.
    /// So they stay when the node becomes the slot's owner.
    pub fn vouch_for(&self, slot: u16) {
        let mut local = self.slot_state(slot).lock();
        local.note(Event::Vouched);
        local.position = Position { epoch: 0, sequence: 1 };
    }

    /// The epoch of the last cluster state that was applied.
    pub fn applied(&self) -> u64 {
        *self.applied.borrow()
    }

    /// The positions of this node's replicas of slots that have lost their owner. The node reports
    /// them to the cluster, which chooses the new owner by them. Once this node has applied the
    /// state that removed the owner, the positions stay the same until there is a new owner. A
    /// replica that was never complete has the default position.
    pub fn positions(&self, slots: impl IntoIterator<Item = u16>) -> Vec<(u16, Position)> {
        slots.into_iter().map(|slot| (slot, self.slot_state(slot).lock().position)).collect()
    }

    /// The slots that have changed, and those that are [unsettled](Self::is_unsettled).
    fn slots_to_apply(&self, old: Option<&ClusterState>, new: &ClusterState) -> SlotSet {
        let mut slots = old.map_or_else(SlotSet::all, |old| new.changed_slots(old).collect());
        let noted = std::mem::take(&mut *self.maybe_unsettled.lock());
        slots.extend(noted.iter().filter(|slot| self.is_unsettled(*slot, new.epoch())));
        // A later state may have to settle them.
        let left: SlotSet = noted.iter().filter(|slot| self.is_unsettled(*slot, u64::MAX)).collect();
        self.maybe_unsettled.lock().extend(left.iter());
        slots
    }

    /// True if a replica has refused the slot, and was added before `epoch`. The replica then gets
    /// `Follow` again, because most refusals are due to an outdated cluster state. Also true if
    /// the slot was restored, which may have begun after the state that gave it an owner.
    fn is_unsettled(&self, slot: u16, epoch: u64) -> bool {
        let local = self.slot_state(slot).lock();
        local.state().is_restored() || local.refused_since().is_some_and(|assigned_at| assigned_at < epoch)
    }

    /// Ends the node's role in a slot after it was declared down. The data stays as if it were restored.
    fn set_aside(&self, slot: u16, here: NodeNumber, listed: &Slot, is_current: bool) {
        let mut local = self.slot_state(slot).lock();
        self.end_read_leases(&mut local, slot, here, listed);
        local.note(Event::DeclaredDown { missed: if is_current { Missed::Invalidations } else { Missed::Writes } });
        if local.state().is_restored() {
            local.replicas.clear();
            self.maybe_unsettled.lock().insert(slot);
        }
    }

    fn apply_slot(
        &self,
        host: &dyn Host,
        keyspace: &mut Keyspace<'_>,
        slot: u16,
        here: NodeNumber,
        state: &ClusterState,
    ) {
        let (listed, since) = (state.slot(slot), state.slot(slot).owned_since);
        let mut local = self.slot_state(slot).lock();
        let before = local.role();
        self.end_read_leases(&mut local, slot, here, listed);
        let is_in_sync = listed.replicas.contains(&here);
        let holds = is_in_sync || listed.syncing.contains(&here);
        // A syncing node may take over a lost slot, even without having seen the state with the loss.
        let follows_loss = || listed.owner == Some(here) && listed.replicas.is_empty() && state.losses().epoch >= since;
        if holds && listed.is_lost() || follows_loss() {
            local.note(Event::Lost);
        }
        if listed.owner == Some(here) {
            let is_takeover = before != SlotRole::Owner { since };
            if is_takeover {
                local.take_over(host, keyspace, slot, since);
            }
            let position = local.position;
            self.update_replicas(&mut local, slot, here, listed, state.epoch(), is_takeover);
            if local.position != position && local.state().is_logged() {
                // No effect leads to the new position, so data from the disk could not catch up with it.
                self.log_position(keyspace, &mut local, slot);
            }
            // A new replica may have entries that this node has never had.
            keyspace.mark_for_flush(slot);
        } else {
            let event = if holds {
                Event::Assigned { owner: listed.owner, since, is_in_sync }
            } else {
                Event::Unassigned { has_owner: listed.owner.is_some() }
            };
            let _never_rejected = local.apply(keyspace, slot, event);
            local.replicas.clear();
            (local.is_in_sync, local.takeover) = (is_in_sync, None);
        }
        self.log_role(keyspace, &mut local, slot, before);
    }

    /// Ends the slot's read leases if its owner changes, and this node's own if it is no longer in
    /// sync.
    fn end_read_leases(&self, local: &mut SlotState, slot: u16, here: NodeNumber, listed: &Slot) {
        let stays_owner = listed.owner == Some(here) && local.role() == SlotRole::Owner { since: listed.owned_since };
        if !stays_owner {
            // The stream may live on, and renew the lease for other slots.
            if self.guards.has(Guard::Handovers) {
                self.suspend_in(local, slot);
            }
            local.readers = None;
        }
        let role = SlotRole::Replica { owner: listed.owner, since: listed.owned_since };
        if local.role() != role || !listed.replicas.contains(&here) {
            self.readable.forget(slot);
        }
    }

    fn update_replicas(
        &self,
        local: &mut SlotState,
        slot: u16,
        here: NodeNumber,
        listed: &Slot,
        epoch: u64,
        is_takeover: bool,
    ) {
        let others = |numbers: &[NodeNumber], in_sync| {
            numbers.iter().filter(|number| **number != here).map(move |number| (*number, in_sync)).collect::<Vec<_>>()
        };
        let assigned = [others(&listed.replicas, true), others(&listed.syncing, false)].concat();
        local.replicas.retain(|replica| assigned.iter().any(|(number, _)| *number == replica.peer.number));
        for (number, in_sync) in assigned {
            let is_refused = local.refused_since().is_some_and(|assigned_at| assigned_at < epoch);
            // True if a syncing replica may have to begin anew. The replica's node may have been
            // down for a moment, and may have lost its data. The cluster then added it to the
            // slot's list `syncing` once more. But this owner may have missed the cluster state in
            // which the node was down.
            let is_replaced = |replica: &Replica| !in_sync && replica.was_added_before(listed.syncing_since);
            let needs_follow = |replica: &Replica| is_refused && replica.has_refused() || is_replaced(replica);
            match local.replica(number) {
                Some(replica) if !needs_follow(replica) => {
                    replica.set_in_sync(in_sync);
                    continue;
                }
                // `detach` discards `is_proposed`, because an earlier proposal of this replica as
                // complete no longer holds.
                Some(replica) if is_replaced(replica) => local.detach(number),
                Some(_) | None => {}
            }
            if local.replicas.is_empty() && !is_takeover && local.inherited().is_none() {
                // The slot had no replicas. The new sequence number differs from the position of any
                // earlier replica, so such a replica gets a full sync. But while the slot is unchanged
                // since the takeover, the former owner's replicas can continue.
                local.position.sequence += 1;
            }
            local.attach(slot, &self.peer_or_new(number), in_sync, epoch);
        }
    }

    fn peer_or_new(&self, number: NodeNumber) -> Arc<Peer> {
        if let Some(peer) = self.peer(number) {
            return peer;
        }
        let peer = Arc::new(Peer::new(number));
        self.peers.write().insert(number, Arc::clone(&peer));
        self.peers_changed.send_modify(|changes| *changes += 1);
        peer
    }

    /// Ends the streams to peers that no longer have replicas of this node's slots.
    fn retire_peers(&self, here: NodeNumber, state: &ClusterState) {
        let assigned: HashSet<_> = state.to_sync(here).into_iter().map(|(number, _)| number).collect();
        let mut peers = self.peers.write();
        let before = peers.len();
        peers.retain(|number, peer| {
            let stays = assigned.contains(number);
            if !stays {
                peer.retire();
            }
            stays
        });
        if peers.len() != before {
            self.peers_changed.send_modify(|changes| *changes += 1);
        }
    }
}

impl SlotState {
    /// Makes this node the owner of the slot. It continues the former owner's sequence numbers, so that
    /// replicas at the same position need no full sync. If its data is not exact, every replica needs one,
    /// because this node would never tell them to remove the entries that it lacks.
    fn take_over(&mut self, host: &dyn Host, keyspace: &mut Keyspace<'_>, slot: u16, since: u64) {
        let (state, from) = (*self.state(), self.position);
        if let Some(missed) = state.missed() {
            host.drop_rows(keyspace, slot, missed);
        }
        let _never_rejected = self.apply(keyspace, slot, Event::Promoted { since });
        self.takeover = state.has_position().then_some(Takeover { from, is_exact: state.is_exact() });
        self.position = Position { epoch: since, sequence: from.sequence };
        self.replicas.clear();
    }
}
