//! The state of evictions ([`crate::upkeep::eviction`]).

use std::sync::atomic::AtomicBool;

use forebay_cluster::NodeNumber;
use forebay_store::UnixMillis;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::Notify;

use crate::system::log_limit::LogLimit;

/// The state of a node's evictions.
#[derive(Default)]
pub struct Evictions {
    /// Notified when memory is short.
    pub(crate) needed: Notify,
    /// Lock order: this lock, then a shard's.
    pub(crate) shares: Mutex<Shares>,
    /// True if the last request that has evicted could not make room.
    pub(crate) has_failed: AtomicBool,
    pub(crate) losses: LogLimit<1>,
}

/// The owners that should evict, according to their shares of this node's memory.
#[derive(Default)]
pub(crate) struct Shares {
    pub(crate) counted_at: UnixMillis,
    /// The peers that should evict.
    pub(crate) peers: SmallVec<[NodeNumber; 4]>,
    /// True if this node should evict its own entries.
    pub(crate) is_own_turn: bool,
    /// True if this node owns entries that it may evict.
    pub(crate) has_own: bool,
}
