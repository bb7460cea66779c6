//! The conditions of the cluster that [`crate::cluster::health`] has found.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// The results of [`crate::cluster::health::watch`].
#[derive(Default)]
pub struct Health {
    pub(crate) has_settled: AtomicBool,
    pub(crate) stalled_seconds: AtomicU64,
}

impl Health {
    /// True once all slots were in place with this process as a member. It stays true, so that the
    /// failure of another node does not make this one look unhealthy.
    pub fn has_settled(&self) -> bool {
        self.has_settled.load(Relaxed)
    }

    /// The time for which replicas of this node's slots have waited without any progress.
    pub fn stalled_seconds(&self) -> u64 {
        self.stalled_seconds.load(Relaxed)
    }
}
