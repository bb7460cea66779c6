//! A sidecar's *local copies* of results, by which a hit stays on the host.
//!
//! **Invariant.** *A copy answers a read only while a node would hold back each commit that outdates it.*
//!
//! 1. The copies belong to a *holder* at one node, which tracks each key that is read in the holder's name.
//! 2. A task fetches the holder's invalidations. Its next request confirms them, after it has applied them.
//! 3. Copies are used only under a lease, which each barrier renews. The node grants it after the holder has
//!    confirmed the invalidations up to the barrier, so copies are as fresh as the cluster's entries.
//! 4. A commit waits for the holder's confirmation, or until the lease has ended.
//! 5. After any failure, the holder ends with all its copies, and a new one begins.

mod copies;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::Shared;
use crate::cluster::{Answer, COMMAND, Urgency};
use crate::moment::Moment;
use copies::Copies;

/// A node answers a request for invalidations within half a second, even if there are none.
const POLL_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The time limit of a release. Without one, the lease ends by itself.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(250);

/// The pause before the next holder, after one has ended and after a refusal.
const RESTART_PAUSE: Duration = Duration::from_millis(50);
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);

/// The least time between two barriers for a lease, which can be short while the node has none itself.
const LEAST_RENEWAL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct LocalCopies {
    /// The most bytes. 0 at a node.
    limit: usize,
    holder: ArcSwapOption<Holder>,
    /// Notified by a cached read that finds no holder.
    wanted: Notify,
}

pub(crate) struct Holder {
    pub(crate) name: Vec<u8>,
    pub(crate) copies: Mutex<Copies>,
    lease_ends: Moment,
    renewal_due: Moment,
    has_failed: CancellationToken,
}

impl LocalCopies {
    pub(crate) fn new(limit: usize) -> LocalCopies {
        LocalCopies { limit, holder: ArcSwapOption::empty(), wanted: Notify::new() }
    }

    /// The present holder. Without one, it asks for one.
    #[inline]
    pub(crate) fn holder(&self) -> Option<Arc<Holder>> {
        if self.limit == 0 {
            return None;
        }
        let holder = self.holder.load_full().filter(|holder| !holder.has_failed.is_cancelled());
        if holder.is_none() {
            self.wanted.notify_one();
        }
        holder
    }
}

impl Holder {
    /// Check it before a copy is looked up, because the thread may pause in between.
    #[inline]
    pub(crate) fn has_lease(&self) -> bool {
        self.lease_ends.elapsed().is_zero()
    }

    #[inline]
    pub(crate) fn needs_renewal(&self) -> bool {
        !self.renewal_due.elapsed().is_zero()
    }

    /// Notes the lease of a barrier that has begun at `began`.
    pub(crate) fn renew(&self, began: Instant, lease: Duration) {
        self.lease_ends.advance_to(began + lease);
        self.renewal_due.advance_to(began + (lease / 2).max(LEAST_RENEWAL_INTERVAL));
    }

    pub(crate) fn fail(&self) {
        self.has_failed.cancel();
    }
}

/// Keeps a holder while reads want one.
pub(crate) async fn hold(shared: &Shared) -> ! {
    loop {
        release(shared).await;
        shared.local.wanted.notified().await;
        let mut reply = Vec::new();
        let answer = shared.cluster.call(&[COMMAND, b"HOLD"], Urgency::Optional, POLL_TIMEOUT, &mut reply).await;
        let Ok(Answer::Value(name)) = answer else {
            tokio::time::sleep(REFUSAL_PAUSE).await;
            continue;
        };
        let ((lease_ends, renewal_due, has_failed), copies) =
            (Default::default(), Copies::new(shared.local.limit).into());
        let holder = Arc::new(Holder { name: name.to_vec(), copies, lease_ends, renewal_due, has_failed });
        shared.local.holder.store(Some(Arc::clone(&holder)));
        holder.has_failed.run_until_cancelled(follow(shared, &holder)).await;
        release(shared).await;
        tokio::time::sleep(RESTART_PAUSE).await;
    }
}

/// Drops all copies, and tells the node, so that no commit waits for their lease.
pub(crate) async fn release(shared: &Shared) {
    let Some(holder) = shared.local.holder.swap(None) else { return };
    holder.fail();
    shared.counters.local_bytes.store(0, Relaxed);
    let request = [COMMAND, b"RELEASE", &holder.name];
    let _ends_anyway = shared.cluster.call(&request, Urgency::Optional, RELEASE_TIMEOUT, &mut Vec::new()).await.is_ok();
}

/// Applies the holder's invalidations, and reports its hits. Returns after a failure.
async fn follow(shared: &Shared, holder: &Holder) {
    let (mut confirmed, mut reply) = (0_u64, Vec::new());
    loop {
        let hits = serde_json::to_vec(&holder.copies.lock().take_hits()).unwrap_or_default();
        let count = confirmed.to_string();
        let request = [COMMAND, b"CHANGES", &holder.name, count.as_bytes(), &hits];
        let answer = shared.cluster.call(&request, Urgency::LongPoll, POLL_TIMEOUT, &mut reply).await;
        let Ok(Answer::Strings(invalidations)) = answer else { return };
        let mut copies = holder.copies.lock();
        for invalidation in invalidations {
            copies.invalidate(invalidation);
            confirmed += 1;
        }
        shared.counters.local_bytes.store(copies.bytes() as u64, Relaxed);
    }
}
