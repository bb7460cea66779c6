//! A node's replication state of one slot: the [`ReplicaState`] and the position of its data, and the
//! replicas to which an owner sends changes. [`crate::replication`] explains effects, streams and
//! full syncs.

use std::cell::Cell;
use std::sync::Arc;

use forebay_cluster::NodeNumber;
use forebay_cluster::state::Position;
use forebay_store::{Keyspace, SlotCursor};
use smallvec::SmallVec;

use crate::replication::catch_up::backlog::Address;
use crate::replication::effect::{Lag, Record};
use crate::replication::owner::outbox::{Delivery, Shared};
use crate::replication::owner::peer::Peer;
use crate::replication::read_leases::SlotReaders;
use crate::replication::replica::resync::Resync;
use crate::replication::replica::state::{ApplyError, Entries, Event, Outcome, ReplicaState, SlotRole, next};

/// The replication state of one slot. It has its own lock. Code that also uses the slot's entries
/// locks the shard first.
#[derive(Default)]
pub(in crate::replication) struct SlotState {
    /// Only [`Self::apply`] and [`Self::note`] change it.
    state: ReplicaState,
    /// This node's data of the slot is at this position or newer. The position has its default
    /// value if the data was never complete.
    pub(in crate::replication) position: Position,
    /// The owner's position during a full sync. It advances with each effect, and becomes `position` at the end.
    pub(in crate::replication) sync_position: Position,
    /// The keys that have arrived, in the state [`ReplicaState::Resyncing`].
    pub(in crate::replication) resync: Option<Box<Resync>>,
    /// The data with which this node has become the owner. `None` if it had none.
    pub(in crate::replication) takeover: Option<Takeover>,
    /// The slot's latest effect in the backlog.
    pub(in crate::replication) last_effect: Address,
    /// The replicas on other nodes, if this node owns the slot.
    pub(in crate::replication) replicas: Vec<Replica>,
    /// The replicas that answer the slot's reads, if this node owns it.
    pub(in crate::replication) readers: Option<Box<SlotReaders>>,
    /// The cluster can promote this node's replica.
    pub(in crate::replication) is_in_sync: bool,
}

/// A new owner's data of a slot.
#[derive(Clone, Copy)]
pub(in crate::replication) struct Takeover {
    /// The position under the former owner.
    pub(in crate::replication) from: Position,
    /// False if the data may differ from that of other replicas at this position.
    pub(in crate::replication) is_exact: bool,
}

/// A replica on another node, as the slot's owner sees it.
pub(in crate::replication) struct Replica {
    pub(in crate::replication) peer: Arc<Peer>,
    /// The cluster counts it among the in-sync replicas, so it can be promoted.
    pub(in crate::replication) in_sync: bool,
    /// This node has proposed that the cluster counts the replica as in sync. The cluster may have
    /// accepted this before this node learns of it.
    pub(in crate::replication) is_proposed: bool,
    /// The epoch of the cluster state for which [`SlotState::attach`] last added the replica.
    pub(in crate::replication) assigned_at: u64,
    /// The generation of the peer's outbox to which this replica's records belong. A new generation
    /// begins when the outbox drops its records.
    generation: u64,
    /// The number of the last `Follow`, `Begin` or `Continue` record that it was sent.
    pub(in crate::replication) offered: u64,
    /// The number of the last record of the slot that it was sent.
    pub(in crate::replication) last_sent: Cell<u64>,
    /// The owner has sent the replica the removal of an entry that the owner keeps
    /// ([`Replication::record_fill`](crate::replication::Replication::record_fill)). So their digests differ,
    /// and the owner sends this replica no digests until its next full sync.
    skips_digests: bool,
    pub(in crate::replication) stage: Stage,
}

/// The progress of a replica's synchronization.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replication) enum Stage {
    /// The replica is complete as soon as it has processed record `from`. If it has diverged, it
    /// requests a full sync before it acknowledges this record.
    Following { from: u64 },
    /// The replica has requested a full or partial sync. It gets no effects until the sync begins.
    SyncRequested,
    /// The replica is being sent the slot's entries, and effects in between.
    Syncing { cursor: SlotCursor },
    /// The replica does not accept the slot from this node.
    Refused,
}

impl Replica {
    /// True if the slot's effects are sent to this replica.
    pub(in crate::replication) fn is_sent_effects(&self) -> bool {
        matches!(self.stage, Stage::Following { .. } | Stage::Syncing { .. })
    }

    /// True if this replica can be promoted, as far as this node knows. Writes that must survive a
    /// failover wait for it.
    pub(in crate::replication) fn can_be_promoted(&self) -> bool {
        self.in_sync || self.is_proposed
    }

    /// Notes whether the cluster counts the replica as in sync.
    pub(super) fn set_in_sync(&mut self, in_sync: bool) {
        self.in_sync = in_sync;
        self.is_proposed &= !in_sync;
    }

    /// The generation of the peer's outbox to which this replica's records belong.
    pub(in crate::replication) fn generation(&self) -> u64 {
        self.generation
    }

    pub(in crate::replication) fn push(&self, record: &Shared<'_>) -> Option<u64> {
        self.push_as(record, Delivery::Urgent)
    }

    fn push_as(&self, record: &Shared<'_>, delivery: Delivery) -> Option<u64> {
        self.peer.outbox.push_as(self.generation, record, delivery).inspect(|ticket| self.last_sent.set(*ticket))
    }

    /// True if the replica is complete, and has processed record `ticket`.
    pub(in crate::replication) fn has_processed(&self, ticket: u64) -> bool {
        let Stage::Following { from } = self.stage else { return false };
        self.peer.processed() >= from.max(ticket) && !self.is_outdated()
    }

    /// True if the replica is complete, and has processed all records of the slot.
    pub(in crate::replication) fn has_all(&self) -> bool {
        self.has_processed(self.last_sent.get())
    }

    /// The record after which [`Self::has_processed`] is true for `ticket`. `None` if the replica
    /// needs a new `Follow` or a full sync first.
    pub(in crate::replication) fn complete_after(&self, ticket: u64) -> Option<u64> {
        let Stage::Following { from } = self.stage else { return None };
        (!self.is_outdated()).then(|| from.max(ticket))
    }

    /// True if the replica is complete, or will be when it has processed the records under way.
    pub(in crate::replication) fn is_following(&self) -> bool {
        self.complete_after(0).is_some()
    }

    /// True if the peer's outbox was restarted. It may have dropped records for this replica.
    pub(super) fn is_outdated(&self) -> bool {
        self.generation != self.peer.outbox.generation()
    }

    /// True if the replica was last added before `epoch`.
    pub(super) fn was_added_before(&self, epoch: u64) -> bool {
        self.assigned_at < epoch
    }

    pub(super) fn has_refused(&self) -> bool {
        self.stage == Stage::Refused
    }

    /// Notes that the replica has refused a record of the slot. The replica accepts no further
    /// records of the slot until the next `Follow`. If a newer `Follow` or `Begin` is already under
    /// way, the refusal is outdated and is ignored.
    pub(in crate::replication) fn refuse(&mut self, record: u64) {
        if record >= self.offered {
            self.stage = Stage::Refused;
        }
    }

    /// Requests a full sync of the slot for this replica.
    pub(in crate::replication) fn request_sync(&mut self, slot: u16) {
        if !matches!(self.stage, Stage::SyncRequested) {
            self.stage = Stage::SyncRequested;
            self.peer.request_sync(slot);
        }
    }

    /// Requests a partial sync of the slot, unless this answer to `record` is outdated.
    pub(in crate::replication) fn request_catch_up(&mut self, slot: u16, record: u64, lag: Lag) {
        if record >= self.offered && matches!(self.stage, Stage::Following { .. }) {
            self.stage = Stage::SyncRequested;
            self.peer.request_catch_up(slot, lag);
        }
    }
}

impl SlotState {
    #[inline]
    pub(in crate::replication) fn state(&self) -> &ReplicaState {
        &self.state
    }

    #[inline]
    pub(in crate::replication) fn role(&self) -> SlotRole {
        self.state.role()
    }

    #[inline]
    pub(in crate::replication) fn is_owner(&self) -> bool {
        matches!(self.state, ReplicaState::Owner { .. })
    }

    /// Moves to the state after `event`, and empties the slot if the transition says so.
    pub(in crate::replication) fn apply(&mut self, keyspace: &mut Keyspace<'_>, slot: u16, event: Event) -> Outcome {
        let outcome = self.transition(event);
        if outcome == Ok(Entries::Discard) {
            (self.position, self.last_effect) = Default::default();
            keyspace.forget_slot(slot);
        }
        outcome
    }

    /// As [`Self::apply`], for an event that never empties the slot. Returns the rejection of a record.
    pub(in crate::replication) fn note(&mut self, event: Event) -> Option<ApplyError> {
        let outcome = self.transition(event);
        debug_assert_ne!(outcome, Ok(Entries::Discard), "{event:?}");
        outcome.err()
    }

    fn transition(&mut self, event: Event) -> Outcome {
        let (state, outcome) = next(self.state, event);
        self.state = state;
        if !matches!(state, ReplicaState::Resyncing { .. }) {
            self.resync = None;
        }
        outcome
    }

    #[cfg(test)]
    pub(in crate::replication) fn set_state(&mut self, state: ReplicaState) {
        self.state = state;
    }

    /// Identifies the present period in which this node owns the slot, by the last 16 bits of the
    /// epoch at which the period began. More bits would cost memory, because
    /// [`Recorded`](crate::replication::Recorded) stores many tenures. Two periods are confused only if they
    /// began a multiple of 65,536 epochs apart.
    pub(in crate::replication) fn tenure(&self) -> Option<u16> {
        match self.state {
            ReplicaState::Owner { since, .. } => Some(since as u16),
            _ => None,
        }
    }

    pub(in crate::replication) fn replica(&mut self, number: NodeNumber) -> Option<&mut Replica> {
        self.replicas.iter_mut().find(|replica| replica.peer.number == number)
    }

    /// The epoch at which the former owner took the slot over, if replicas with all its changes have this
    /// owner's data.
    pub(in crate::replication) fn inherited(&self) -> Option<u64> {
        let is_unchanged = |it: &Takeover| it.is_exact && it.from.sequence == self.position.sequence;
        self.takeover.filter(is_unchanged).map(|it| it.from.epoch)
    }

    /// Advances the owner's position by one effect, and returns the effect's sequence number.
    pub(in crate::replication) fn next_sequence(&mut self) -> u64 {
        self.position.sequence += 1;
        self.position.sequence
    }

    /// True if the replica at `reader` may show the slot's present state when it has read the
    /// records under way. That state must survive the owner: `needed` replicas in sync must have
    /// it.
    pub(in crate::replication) fn is_readable_at(&self, reader: NodeNumber, needed: usize) -> bool {
        let in_sync = || self.replicas.iter().filter(|replica| replica.in_sync);
        let is_reader = |replica: &Replica| replica.peer.number == reader;
        let has_all = |replica: &&Replica| is_reader(replica) || replica.has_all();
        in_sync().any(|replica| is_reader(replica) && replica.is_following())
            && (needed <= 1 || in_sync().filter(has_all).count() >= needed)
    }

    /// True if any replica is far behind.
    pub(in crate::replication) fn is_pressed(&self) -> bool {
        self.replicas.iter().any(|replica| replica.is_sent_effects() && replica.peer.outbox.is_pressed())
    }

    /// Sends an effect to all replicas that get effects at present. Calls `sent` for every replica:
    /// with the record's number, or with `None` if the replica does not get the record. `usual` is the
    /// delivery for all but the prompt replica.
    #[inline]
    pub(in crate::replication) fn send(&self, record: Shared<'_>, usual: Delivery, mut sent: impl FnMut(Option<u64>)) {
        let prompt = self.prompt_replica();
        for replica in &self.replicas {
            let delivery = usual.for_replica(prompt == Some(replica.peer.number));
            sent(if replica.is_sent_effects() { replica.push_as(&record, delivery) } else { None });
        }
    }

    /// The replica that gets a lone change at once.
    #[inline]
    pub(in crate::replication) fn prompt_replica(&self) -> Option<NodeNumber> {
        let candidates = self.replicas.iter().filter(|replica| replica.in_sync && replica.is_sent_effects());
        candidates.map(|replica| replica.peer.rank()).min().map(|(_, number)| number)
    }

    /// Sends a digest to each replica that should have the owner's data when it has processed the
    /// records under way.
    pub(in crate::replication) fn send_digest(&mut self, record: &mut Vec<u8>) {
        let record = Shared::new(record, 1);
        let is_alike = |replica: &&Replica| matches!(replica.stage, Stage::Following { .. }) && !replica.skips_digests;
        for replica in self.replicas.iter().filter(is_alike) {
            replica.push(&record);
        }
    }

    /// Sends no digests to the present replicas until their next full syncs. Call this before the
    /// replicas are sent the removal of an entry that the owner keeps. They learn that they lack
    /// entries.
    pub(in crate::replication) fn skip_digests(&mut self, slot: u16) {
        let untold = |replica: &&Replica| replica.is_sent_effects() && !replica.skips_digests;
        for replica in self.replicas.iter().filter(untold) {
            let mut record = Record::ReplicaIncomplete { slot }.encode();
            replica.push(&Shared::new(&mut record, 1));
        }
        self.replicas.iter_mut().for_each(|replica| replica.skips_digests = true);
    }

    /// Adds a replica, or sends `Follow` again to a known one. From then on, the replica gets the
    /// slot's effects. It requests a sync if its data is not at the owner's position.
    pub(super) fn attach(&mut self, slot: u16, peer: &Arc<Peer>, in_sync: bool, assigned_at: u64) {
        let (skips_digests, is_proposed) =
            self.replica(peer.number).map_or((false, false), |replica| (replica.skips_digests, replica.is_proposed));
        self.detach(peer.number);
        let (peer, generation) = (Arc::clone(peer), peer.outbox.generation());
        let number = peer.number;
        let stage = Stage::SyncRequested;
        // There are thousands of these lists, so none gets spare room.
        self.replicas.reserve_exact(1);
        self.replicas.push(Replica {
            peer,
            in_sync,
            is_proposed,
            assigned_at,
            generation,
            offered: 0,
            last_sent: Cell::new(0),
            skips_digests,
            stage,
        });
        self.follow(slot, number);
    }

    /// Sends a replica the owner's position, in a `Follow` record.
    fn follow(&mut self, slot: u16, number: NodeNumber) {
        let (position, inherited) = (self.position, self.inherited());
        let Some(replica) = self.replica(number) else { return };
        let former_epoch = inherited.unwrap_or(position.epoch);
        let mut record = Record::Follow { slot, assigned_at: replica.assigned_at, former_epoch, position }.encode();
        if let Some(from) = replica.push(&Shared::new(&mut record, 1)) {
            replica.offered = from;
            replica.stage = Stage::Following { from };
            replica.peer.will_be_complete(from, slot);
        }
    }

    /// Sends `Follow` again after the replica's outbox was restarted.
    pub(in crate::replication) fn reattach(&mut self, slot: u16, number: NodeNumber) {
        if let Some(replica) = self.replica(number) {
            replica.generation = replica.peer.outbox.generation();
            self.follow(slot, number);
        }
    }

    /// Sends `Follow` again to replicas that refused this slot. Most have refused because one of
    /// the two nodes did not know the latest cluster state yet.
    pub(in crate::replication) fn offer_again(&mut self, slot: u16) {
        let refused = |replica: &&Replica| replica.stage == Stage::Refused && !replica.is_outdated();
        let numbers: SmallVec<NodeNumber, 2> =
            self.replicas.iter().filter(refused).map(|replica| replica.peer.number).collect();
        numbers.into_iter().for_each(|number| self.follow(slot, number));
    }

    /// The lowest `assigned_at` of the replicas that have refused the slot.
    pub(super) fn refused_since(&self) -> Option<u64> {
        self.replicas.iter().filter(|replica| replica.stage == Stage::Refused).map(|replica| replica.assigned_at).min()
    }

    pub(in crate::replication) fn detach(&mut self, number: NodeNumber) {
        self.replicas.retain(|replica| replica.peer.number != number);
    }

    /// Begins a full sync.
    pub(in crate::replication) fn begin(&mut self, slot: u16, number: NodeNumber) {
        let position = self.position;
        let Some(replica) = self.replica(number) else { return };
        let mut record = Record::Begin { slot, assigned_at: replica.assigned_at, position }.encode();
        if let Some(offered) = replica.push(&Shared::new(&mut record, 1)) {
            replica.offered = offered;
            replica.skips_digests = false;
            replica.stage = Stage::Syncing { cursor: SlotCursor::default() };
        }
    }

    /// Ends a full sync.
    pub(in crate::replication) fn end(&mut self, slot: u16, number: NodeNumber) {
        let position = self.position;
        let Some(replica) = self.replica(number) else { return };
        let mut record = Record::End { slot, position }.encode();
        if let Some(from) = replica.push(&Shared::new(&mut record, 1)) {
            replica.stage = Stage::Following { from };
            replica.peer.will_be_complete(from, slot);
        }
    }

    /// Sends entries of a full sync.
    pub(in crate::replication) fn send_entries(&mut self, number: NodeNumber, entries: Shared<'_>) {
        if let Some(replica) = self.replica(number) {
            replica.push(&entries);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOT: u16 = 7;

    /// A replica refuses a `Follow` if it knows a newer cluster state than the owner. This refusal
    /// can arrive after the owner has sent the next `Follow`.
    #[test]
    fn an_outdated_refusal_is_ignored() {
        let (peer, mut local) = (Arc::new(Peer::new(NodeNumber(2))), SlotState::default());
        local.attach(SLOT, &peer, true, 1);
        let first = peer.outbox.pushed();
        local.attach(SLOT, &peer, true, 2);
        let second = peer.outbox.pushed();
        let mut refuse = |record| {
            let replica = local.replica(peer.number).unwrap();
            replica.refuse(record);
            replica.stage
        };
        assert_eq!(refuse(first), Stage::Following { from: second });
        assert_eq!(refuse(second), Stage::Refused);
    }
}
