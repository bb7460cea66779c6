//! The subscribers of each channel and pattern: this process' clients, and other processes of the
//! cluster. [`crate::redis::pubsub`] explains how messages travel between processes.
//!
//! Locks are taken in this order: a shard, a client's subscriptions, the registry, a mailbox or
//! queue.

mod delivery;
pub(super) mod listeners;
pub mod monitors;
pub(super) mod sources;
pub(super) mod wire;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64};

use bytes::Bytes;
use foldhash::fast::RandomState;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::base::events::Classes;
use crate::core::output_limits::OutputLimits;
use crate::redis::clients::{Client, Order};
use crate::redis::mailbox;
use listeners::{Backlog, RemoteListener};
use monitors::Monitors;
use sources::Source;

/// Channels whose messages stay in their process. Client libraries subscribe to them whenever they
/// connect, so that must not depend on other nodes. The second one is StackExchange.Redis'.
const LOCAL: [&[u8]; 2] = [mailbox::CHANNEL.as_bytes(), b"__Booksleeve_MasterChanged"];

/// The kinds of subscriptions. Each has its own names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, prost::Enumeration)]
pub enum ChannelKind {
    Plain = 0,
    Pattern = 1,
    Sharded = 2,
}

impl ChannelKind {
    pub const ALL: [ChannelKind; 3] = [ChannelKind::Plain, ChannelKind::Pattern, ChannelKind::Sharded];
}

/// All subscriptions that this process knows.
#[derive(Default)]
pub struct Channels {
    registry: RwLock<Registry>,
    limits: Arc<OutputLimits>,
    /// `notify-keyspace-events`.
    classes: AtomicU16,
    pub monitors: Monitors,
    /// Rises with each change of this process' subscriptions, under the registry's lock.
    pub(super) version: watch::Sender<u64>,
    /// Notified when a source has learned a version.
    pub(super) progress: watch::Sender<()>,
    /// True once a client has got its reply to SUBSCRIBE. Sources that are found later are late.
    pub(super) has_confirmed: AtomicBool,
    /// Subscribers that were disconnected, because they read too slowly.
    pub too_slow: AtomicU64,
    /// Subscribers that were disconnected, because they may have missed messages of another node.
    pub cut_off: AtomicU64,
    /// Messages that were queued for other processes, once for each process.
    pub forwarded: AtomicU64,
}

#[derive(Default)]
struct Registry {
    /// By kind and name. No audience is empty.
    audiences: [HashMap<Bytes, Audience, RandomState>; 3],
    /// For each kind, the number of audiences with clients of this process.
    local: [usize; 3],
    sources: Vec<Arc<Source>>,
    listeners: Vec<Arc<RemoteListener>>,
    backlog: Option<Mutex<Backlog>>,
}

/// The subscribers of one name.
#[derive(Default)]
struct Audience {
    /// By address, because HTTP clients have no id.
    clients: BTreeMap<usize, Arc<Client>>,
    /// Each with the number of its clients.
    listeners: Vec<(Arc<RemoteListener>, usize)>,
}

/// The names that one client has subscribed to.
#[derive(Default)]
pub struct Subscribed(Option<Box<[BTreeSet<Bytes>; 3]>>);

/// The clients that a count or a monitor covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    Process,
    Cluster,
}

impl Channels {
    pub fn new(limits: Arc<OutputLimits>, classes: Classes) -> Channels {
        Channels { limits, classes: classes.bits().into(), ..Channels::default() }
    }

    /// The classes of keyspace events that are published.
    #[inline]
    pub fn classes(&self) -> Classes {
        Classes::from_bits_retain(self.classes.load(Relaxed))
    }

    pub fn set_classes(&self, classes: Classes) {
        self.classes.store(classes.bits(), Relaxed);
    }

    /// Adds a subscription. Returns true if other nodes must learn of it.
    pub fn subscribe(&self, client: &Arc<Client>, kind: ChannelKind, name: &[u8]) -> bool {
        let (mut own, name) = (client.subscriptions.lock(), Bytes::copy_from_slice(name));
        own.0.get_or_insert_default()[kind as usize].insert(name.clone())
            && self.change(kind, name, |audience| drop(audience.clients.insert(address(client), Arc::clone(client))))
    }

    /// Removes a subscription. Returns true if other nodes must learn of it.
    pub fn unsubscribe(&self, client: &Client, kind: ChannelKind, name: &[u8]) -> bool {
        let mut own = client.subscriptions.lock();
        let name = own.0.as_mut().and_then(|names| names[kind as usize].take(name));
        name.is_some_and(|name| self.change(kind, name, |audience| drop(audience.clients.remove(&address(client)))))
    }

    /// Removes all subscriptions of a connection that has ended or has called RESET.
    pub fn leave(&self, client: &Client) {
        for kind in ChannelKind::ALL {
            let names = client.subscriptions.lock().names(kind);
            for name in names {
                self.unsubscribe(client, kind, &name);
            }
        }
        self.monitors.remove(client);
    }

    /// The number of names that this process' clients have subscribed to.
    pub fn local_names(&self, kind: ChannelKind) -> usize {
        self.registry.read().local[kind as usize]
    }

    /// The names that have subscribers.
    pub fn names(&self, kind: ChannelKind, reach: Reach) -> Vec<Bytes> {
        let audiences = &self.registry.read().audiences[kind as usize];
        audiences.iter().filter(|(_, audience)| audience.count(reach) > 0).map(|(name, _)| name.clone()).collect()
    }

    /// The number of subscribers of a name.
    pub fn subscribers(&self, kind: ChannelKind, name: &[u8], reach: Reach) -> usize {
        self.registry.read().audiences[kind as usize].get(name).map_or(0, |audience| audience.count(reach))
    }

    /// Disconnects the clients that expect messages of other nodes, and returns their number.
    pub fn cut_off_subscribers(&self) -> usize {
        let registry = self.registry.read();
        let clients: BTreeMap<_, _> = registry.shared().flat_map(|(.., audience)| &audience.clients).collect();
        for client in clients.values() {
            client.order(Order::Kill);
        }
        self.cut_off.fetch_add(clients.len() as u64, Relaxed);
        clients.len()
    }

    fn change(&self, kind: ChannelKind, name: Bytes, change: impl FnOnce(&mut Audience)) -> bool {
        let mut registry = self.registry.write();
        registry.change(kind, &name, change);
        let is_shared = is_shared(kind, &name);
        if is_shared {
            for source in &registry.sources {
                source.note(kind, &name);
            }
            self.version.send_modify(|version| *version += 1);
        }
        is_shared
    }
}

impl Registry {
    fn change(&mut self, kind: ChannelKind, name: &Bytes, change: impl FnOnce(&mut Audience)) {
        let (audiences, local) = (&mut self.audiences[kind as usize], &mut self.local[kind as usize]);
        let audience = audiences.entry(name.clone()).or_default();
        *local -= usize::from(!audience.clients.is_empty());
        change(audience);
        *local += usize::from(!audience.clients.is_empty());
        if audience.is_empty() {
            audiences.remove(name);
            if audiences.len() < audiences.capacity() / 8 {
                audiences.shrink_to_fit();
            }
        }
    }

    /// The subscriptions of this process that other nodes must know.
    fn shared(&self) -> impl Iterator<Item = (ChannelKind, &Bytes, &Audience)> {
        let of_kind = |kind| self.audiences[kind as usize].iter().map(move |(name, audience)| (kind, name, audience));
        let all = ChannelKind::ALL.into_iter().flat_map(of_kind);
        all.filter(|(kind, name, audience)| !audience.clients.is_empty() && is_shared(*kind, name))
    }
}

impl Audience {
    fn is_empty(&self) -> bool {
        self.clients.is_empty() && self.listeners.is_empty()
    }

    /// Leaves out listeners that are away, because most of them have crashed.
    fn count(&self, reach: Reach) -> usize {
        let listeners = self.listeners.iter().filter(|(listener, _)| reach == Reach::Cluster && !listener.is_away());
        self.clients.len() + listeners.map(|(_, clients)| clients).sum::<usize>()
    }
}

impl Subscribed {
    pub fn count(&self, kind: ChannelKind) -> usize {
        self.0.as_ref().map_or(0, |names| names[kind as usize].len())
    }

    pub fn is_empty(&self) -> bool {
        ChannelKind::ALL.into_iter().all(|kind| self.count(kind) == 0)
    }

    pub fn names(&self, kind: ChannelKind) -> Vec<Bytes> {
        self.0.iter().flat_map(|names| &names[kind as usize]).cloned().collect()
    }
}

/// True if the subscribers of this name get the messages of other nodes.
pub fn is_shared(kind: ChannelKind, name: &[u8]) -> bool {
    kind != ChannelKind::Plain || !LOCAL.contains(&name)
}

fn address(client: &Client) -> usize {
    std::ptr::from_ref(client).addr()
}

#[cfg(test)]
mod tests;
