//! A sidecar without clients, for the simulator, whose database has neither SQL nor Postgres' protocol.
//! Its barriers, commits and local copies are those of any port.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_origin::{QueryDigest, WireResult, key_of};
use futures_util::future::join;

use crate::clock::ReadTimes;
use crate::cluster::{COMMAND, OFFER_TIMEOUT, Urgency, facts};
use crate::results::NoResult;
use crate::{PortConfig, Shared, local};

/// A port whose caller plays the connections.
pub struct BarePort(Arc<Shared>);

impl BarePort {
    pub fn new(config: PortConfig) -> BarePort {
        BarePort(Arc::new(Shared::new(config)))
    }

    /// Runs the port's own tasks.
    pub async fn run(&self) -> ! {
        join(facts::poll(&self.0), local::hold(&self.0)).await.0
    }

    /// The cached rows of a query. `None` if Postgres must answer.
    pub async fn read(&self, definition: &str, parameters: &str) -> Option<Bytes> {
        let (shared, mut reply) = (&self.0, Vec::new());
        let key = key_of(QueryDigest::of(definition).handle(&[]).as_bytes(), parameters.as_bytes()).ok()?;
        if shared.facts.note_use() {
            shared.facts.refresh(false).await;
        }
        let switches = shared.facts.knowledge().as_ref()?.switches;
        shared.await_barrier(switches).await.then_some(())?;
        let holder = shared.local.holder();
        let copy = holder.as_ref().and_then(|holder| shared.local_copy(holder, &key, &ReadTimes::default()));
        shared.counters.local_hits.fetch_add(copy.is_some().into(), Relaxed);
        let found = if let Some(copy) = &copy { Ok(&copy[..]) } else { shared.fetch(&key, holder, &mut reply).await };
        if let Err(NoResult::NotCached) = found {
            let offer = [COMMAND, b"OFFER", &key, definition.as_bytes(), b"", b""];
            shared.cluster.call(&offer, Urgency::Optional, OFFER_TIMEOUT, &mut Vec::new()).await.ok()?;
        }
        let result = WireResult::split(found.ok()?)?;
        shared.note_hit(&result, switches);
        Some(Bytes::copy_from_slice(result.rows))
    }

    /// Notes that a client gets rows from Postgres.
    pub fn relay(&self) {
        self.0.note_sign(true);
    }

    /// Holds the reply to a commit that `server` has taken. False if the cluster may not have confirmed it.
    pub async fn commit(&self, server: &str) -> bool {
        let unconfirmed = || self.0.counters.unconfirmed_commits.load(Relaxed);
        let before = unconfirmed();
        self.0.note_sign(false);
        self.0.await_commit(Some(server), false).await;
        unconfirmed() == before
    }

    /// See [`Port::release_local_copies`](crate::Port::release_local_copies).
    pub async fn release_local_copies(&self) {
        local::release(&self.0).await;
    }
}
