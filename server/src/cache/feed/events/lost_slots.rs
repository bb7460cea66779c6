//! Lets changes pass slots that wait for a node.
//!
//! **Invariant.** *A slot that a change has skipped never has a value from before the change.*
//!
//! 1. The change is visible in the database before a majority confirms that the slot is lost. So
//!    each later owner begins its loads after that.
//! 2. The next owner of a lost slot has no loaded entries ([`crate::replication::Host::drop_rows`]).

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use forebay_cluster::{ClusterState, slot_of};

use super::EventHandler;
use super::changes::request;

/// The last confirmed state, and the time at which it was asked for.
pub(super) type Confirmed = tokio::sync::Mutex<Option<(Instant, Arc<ClusterState>)>>;

impl EventHandler {
    /// Runs a request with those of `keys` whose slots are not lost.
    pub(super) async fn run_for_served(&self, head: &[&str], keys: &[Bytes]) -> Result<Bytes, String> {
        let cache = &self.driver.cache;
        let any_is_lost = |keys: &[Bytes]| {
            let topology = cache.core.topology.load();
            keys.iter().any(|key| topology.is_lost(slot_of(key)))
        };
        let mut served = Cow::Borrowed(keys);
        if any_is_lost(keys) {
            let state = Box::pin(self.confirmed_state()).await?;
            served.to_mut().retain(|key| !state.slot(slot_of(key)).is_lost());
        }
        if served.is_empty() {
            return Ok(Bytes::new());
        }
        let request = request(head, &served);
        let next_loss = async { cache.core.changes.subscribe().wait_for(|_| any_is_lost(&served)).await.is_ok() };
        tokio::select! {
            biased;
            reply = self.run(&request) => reply,
            true = next_loss => Err("a slot waits for its node".to_owned()),
        }
    }

    /// A state that is at least as new as this call. Concurrent changes share a confirmation.
    pub(super) async fn confirmed_state(&self) -> Result<Arc<ClusterState>, String> {
        let called = Instant::now();
        let mut last = self.confirmed.lock().await;
        if let Some((_, state)) = last.as_ref().filter(|(asked, _)| *asked > called) {
            return Ok(Arc::clone(state));
        }
        let (asked, member) = (Instant::now(), self.driver.cache.core.member().ok_or("this node has no cluster")?);
        let state = member.membership.confirmed_state().await.ok_or("no majority confirms this leader")?;
        *last = Some((asked, Arc::clone(&state)));
        Ok(state)
    }
}
