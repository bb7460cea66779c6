//! The state and the counters of active compaction ([`crate::upkeep::compaction`]).

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use forebay_store::Compaction;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The state and the statistics of a node's compactions.
#[derive(Default)]
pub struct Compactions {
    /// Bytes that the next compaction should free. 0 if none is needed.
    pub(crate) goal: AtomicU64,
    pub(crate) needed: Notify,
    /// The compaction under way, and the bytes of all holes at its beginning.
    pub(crate) present: Mutex<Option<(Compaction, u64)>>,
    /// The bytes of the holes that the last compaction could not have closed. They lie in memory
    /// outside the store, at the ends of pages, and in the last page of each size of blocks.
    pub(crate) lasting_holes: AtomicU64,
    /// No compaction begins before this time, because the last ones have gained little.
    pub(crate) rests_until: AtomicI64,
    /// The number of compactions in a row that have gained little.
    pub(crate) futile: AtomicU32,
    /// The bytes that requests have evicted since one of them has checked the resident memory.
    pub(crate) evicted_since_check: AtomicU64,
    pub(crate) running: AtomicBool,
    pub(crate) looked_at: AtomicU64,
    pub(crate) moved: AtomicU64,
    pub(crate) nanos: AtomicU64,
}

impl Compactions {
    /// Sets the number of bytes to free, and starts a compaction unless it is 0.
    pub fn request(&self, goal: u64) {
        self.goal.store(goal, Relaxed);
        if goal > 0 || self.running() {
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
