//! The conditions of the cluster and of this process that operators must know of.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use forebay_cluster::{ClusterState, SLOT_COUNT};
use parking_lot::Mutex;

/// A loss is reported for this long.
const LOSS_REPORTED: Duration = Duration::from_secs(3600);

/// The results of [`crate::core::member::risks::watch`] and of other checks.
#[derive(Default)]
pub struct Health {
    pub(crate) has_settled: AtomicBool,
    /// The last state that [`Self::is_settled`] has checked, and its result.
    settled: Mutex<(Weak<ClusterState>, bool)>,
    pub(crate) stalled_seconds: AtomicU64,
    /// The time of the last loss, and the slots of all recent ones.
    loss: Mutex<Option<(Instant, u64)>>,
    /// Names both databases, while another member reaches a different one.
    pub(crate) other_origin: Mutex<Option<String>>,
    /// The last time at which this process lost its lease because it did not run.
    pub(crate) starved_at: Mutex<Option<Instant>>,
    pub(crate) starvations: AtomicU64,
}

impl Health {
    /// The slots that have lost data recently.
    pub fn lost_slots(&self) -> u64 {
        self.loss.lock().filter(|(at, _)| at.elapsed() < LOSS_REPORTED).map_or(0, |(_, slots)| slots)
    }

    pub(crate) fn note_loss(&self, slots: u64) {
        let slots = (self.lost_slots() + slots).min(SLOT_COUNT.into());
        *self.loss.lock() = Some((Instant::now(), slots));
    }

    /// True once all slots were in place with this process as a member. It stays true, so that the
    /// failure of another node does not make this one look unhealthy.
    pub fn has_settled(&self) -> bool {
        self.has_settled.load(Relaxed)
    }

    /// As [`ClusterState::is_settled`], which visits all slots, but only once for each state.
    pub fn is_settled(&self, state: &Arc<ClusterState>) -> bool {
        let mut settled = self.settled.lock();
        if settled.0.as_ptr() != Arc::as_ptr(state) {
            *settled = (Arc::downgrade(state), state.is_settled());
        }
        settled.1
    }

    /// The time for which replicas of this node's slots have waited without any progress.
    pub fn stalled_seconds(&self) -> u64 {
        self.stalled_seconds.load(Relaxed)
    }
}
