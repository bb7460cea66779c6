//! The connections to all other nodes, by address.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use dashmap::DashMap;
use forebay_platform::RandomState;
use forebay_slots::NodeNumber;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::counts::CallCounts;
use super::hello::Hello;
use super::link::{Link, LinkSettings, PeerCall};
use super::stream::{PeerStream, PeerStreamError};
use super::worker;
use crate::access::Access;

/// The connections to other nodes. A call opens the connection if it does not exist or has ended.
pub struct Peers {
    settings: Arc<LinkSettings>,
    /// The connections that all threads except the worker threads share.
    links: Links,
    /// Each worker thread's own connections, by the thread's number.
    worker_links: Box<[Links]>,
}

type Links = DashMap<String, Arc<Link>, RandomState>;

impl Peers {
    /// Opens no connection yet. Each of the `worker_threads` worker threads will run its own
    /// connections, and `runtime` all others. While `is_in_touch` returns false, the process has
    /// lost contact with its cluster, and calls time out early.
    pub fn new(
        runtime: Handle,
        worker_threads: usize,
        access: Access,
        is_in_touch: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Peers {
        let (hello, is_in_touch) = (Mutex::default(), Box::new(is_in_touch));
        let settings = LinkSettings { runtime, access, hello, is_in_touch, wait_for_room: OnceLock::new() };
        let worker_links = (0..worker_threads).map(|_| Links::default()).collect();
        Peers { settings: Arc::new(settings), links: Links::default(), worker_links }
    }

    /// Lets a link read a large reply only after `wait_for_room` has ended for its bytes. The link's later
    /// replies wait, too. Only the first call has an effect.
    pub fn pace_large_replies(&self, wait_for_room: impl Fn(usize) -> BoxFuture<'static, ()> + Send + Sync + 'static) {
        self.settings.wait_for_room.get_or_init(|| Box::new(wait_for_room));
    }

    /// Sets the identity of this node. Without it, no calls can be made.
    pub fn introduce(&self, hello: Hello) {
        *self.settings.hello.lock() = Some(hello);
    }

    /// Sends a request, which was routed by the topology of `epoch`, to the node at `address` (host
    /// and peer port). `can_repeat` is true if a second run of the request does no harm: see
    /// [`Self::give_up`].
    #[inline]
    pub fn call(&self, address: &str, epoch: u64, content: &[u8], can_repeat: bool) -> PeerCall {
        let own = worker::number().and_then(|worker| self.worker_links.get(worker));
        let links = own.unwrap_or(&self.links);
        if let Some(link) = links.get(address) {
            return link.call(epoch, content, can_repeat);
        }
        self.link(links, address, own.is_some()).call(epoch, content, can_repeat)
    }

    /// As [`Self::call`], for a request that may wait for an event. Its time is no latency.
    pub fn call_untimed(&self, address: &str, epoch: u64, content: &[u8], can_repeat: bool) -> PeerCall {
        self.link(&self.links, address, false).call_untimed(epoch, content, can_repeat)
    }

    /// As [`Self::call`], with the parts of a large request, which are not copied.
    pub fn call_parts(&self, address: &str, epoch: u64, parts: Vec<Bytes>, can_repeat: bool) -> PeerCall {
        let own = worker::number().and_then(|worker| self.worker_links.get(worker));
        self.link(own.unwrap_or(&self.links), address, own.is_some()).call_parts(epoch, parts, can_repeat)
    }

    /// Fails pending calls to a node, so that the caller can repeat them at another node. Called
    /// when the node is declared down, because a node that hangs keeps its connections open for
    /// seconds. Calls without `can_repeat` stay pending: only the node itself can tell whether it
    /// has run them.
    pub fn give_up(&self, address: &str) {
        for links in self.worker_links.iter().chain([&self.links]) {
            if let Some(link) = links.get(address) {
                link.give_up();
            }
        }
    }

    /// Opens a replication stream to the member `to` at `address`.
    ///
    /// # Errors
    /// When the node cannot be reached, is another member, or refuses the stream. Also when this
    /// node has no identity yet ([`Self::introduce`]).
    pub fn open_stream<'a>(
        &'a self,
        to: NodeNumber,
        address: &'a str,
    ) -> BoxFuture<'a, Result<PeerStream, PeerStreamError>> {
        async move { self.link(&self.links, address, false).open_stream(to).await }.boxed()
    }

    /// The statistics of the calls of all threads, by the address of the node. An address begins
    /// at zero again after [`Self::keep`] has dropped it.
    pub fn counts(&self) -> BTreeMap<String, CallCounts> {
        let mut counts = BTreeMap::<String, CallCounts>::new();
        for link in self.worker_links.iter().chain([&self.links]).flatten() {
            *counts.entry(link.key().clone()).or_default() += &link.counts();
        }
        counts
    }

    /// Drops the connections to all addresses that are not in `addresses`.
    pub fn keep<'a>(&self, addresses: impl Iterator<Item = &'a str> + Clone) {
        for links in self.worker_links.iter().chain([&self.links]) {
            links.retain(|address, _| addresses.clone().any(|kept| kept == address));
        }
    }

    fn link(&self, links: &Links, address: &str, is_worker_link: bool) -> Arc<Link> {
        let link = links.entry(address.to_owned());
        let new = || Arc::new(Link::new(address.to_owned(), Arc::clone(&self.settings), is_worker_link));
        Arc::clone(&link.or_insert_with(new))
    }
}
