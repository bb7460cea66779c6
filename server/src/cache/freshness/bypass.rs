//! Makes a commit visible although the feed has not reported it yet.
//!
//! **Invariant.** *After [`commit`] has returned, no node that has answered it serves an entry that
//! lacks the commit.*
//!
//! 1. A commit first waits for a barrier. If that fails or takes too long, its node tells all
//!    members to *bypass* their entries. This needs neither Raft nor the feed leader, whose absence
//!    may be the cause.
//! 2. A node that bypasses keeps its entries, but loads each key that is read again, as for
//!    `reads = "current"`. Concurrent reads share these loads. Learned queries go to Postgres.
//! 3. Each node ends its bypass by itself, when a barrier of its own has passed that began after
//!    the last such message.
//! 4. Until then, each node that bypasses repeats the message, for members that were silent or have
//!    started.
//! 5. If a member is silent, the commit outlasts the last barrier of every port.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::{Duration, Instant};

use forebay_cluster::MemberStatus;
use forebay_origin::ServerId;
use forebay_port::BARRIER_LIFETIME;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::{info, warn};

use super::sync::{Scope, SyncError, sync_to};
use crate::base::guards::Guard;
use crate::base::peer_topic::PeerTopic;
use crate::cache::Cache;

/// The request to bypass. Earlier releases answer it with nothing.
pub const REQUEST: [u8; 2] = [PeerTopic::Sync as u8, u8::MAX - 2];

/// The longest wait of a commit for its barrier, and for the members. A port gives a commit one
/// second, of which a sidecar may need the rest to find a node.
const BARRIER_WAIT: Duration = Duration::from_millis(500);
const MEMBERS_WAIT: Duration = Duration::from_millis(200);

/// Covers the different rates of two clocks during the lifetime of a barrier.
const CLOCK_MARGIN: Duration = Duration::from_millis(10);

/// The time limit of a barrier that would end the bypass, and the pause after one has failed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct BypassState {
    is_on: AtomicBool,
    /// True while barriers take too long. A commit does not wait for one then.
    is_stalled: AtomicBool,
    /// True if a commit at this node has begun the bypass, so that this node logs its end.
    is_own: AtomicBool,
    /// The number of requests so far. Its lock orders a request and the end of the bypass.
    requests: Mutex<u64>,
    requested: Notify,
}

impl BypassState {
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Acquire)
    }

    /// Begins or prolongs the bypass at this node.
    pub fn begin(&self) {
        let mut requests = self.requests.lock();
        *requests += 1;
        self.is_on.store(true, Release);
        self.requested.notify_one();
    }
}

/// Waits until the commits so far have taken effect, and returns their position. If that takes too
/// long, lets all nodes bypass their entries, and returns 0. `server` has taken the commit, if the
/// port knows that.
///
/// # Errors
/// Only [`SyncError::NothingCached`].
pub async fn commit(cache: &Cache, server: Option<&ServerId>) -> Result<u64, SyncError> {
    let (bypass, began) = (&cache.freshness.bypass, Instant::now());
    if !bypass.is_stalled.load(Relaxed) {
        match sync_to(cache, Scope::Ports, server, BARRIER_WAIT).await {
            outcome @ (Ok(_) | Err(SyncError::NothingCached { .. })) => return outcome,
            Err(reason) if !bypass.is_on() => {
                warn!("a commit has not taken effect, so all nodes bypass their entries until it has: {reason}");
            }
            Err(_) => {}
        }
    }
    if cache.core.guards.has(Guard::Bypass) {
        bypass.begin();
        bypass.is_own.store(true, Relaxed);
        if !tell_members(cache).await {
            tokio::time::sleep((BARRIER_LIFETIME + CLOCK_MARGIN).saturating_sub(began.elapsed())).await;
        }
    }
    Ok(0)
}

/// Ends each bypass when the feed has caught up.
pub(in crate::cache) async fn end_when_caught_up(cache: Arc<Cache>) -> ! {
    let bypass = &cache.freshness.bypass;
    loop {
        while !bypass.is_on() {
            bypass.requested.notified().await;
        }
        let (before, began) = (*bypass.requests.lock(), Instant::now());
        let outcome = tokio::select! {
            outcome = sync_to(&cache, Scope::Ports, None, CATCH_UP_TIMEOUT) => outcome,
            never = while_stalled(&cache) => match never {},
        };
        if !matches!(outcome, Ok(_) | Err(SyncError::NothingCached { .. })) {
            bypass.is_stalled.store(true, Relaxed);
            tell_members(&cache).await;
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        }
        let requests = bypass.requests.lock();
        let is_over = *requests == before;
        bypass.is_stalled.store(!is_over && began.elapsed() >= BARRIER_WAIT, Relaxed);
        if is_over {
            bypass.is_on.store(false, Release);
            if bypass.is_own.swap(false, Relaxed) {
                info!("the change feed has caught up, so the nodes use their entries again");
            }
        }
    }
}

async fn while_stalled(cache: &Cache) -> ! {
    loop {
        tokio::time::sleep(BARRIER_WAIT).await;
        cache.freshness.bypass.is_stalled.store(true, Relaxed);
        tell_members(cache).await;
    }
}

/// True if all members have answered.
async fn tell_members(cache: &Cache) -> bool {
    let (Some(cluster), topology) = (&cache.core.cluster, cache.core.topology.load_full()) else { return true };
    let others = topology.nodes().iter().filter(|node| Some(node.number) != topology.number_here());
    let others = others.filter(|node| node.status != MemberStatus::Down);
    let calls =
        Vec::from_iter(others.map(|node| cluster.peers.call(&node.peer_address, topology.epoch(), &REQUEST, true)));
    tokio::time::timeout(MEMBERS_WAIT, join_all(calls)).await.is_ok_and(|replies| replies.iter().all(Result::is_ok))
}
