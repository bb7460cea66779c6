//! The state and the counters of active compaction ([`crate::upkeep::compaction`]).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::Notify;

/// The state and the statistics of a node's compactions.
#[derive(Default)]
pub struct Compactions {
    /// Bytes that the next compaction should free. 0 if none is needed.
    pub(crate) goal: AtomicU64,
    pub(crate) needed: Notify,
    pub(crate) running: AtomicBool,
    pub(crate) looked_at: AtomicU64,
    pub(crate) moved: AtomicU64,
    pub(crate) nanos: AtomicU64,
}

impl Compactions {
    /// Sets the number of bytes to free, and starts a compaction unless it is 0.
    pub fn request(&self, goal: u64) {
        self.goal.store(goal, Relaxed);
        if goal > 0 {
            self.needed.notify_one();
        }
    }

    /// True if a compaction is under way.
    pub fn running(&self) -> bool {
        self.running.load(Relaxed)
    }

    /// Entries visited since the start.
    pub fn looked_at(&self) -> u64 {
        self.looked_at.load(Relaxed)
    }

    /// Blocks of memory moved since the start.
    pub fn moved(&self) -> u64 {
        self.moved.load(Relaxed)
    }

    /// Time spent on compactions since the start.
    pub fn time(&self) -> Duration {
        Duration::from_nanos(self.nanos.load(Relaxed))
    }
}
