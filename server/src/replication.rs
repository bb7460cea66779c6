//! Replicas of slots on other nodes, and how they stay equal to their owner's data.
//!
//! The owner of a slot sends every change to the slot's replicas, in order, as an *effect*
//! ([`effect`]). Under the lock of the slot's shard, the owner makes the change, and gives it the
//! slot's next sequence number ([`owner::recording`]). Under the same lock, the change goes into
//! the outbox of each node with a replica ([`owner::outbox`]). So all replicas see the same changes
//! in the same order, and two of them at the same [`Position`] have the same content.
//!
//! One *stream* to each peer carries the effects of all slots that the peer replicates. It has
//! ordered frames in both directions ([`owner::stream`]). When a peer is assigned a replica, or a
//! stream begins, the owner sends the position of each slot (`Follow`). A replica at another
//! position requests a full sync: the slot's entries arrive a few at a time, in the same stream as
//! the effects of that time ([`owner::full_sync`]). If an entry changes meanwhile, the change is
//! also sent as an effect. The effect can arrive before or after the entry, and in both cases the
//! replica ends with the owner's value. A replica that was complete before keeps its entries until
//! new ones replace them ([`replica::resync`]). A replica that is only a little behind gets the
//! effects that it has missed instead ([`catch_up`]). [`replica::state`] has the states of a
//! replica, and all transitions.
//!
//! A replica ([`replica`]) applies only records of the node that it knows as the slot's owner. It
//! acknowledges the number of records that it has processed ([`replica::pacing`]). Before that, it
//! reports each slot whose records it could not apply. So if there is no such report, the replica
//! has stored every acknowledged change ([`owner::ack`]). When a slot loses its owner, each replica
//! first stops applying the former owner's records. Then it reports its position, by which the new
//! owner is chosen. So the former owner gets no acknowledgement for a record that is not part of
//! this position.
//!
//! A replica that is short of memory asks the owner to evict ([`MemoryPressure`]). Two kinds of
//! removal are not replicated. Each replica removes expired entries itself, by the owners'
//! [`clocks`]. And if the owners do not make room in time, a node evicts entries from its replicas.
//! The owners keep these entries.
//!
//! The owner regularly sends a digest of each slot, unless the slot is too large
//! ([`owner::audit`]). A replica with another digest has diverged, and gets a full sync. After an
//! eviction, a replica ignores digests until its next full sync.
//!
//! A command can change keys of several slots. Each replica gets these changes in one record
//! ([`effect::joint`]). No record has a copy of a huge value: it goes ahead in pieces
//! ([`effect::huge`]), or the replica moves its own ([`effect::renames`]).
//!
//! With `appendonly`, each node also writes the effects to its disk ([`aof`]).
//!
//! Under a lease, a replica answers reads in its owner's place ([`read_leases`]).
//!
//! Locks are taken in this order: shard, [`slots::state::SlotState`], outbox or another part of a
//! [`Peer`] or of the [`catch_up::backlog`]. A thread that locks several slot logs locks them in
//! ascending order of their slots.

pub mod aof;
mod catch_up;
pub mod clocks;
pub mod effect;
pub mod owner;
pub mod read_leases;
mod replica;
mod slots;

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use forebay_cluster::NodeNumber;
use forebay_cluster::state::{Incarnation, Position, SlotSet};
use forebay_resp::Args;
use forebay_store::{Garbage, Key, Keyspace, Store, UnixMillis};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, mpsc, watch};

use crate::base::budget;
use crate::base::guards::Guards;
use owner::peer::Peer;
use read_leases::{GrantedLeases, LeaseTime, ReadableSlots, ReplicaReads};
use replica::state::Content;
use slots::locks::{SlotLock, SlotStates};

pub use effect::MemoryPressure;
pub use owner::ack::Recorded;
pub use owner::stream::Opener;
pub use replica::state::{Missed, SlotRole};

/// Replicates this node's slots to other nodes, and other nodes' slots to this one. Only a node of
/// a cluster has one.
#[derive(Default)]
pub struct Replication {
    slots: SlotStates,
    peers: RwLock<HashMap<NodeNumber, Arc<Peer>>>,
    /// Increases when a peer is added or removed.
    peers_changed: watch::Sender<u64>,
    /// The epoch of the last cluster state that was applied to `slots`.
    applied: watch::Sender<u64>,
    /// This node's incarnation in that state.
    incarnation: Mutex<Option<Incarnation>>,
    pub clocks: clocks::PeerClocks,
    /// Expiry sends no record, so after a step of its clock an owner can lack entries that its replicas
    /// still serve. While a step is recent, a change or a load of a missing row removes it at the replicas.
    pub clock_steps: crate::base::clock::ClockSteps,
    /// The slots that were refused or restored, which the next state is applied to even if they have
    /// not changed.
    maybe_unsettled: Mutex<SlotSet>,
    /// Notified when a replica may have become complete.
    completed: Notify,
    /// Notified when this node has a request for the owners: it is short of memory, has readers, or
    /// wants read leases or a new stream.
    has_request: Notify,
    last_stream: AtomicU64,
    /// The number of the latest stream that each peer has opened to this node.
    latest_streams: Mutex<HashMap<NodeNumber, Arc<AtomicU64>>>,
    pub backlog: catch_up::backlog::Backlog,
    /// True while this node reads its replicas from its disk.
    is_loading_copies: AtomicBool,
    /// The highest [`Peer::lateness`].
    lateness: AtomicU64,
    /// Notified when a peer has acknowledged a sync.
    has_synced_more: Notify,
    aof: OnceLock<Arc<aof::AppendOnlyLog>>,
    /// The same switches as the node's own.
    pub(crate) guards: Guards,
    /// The read leases of this node's replicas.
    pub readable: ReadableSlots,
    /// The read leases for this node's slots.
    granted: GrantedLeases,
    /// True if all slots should have the same owner and the same replicas.
    pub(crate) is_together: AtomicBool,
    /// True if all nodes know the records of [`effect::huge`] values and [`effect::renames`].
    pub(crate) has_huge_effects: AtomicBool,
    /// The number of replicas that must have a write before it is acknowledged.
    pub(crate) needed_replicas: AtomicUsize,
    /// Each [`ReplicaReader`] has a reference to it.
    readers: Arc<()>,
    counts: ReplicationCounts,
}

/// A client that may read from this node's replicas. While a node has one, owners send it their
/// changes before they reply to the writers.
pub struct ReplicaReader {
    _counted: Arc<()>,
}

/// Counters of replication since the start.
#[derive(Debug, Default)]
pub struct ReplicationCounts {
    /// Changes of keys in slots with replicas. Evictions and flushes are not counted.
    pub recorded: AtomicU64,
    /// Full syncs that were started.
    pub slots_sent: AtomicU64,
    /// Partial syncs that were sent.
    pub caught_up: AtomicU64,
    /// Requests for a partial sync that got a full one instead.
    pub failed_catch_ups: AtomicU64,
    /// The parts in which full syncs were sent.
    pub sync_steps: AtomicU64,
    /// Records that the replicas on this node have applied.
    pub carried_out: AtomicU64,
    /// Full syncs that replicas here have requested because they had diverged. A replica detects
    /// this by a digest, by the size of a value after a command, or by a gap in the sequence
    /// numbers.
    pub repaired: AtomicU64,
    /// Digests that were compared with a replica here. This includes digests whose result was
    /// ignored, because eviction has removed entries of the replica.
    pub compared: AtomicU64,
    /// The number of times that a peer was too far behind and was disconnected.
    pub cut_off: AtomicU64,
}

/// The parts of the node that replication needs.
pub trait Host: Send + Sync + 'static {
    /// The store that has the entries.
    fn store(&self) -> &Store;

    fn now(&self) -> UnixMillis;

    /// Runs a command's handler on its keys, which are locked in `keyspace`. It writes no reply,
    /// loads nothing, counts nothing and records nothing. The keyspace has the time at which the
    /// owner ran the command.
    fn run(&self, keyspace: &mut Keyspace<'_>, db: u16, args: Args<'_>);

    /// True if a save or a transfer is under way, for which a change of a large value should wait.
    fn is_saving(&self) -> bool {
        false
    }

    /// True if further records should wait, because memory is short and is about to be freed.
    fn awaits_memory(&self) -> bool {
        false
    }

    /// Notes that a full or partial sync brings keys.
    fn note_sync(&self) {}

    /// True if the save should read the key before it is written.
    fn delays_write(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool {
        keyspace.should_wait_for_snapshot(key)
    }

    /// Removes the slot's entries whose true values are in the database. Pending writes stay, unless
    /// later ones were missed. Their journals still have those that count.
    fn drop_rows(&self, _keyspace: &mut Keyspace<'_>, _slot: u16, _missed: Missed) {}

    /// Frees large values on another thread.
    fn reclaim(&self, garbage: Garbage);

    /// The memory that `owner` should free on this node by evicting its entries.
    fn shortage(&self, owner: NodeNumber) -> Option<MemoryPressure>;

    /// Evicts entries of which `peer` has replicas.
    fn relieve(&self, peer: NodeNumber, shortage: MemoryPressure);

    /// The rest of this node's lease as a member.
    fn lease_left(&self) -> Duration;

    /// `--replica-reads`.
    fn replica_reads(&self) -> ReplicaReads;

    /// False if this node leaves its cluster, or other nodes may not know read leases.
    fn may_hold_leases(&self) -> bool;

    /// True if this node serves the slot, and only changes that it records can alter the slot's
    /// replies. The caller holds the lock of the slot's shard.
    fn is_settled(&self, slot: u16) -> bool;

    /// True if a group has `reads = "current"`.
    fn has_current_reads(&self) -> bool;
}

/// Two ordered streams of frames, to a peer and from it. Dropping either end closes both.
pub struct EffectStream {
    pub outgoing: mpsc::Sender<Bytes>,
    pub incoming: mpsc::Receiver<Bytes>,
}

impl Replication {
    /// Counts a client as a reader of this node's replicas, until the result is dropped.
    pub fn add_reader(&self) -> ReplicaReader {
        let (is_first, reader) = (!self.has_readers(), ReplicaReader { _counted: Arc::clone(&self.readers) });
        if is_first {
            self.has_request.notify_waiters();
        }
        reader
    }

    /// Reports [`Host::shortage`] to the owners, even if they send no records at present.
    pub fn report_shortage(&self) {
        self.has_request.notify_waiters();
    }

    /// Asks for a read lease, if the slot has had enough reads that its replica could not answer.
    pub fn note_demand(&self, slot: u16, now: LeaseTime) {
        if self.readable.note_demand(slot, now) {
            self.has_request.notify_waiters();
        }
    }

    fn has_readers(&self) -> bool {
        Arc::strong_count(&self.readers) > 1
    }

    /// The bytes that wait to be sent to replicas.
    pub fn queued_bytes(&self) -> usize {
        self.peers.read().values().map(|peer| peer.outbox.queued()).sum()
    }

    /// Drops most of the backlog, and the records for peers that are far behind, because memory is short.
    pub fn give_way(&self) {
        self.backlog.trim(budget::BACKLOG.reduced());
        for peer in self.peers.read().values() {
            peer.outbox.give_way();
        }
    }

    pub fn counts(&self) -> &ReplicationCounts {
        &self.counts
    }

    /// This node's role for the slot, and the position of the slot's data here.
    pub fn status(&self, slot: u16) -> (SlotRole, Position) {
        let local = self.slot_state(slot).lock();
        (local.role(), local.position)
    }

    /// For a slot that this node has taken over: the epoch at which the former owner had taken it
    /// over. `None` if this node did not have all of the former owner's data, or has changed the
    /// slot since.
    pub fn inherited_from(&self, slot: u16) -> Option<u64> {
        self.slot_state(slot).lock().inherited()
    }

    /// True if this node's data of the slot was complete at some time since the node was assigned
    /// the slot. It stays true during a later full sync.
    pub fn has_complete_data(&self, slot: u16) -> bool {
        self.slot_state(slot).lock().state().has_position()
    }

    /// True if this node's replica of the slot may lack entries that the owner has, until a full sync has ended.
    pub fn lacks_entries(&self, slot: u16) -> bool {
        self.slot_state(slot).lock().state().lacks_entries()
    }

    /// True if this node's data of the slot may have only a part of a command's changes, because a
    /// full sync has replaced some entries, or an effect has failed.
    pub fn is_between_positions(&self, slot: u16) -> bool {
        matches!(self.slot_state(slot).lock().state().content(), Content::Mixed | Content::Diverged(_))
    }

    /// Prefetches the logs that changes of these keys are recorded in.
    #[inline]
    pub fn prefetch_logs<'k>(&self, keys: impl IntoIterator<Item = &'k Key<'k>>) {
        for key in keys {
            self.slot_state(key.slot()).prefetch();
        }
    }

    #[inline]
    fn slot_state(&self, slot: u16) -> SlotLock<'_> {
        self.slots.get(slot)
    }

    fn peer(&self, number: NodeNumber) -> Option<Arc<Peer>> {
        self.peers.read().get(&number).map(Arc::clone)
    }

    fn next_stream(&self) -> u64 {
        self.last_stream.fetch_add(1, Relaxed) + 1
    }
}

#[cfg(test)]
mod tests;
