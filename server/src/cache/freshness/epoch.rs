//! Lets a member catch up with all changes of the cluster's state that are committed by now.

use std::time::{Duration, Instant};

use crate::base::peer_topic::PeerTopic;
use crate::cache::Cache;

/// The request for the Raft leader's confirmed epoch.
pub const QUESTION: [u8; 2] = [PeerTopic::Sync as u8, u8::MAX - 1];

/// The longest wait for one leader, which may hang, and the pause before the next question.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Returns when this node's topology is at least as new as the call. Concurrent calls share a
/// question. The caller sets a time limit.
pub async fn catch_up(cache: &Cache) {
    let called = Instant::now();
    let mut caught_up_to = cache.freshness.caught_up_to.lock().await;
    while caught_up_to.is_none_or(|time| time <= called) {
        let asked = Instant::now();
        if let Ok(Some(epoch)) = tokio::time::timeout(ANSWER_TIMEOUT, ask_leader(cache)).await {
            let _never_closed = cache.core.changes.subscribe().wait_for(|own| *own >= epoch).await.is_ok();
            *caught_up_to = Some(asked);
        } else {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// The answer to [`QUESTION`].
pub async fn answer(cache: &Cache) -> Vec<u8> {
    serde_json::to_vec(&confirmed(cache).await).unwrap_or_default()
}

async fn confirmed(cache: &Cache) -> Option<u64> {
    Some(cache.core.member()?.membership.confirmed_state().await?.epoch())
}

async fn ask_leader(cache: &Cache) -> Option<u64> {
    let (leader, topology) = (cache.core.member()?.membership.leader()?, cache.core.topology.load_full());
    if Some(leader) == topology.number_here() {
        return confirmed(cache).await;
    }
    let call = cache.core.cluster.as_ref()?.peers.call(
        &topology.node(leader)?.peer_address,
        topology.epoch(),
        &QUESTION,
        true,
    );
    serde_json::from_slice(&call.await.ok()?).unwrap_or(Some(topology.epoch()))
}
