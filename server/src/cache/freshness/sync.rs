//! Waits until commits have taken effect on all nodes (`FOREBAY.SYNC`, `reads = "current"`).
//!
//! **Invariant.** *After [`sync`] has succeeded, no node answers with a value that lacks a commit
//! which the primary had acknowledged before the call.*
//!
//! 1. The feed leader requests a barrier from each feed. The feed sends it after the events of all
//!    these commits ([`forebay_feed::FeedView::barrier`]).
//! 2. The feed leader passes the barrier when the earlier events are applied. By then, the owners
//!    and their replicas have removed the changed keys.
//!    The fences keep older loads out ([`super`]).
//! 3. A former feed leader may have died before all members had applied its last invalidation of a
//!    group. So a barrier also waits until all members have reached the cluster's present epoch.
//! 4. If reverse queries have run meanwhile, further barriers follow ([`leader`]).
//! 5. A group that the feed excludes must have been suspended on all members before the barrier was
//!    requested. Then no member has or stores a loaded entry of it.
//!
//! A feed leader that was replaced meanwhile is no danger. It passes a barrier only after it has
//! read and applied the changes itself.

mod error;
mod leader;

use std::time::Duration;

use forebay_cluster::peer::PeerCall;
use forebay_origin::{Feed, ServerId};

use crate::base::peer_topic::PeerTopic;
use crate::cache::Cache;
use leader::wait_as_leader;

pub use error::SyncError;
pub(crate) use leader::suspendable;

const SCOPES: [Scope; 4] = [Scope::AllFeeds, Scope::Only(Feed::Wal), Scope::Only(Feed::Notify), Scope::Ports];

/// The pause before the feed leader is looked for again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The longest wait for another node's request. That node asks again if its client has more time.
const LONGEST_FOR_PEERS: Duration = Duration::from_secs(60);

/// The feeds to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    AllFeeds,
    Only(Feed),
    /// All feeds that have barriers. A group that no such feed can follow is no error.
    Ports,
}

/// Waits until the commits that the primary has acknowledged so far have taken effect.
///
/// # Errors
/// When that is not certain within `limit`.
pub async fn sync(cache: &Cache, scope: Scope, limit: Duration) -> Result<(), SyncError> {
    sync_to(cache, scope, None, limit).await.map(drop)
}

/// As [`sync`]. For [`Scope::Ports`], it returns a [position](forebay_origin::Snapshot::position)
/// up to which all commits have taken effect, or 0. `server` has the caller's commits, if it knows that.
///
/// # Errors
/// As for [`sync`].
pub async fn sync_to(
    cache: &Cache,
    scope: Scope,
    server: Option<&ServerId>,
    limit: Duration,
) -> Result<u64, SyncError> {
    let mut has_leader = true;
    let attempts = async {
        loop {
            has_leader = true;
            match attempt(cache, scope, server).await {
                Err(SyncError::NoLeader) => has_leader = false,
                outcome => return outcome.map(Option::unwrap_or_default),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };
    match tokio::time::timeout(limit, attempts).await {
        Ok(outcome) => outcome,
        Err(_) if has_leader && cache.core.is_in_touch() => Err(SyncError::Late(limit)),
        Err(_) => Err(SyncError::NoLeader),
    }
}

/// Answers another node's request. The answer is empty if the request has another format.
pub async fn answer(cache: &Cache, request: &[u8]) -> Vec<u8> {
    if request == super::epoch::QUESTION {
        return super::epoch::answer(cache).await;
    }
    let Some(scope) = scope_of(request) else { return Vec::new() };
    let server = server_in(&request[2..]);
    let outcome = tokio::time::timeout(LONGEST_FOR_PEERS, wait_as_leader(cache, scope, server.as_ref())).await;
    serde_json::to_vec(&outcome.unwrap_or(Err(SyncError::NoLeader))).unwrap_or_default()
}

/// The feeds for which another node's request waits.
pub fn scope_of(request: &[u8]) -> Option<Scope> {
    SCOPES.get(usize::from(*request.get(1)?)).copied()
}

/// The server that a port or another node has named. The text is empty if it is unknown.
pub fn server_in(text: &[u8]) -> Option<ServerId> {
    str::from_utf8(text).ok().filter(|text| !text.is_empty()).map(ServerId::from)
}

async fn attempt(cache: &Cache, scope: Scope, server: Option<&ServerId>) -> Result<Option<u64>, SyncError> {
    if !cache.core.is_frontend() {
        match wait_as_leader(cache, scope, server).await {
            Err(SyncError::NoLeader) => {}
            outcome => return outcome,
        }
    }
    let answer = ask_leader(cache, scope, server).ok_or(SyncError::NoLeader)?.await.map_err(|_| SyncError::NoLeader)?;
    serde_json::from_slice(&answer).unwrap_or(Err(SyncError::UnreadableAnswer))
}

fn ask_leader(cache: &Cache, scope: Scope, server: Option<&ServerId>) -> Option<PeerCall> {
    let head = [PeerTopic::Sync as u8, SCOPES.iter().position(|known| *known == scope)? as u8];
    call_leader(cache, &[&head, server.map(ServerId::to_string).unwrap_or_default().as_bytes()].concat())
}

/// While the cluster has no feed leader, a frontend asks any owner, which knows whether there are
/// feeds at all.
pub(in crate::cache) fn call_leader(cache: &Cache, request: &[u8]) -> Option<PeerCall> {
    let (cluster, topology) = (cache.core.cluster.as_ref()?, cache.core.topology.load());
    let leader = cluster.state().borrow().feed_leader().and_then(|number| topology.node(number));
    let asked = leader.or_else(|| topology.owner_of(0)).filter(|asked| Some(asked.number) != topology.number_here())?;
    Some(cluster.peers.call(&asked.peer_address, topology.epoch(), request, true))
}
