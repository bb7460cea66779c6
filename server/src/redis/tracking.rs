//! Client tracking (CLIENT TRACKING): a client caches values that it has read, and gets an
//! invalidation when one of them changes.
//!
//! The node remembers each key that a tracking connection reads ([`TrackingTable`]). When the key
//! changes, the node removes it from this table, and puts an `invalidate` message into the
//! connection's [`Mailbox`]. The connection sends the messages between its
//! replies. With BCAST, a connection names prefixes instead. Then it gets an invalidation for each
//! changed key that begins with one of them. Commands, messages and their order are those of Redis.
//!
//! # Why no client keeps an old value for ever
//!
//! **Invariant.** *A client gets an `invalidate` as soon as a value that it has read may be out of
//! date. The `invalidate` comes after the reply with that value.* The proof:
//!
//! 1. *A read sees the value and is remembered under one lock.* The owner runs a command under the
//!    lock of its key's shard. Before the run releases the lock, it enters the reader into the
//!    owner's table ([`Engine::remember`](crate::engine::Engine)). The store reports each change
//!    under the same lock ([`KeyWatcher`]). So no change comes between the read and the moment at
//!    which the reader is in the table. If a key must be loaded first, the run is discarded and
//!    enters no reader. The load that follows is not reported, because it replaces no value that a
//!    client has read. A loaded value that may not be stored is used once, and is removed after the
//!    reader was entered. The removal counts as a change, so the client gets an invalidation. It
//!    needs one now, because the store reports no later database change for a key that it lacks.
//! 2. *An invalidation comes after the reply with the value that it invalidates.* A mailbox is
//!    emptied only while no request of its connection is under way ([`write_pushes`]). So
//!    the invalidation waits for the reply, even if the value changes while another node's reply is
//!    still on its way. With REDIRECT, this order is not guaranteed, because the invalidation goes
//!    to another connection. The same is true in Redis.
//! 3. *A forwarded read is remembered before it is sent.* The client's node, here called the
//!    *listening node*, enters the reader into its own table. Then it sends the request to the
//!    owner, with the *token* that identifies its subscription there ([`subscriptions`]). The owner
//!    enters the listening node as a reader, as in step 1. When the key changes, the owner puts the
//!    change into the queue of this token ([`subscribers`]). If the listening node has no token, it
//!    puts an invalidation into the client's mailbox at once.
//! 4. *The listening node notices when a token ends.* Tokens are never reused. A request for
//!    changes fails if the owner has died, has forgotten the token, or does not answer in time.
//!    Then the listening node first drops the token, and after that sends invalidations for all
//!    keys of the owner's slots. If the listening node loses contact with the cluster, it does the
//!    same for all owners. In step 3, the reader is entered before the token is looked up. So a
//!    forwarded read either finds no token, or its reader gets one of these invalidations. An owner
//!    that has forgotten the token still answers reads, but does not remember them. Their readers
//!    get an invalidation too, because the next request for changes fails.
//! 5. *When a slot moves, its keys are invalidated.* When a node applies a new topology, it
//!    invalidates all keys of slots whose owner has changed ([`notify::moved`]). By then, the
//!    former owner no longer serves the slot. So each read that it has answered is in the table
//!    already (step 3), and is invalidated.
//! 6. *No invalidation is lost when a limit is reached.* If the table is full
//!    (`tracking-table-max-keys`), the node drops a key and sends an invalidation for it. In a full
//!    mailbox, an invalidation of everything replaces the messages. A full queue ends its token,
//!    see step 4.
//!
//! Clients with BCAST have no keys in the table. When changes may have been lost, these clients get
//! an invalidation of everything. They get another one when the owner can be reached again.
//!
//! Locks are taken in this order: the shard; a part of [`TrackingTable`], or the table of
//! subscribers; the options of a client; a mailbox or queue. While a mailbox or queue is locked, no
//! other lock is taken.
//!
//! While no client tracks, a change costs a check of one flag
//! ([`Store::is_watched`](forebay_store::Store::is_watched)), and a read costs a check of its
//! session.
//!
//! [`TrackingTable`]: crate::redis::tracking::table::TrackingTable
//! [`Mailbox`]: crate::redis::mailbox::Mailbox
//! [`KeyWatcher`]: forebay_store::KeyWatcher
//! [`write_pushes`]: crate::redis::mailbox::write_pushes
//! [`subscriptions`]: crate::redis::tracking::subscriptions
//! [`subscribers`]: crate::redis::tracking::subscribers

pub(crate) mod answer;
mod broadcast;
mod drain;
pub mod holders;
pub mod listen;
mod message;
pub(crate) mod notify;
mod subscribers;
mod subscriptions;
mod table;
pub(super) mod terms;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::clients::Clients;
use super::clients::id::ClientId;
use super::pubsub::PubSub;
use crate::core::Core;
use broadcast::Prefixes;
use holders::CopyHolders;
use subscribers::Subscribers;
use subscriptions::Subscriptions;
use table::TrackingTable;

pub use answer::clear_up;
pub use drain::drain;
pub use notify::{begin, end, flushed, give_way, moved, remember, remember_elsewhere, shrink_table, watch};
pub use terms::{Mode, Terms, Tracks};

/// A reader of a key: a connection of this node, a sidecar ([`holders`]), or another node on behalf of its
/// readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReaderId(pub(crate) u64);

const OF_NODES: u64 = 1 << 63;
const OF_HOLDERS: u64 = 3 << 62;

impl ReaderId {
    pub fn client(id: ClientId) -> ReaderId {
        ReaderId(id)
    }

    pub(crate) fn node(number: u64) -> ReaderId {
        ReaderId(number | OF_NODES)
    }

    pub(crate) fn as_node(self) -> Option<u64> {
        (self.0 & OF_HOLDERS == OF_NODES).then_some(self.0 & !OF_NODES)
    }

    fn holder(number: u64) -> ReaderId {
        ReaderId(number | OF_HOLDERS)
    }

    pub fn is_holder(self) -> bool {
        self.0 & OF_HOLDERS == OF_HOLDERS
    }
}

/// The client that makes a change, if it uses NOLOOP. It gets no invalidations for its own changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writer {
    pub reader: ReaderId,
    /// The writer's client id at the node to which it is connected.
    pub client: ClientId,
}

thread_local! {
    pub(crate) static WRITER: Cell<Option<Writer>> = const { Cell::new(None) };
}

/// While this value exists, the changes of this thread are attributed to a writer.
pub struct Writing(());

impl Writing {
    pub fn by(writer: Writer) -> Writing {
        WRITER.set(Some(writer));
        Writing(())
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        WRITER.set(None);
    }
}

/// Client tracking at one node.
pub struct Tracking {
    core: Arc<Core>,
    clients: Arc<Clients>,
    pubsub: Arc<PubSub>,
    table: TrackingTable,
    /// The prefixes of this node's connections.
    prefixes: RwLock<Prefixes>,
    has_prefixes: AtomicBool,
    /// The number of connections that track, and of holders.
    trackers: AtomicUsize,
    /// True if a tracking client has read from one of this node's replicas (READONLY). Then changes
    /// of the replicas cause invalidations, too.
    has_replica_readers: AtomicBool,
    pub subscribers: Subscribers,
    pub holders: CopyHolders,
    pub subscriptions: Subscriptions,
    /// Held while [`crate::redis::tracking::notify::decide`] switches the store's reports on or
    /// off.
    switch: Mutex<()>,
    /// Read-locked while readers have left the table without a change of their key, and are not notified yet.
    in_transit: RwLock<()>,
}

impl Tracking {
    pub fn new(core: Arc<Core>, clients: Arc<Clients>, pubsub: Arc<PubSub>) -> Tracking {
        let (table, prefixes, has_prefixes, trackers, has_replica_readers, subscribers, subscriptions, switch) =
            Default::default();
        Tracking {
            core,
            clients,
            pubsub,
            table,
            prefixes,
            has_prefixes,
            trackers,
            has_replica_readers,
            subscribers,
            holders: CopyHolders::default(),
            subscriptions,
            switch,
            in_transit: RwLock::default(),
        }
    }

    pub fn has_clients(&self) -> bool {
        self.trackers.load(Relaxed) > 0
    }

    /// The number of connections that track.
    pub fn clients(&self) -> usize {
        self.trackers.load(Relaxed)
    }

    /// The number of keys in the table.
    pub fn keys(&self) -> usize {
        self.table.keys()
    }

    /// The number of readers in the table, summed over all keys.
    pub fn items(&self) -> usize {
        self.table.items()
    }

    /// The number of prefixes that this node's connections have named.
    pub fn prefixes(&self) -> usize {
        self.prefixes.read().len()
    }

    pub(crate) fn named_prefixes(&self) -> Vec<Bytes> {
        self.prefixes.read().names()
    }
}
