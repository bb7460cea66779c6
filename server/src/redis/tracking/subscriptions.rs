//! Subscribes this node to changes of keys that its clients track (CLIENT TRACKING) but other nodes
//! own.
//!
//! This node *listens* to every other node that may own slots, here called an *owner*. It first
//! sends the prefixes of its clients (BCAST), and gets a *token*. With the token, it requests the
//! owner's changes, one request after another.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::RwLock;
use tokio::sync::{Notify, watch};

/// The longest time that CLIENT TRACKING waits for all owners to answer. As long as an owner has
/// not given this node a token, clients get an invalidation at once for each key that they read
/// from that owner. If the wait reaches this limit, clients with BCAST get an invalidation of
/// everything as soon as all owners have answered.
const READY_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Subscriptions {
    /// The tokens that identify this node's requests for changes. Each owner gives one. The map's
    /// keys are the owners' peer addresses.
    pub(super) tokens: RwLock<HashMap<String, Token>>,
    /// The version of the clients' prefixes. It rises when the first client begins to track, and
    /// when a client names prefixes.
    pub(super) wanted: AtomicU64,
    pub(super) wants_more: Notify,
    /// The latest version (`wanted`) that all owners know.
    pub(super) ready: watch::Sender<u64>,
    /// A client has got its reply to CLIENT TRACKING before all owners knew the prefixes.
    pub(super) is_late: AtomicBool,
}

pub(crate) struct Token {
    value: u64,
    /// The number of the owner's changes that this node has passed on to its clients.
    pub(crate) applied: watch::Sender<u64>,
}

impl Token {
    pub(crate) fn new(value: u64) -> Token {
        Token { value, applied: watch::Sender::new(0) }
    }
}

impl Default for Subscriptions {
    fn default() -> Self {
        let (tokens, wanted, wants_more, is_late) = Default::default();
        Subscriptions { tokens, wanted, wants_more, ready: watch::Sender::new(0), is_late }
    }
}

impl Subscriptions {
    /// The token from the owner with this peer address. `None` while this node does not get the
    /// owner's changes.
    pub fn token(&self, owner: &str) -> Option<u64> {
        self.tokens.read().get(owner).map(|token| token.value)
    }

    /// The owner's token, and the number of its applied changes. The channel ends with the token.
    pub(crate) fn progress(&self, owner: &str) -> Option<(u64, watch::Receiver<u64>)> {
        self.tokens.read().get(owner).map(|token| (token.value, token.applied.subscribe()))
    }

    /// Notes that the first client has begun to track, or that a client has named prefixes.
    pub(crate) fn want_more(&self) {
        self.wanted.fetch_add(1, Relaxed);
        self.wants_more.notify_one();
    }

    /// Waits until all owners know the present prefixes, or [`READY_TIMEOUT`] is over.
    pub async fn wait_until_ready(&self) {
        let wanted = self.wanted.load(Relaxed);
        let mut ready = self.ready.subscribe();
        if tokio::time::timeout(READY_TIMEOUT, ready.wait_for(|ready| *ready >= wanted)).await.is_err() {
            self.is_late.store(true, Relaxed);
        }
    }
}
