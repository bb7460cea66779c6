//! The state of client tracking. [`crate::tracking`] explains it, and sends the invalidations.

mod broadcast;
pub mod message;
pub mod subscribers;
pub mod subscriptions;
pub(crate) mod table;
pub mod terms;

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use crate::client::clients::id::ClientId;
use broadcast::Prefixes;
use subscribers::Subscribers;
use subscriptions::Subscriptions;
use table::TrackingTable;

pub use terms::{Mode, Terms, Tracks};

/// A reader of a key: a connection of this node, or another node on behalf of its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReaderId(pub(crate) u64);

const OF_NODES: u64 = 1 << 63;

impl ReaderId {
    pub fn client(id: ClientId) -> ReaderId {
        ReaderId(id)
    }

    pub(crate) fn node(number: u64) -> ReaderId {
        ReaderId(number | OF_NODES)
    }

    pub(crate) fn as_node(self) -> Option<u64> {
        (self.0 & OF_NODES != 0).then_some(self.0 & !OF_NODES)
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
#[derive(Default)]
pub struct Tracking {
    pub(crate) table: TrackingTable,
    /// The prefixes of this node's connections.
    pub(crate) prefixes: RwLock<Prefixes>,
    pub(crate) has_prefixes: AtomicBool,
    /// The number of connections that track.
    pub(crate) clients: AtomicUsize,
    /// True if a tracking client has read from one of this node's replicas (READONLY). Then changes
    /// of the replicas cause invalidations, too.
    pub(crate) has_replica_readers: AtomicBool,
    pub subscribers: Subscribers,
    pub subscriptions: Subscriptions,
    /// Held while [`crate::tracking::notify::decide`] switches the store's reports on or off.
    pub(crate) switch: Mutex<()>,
}

impl Tracking {
    pub fn has_clients(&self) -> bool {
        self.clients.load(Relaxed) > 0
    }

    /// The number of connections that track.
    pub fn clients(&self) -> usize {
        self.clients.load(Relaxed)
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
