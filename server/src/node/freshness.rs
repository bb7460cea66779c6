//! The state that keeps cached values fresh. [`crate::freshness`] explains it.

pub mod audits;
pub(crate) mod delays;
mod emptied;
pub mod horizon;
pub(crate) mod memory;
pub mod meter;
pub mod parts;
mod refreshes;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use forebay_origin::{Feed, FeedStatus, FeedView};
use parking_lot::Mutex;

use crate::guards::Guards;
use delays::Delays;
use memory::Memory;

/// The state that keeps this node's cached values fresh.
#[derive(Default)]
pub struct Freshness {
    pub memory: Memory,
    pub parts: parts::Parts,
    pub horizons: horizon::Horizons,
    pub audits: audits::Audits,
    pub refreshes: refreshes::Refreshes,
    pub emptied: emptied::EmptiedGroups,
    pub counts: FreshnessCounts,
    /// The delays from the commit of a change to its arrival at this node, by the clocks of the
    /// database and of this node.
    pub delays: Delays,
    /// All guards are on, except in tests.
    pub guards: Guards,
    /// This node has all states of the cluster that were committed before this time.
    pub caught_up_to: tokio::sync::Mutex<Option<std::time::Instant>>,
    /// Measures whether the cluster serves outdated values.
    pub meter: meter::Meter,
    /// The feeds that this node follows as the feed leader.
    followed: Mutex<Vec<(Feed, FeedView)>>,
    /// The log that the database keeps for a replication slot that no group needs, in bytes.
    leftover_bytes: AtomicU64,
}

/// Counters since the start, for changes and loads of the keys that this node owns.
#[derive(Debug, Default)]
pub struct FreshnessCounts {
    /// Changed keys that were reported.
    pub changed: AtomicU64,
    /// Entries that were removed.
    pub dropped: AtomicU64,
    /// Entries that stayed, because they were loaded after the change.
    pub survived: AtomicU64,
    /// Loads that had not seen a change, and were repeated.
    pub late: AtomicU64,
    /// The changes for which this node has finished a reverse query, as the feed leader.
    pub lookups: AtomicU64,
    /// Those of them that have invalidated a whole group.
    pub failed_lookups: AtomicU64,
    /// The most joins of these queries.
    pub(crate) most_joins: AtomicUsize,
    /// The statements of these queries.
    pub reverse_queries: AtomicU64,
    /// The barriers that this node has passed, as the feed leader.
    pub barriers: AtomicU64,
}

impl FreshnessCounts {
    /// The queries that an application without a cache would not need.
    pub fn feed_queries(&self) -> u64 {
        self.reverse_queries.load(Relaxed) + self.barriers.load(Relaxed)
    }
}

impl Freshness {
    /// The feeds that this node follows. Empty if it is not the feed leader.
    pub fn feeds(&self) -> Vec<(Feed, FeedStatus)> {
        let mut feeds = Vec::from_iter(self.followed.lock().iter().map(|(feed, view)| (*feed, view.status())));
        for (feed, status) in &mut feeds {
            status.unconfirmed_for = status.unconfirmed_for.max(self.horizons.lag(*feed).unwrap_or_default());
        }
        feeds
    }

    /// The log that the database keeps for a replication slot that no group needs, and that the
    /// feed leader cannot drop yet. `None` if there is no such slot, or if [`Self::feeds`] reports
    /// it.
    pub fn leftover_bytes(&self) -> Option<u64> {
        let is_followed = self.followed.lock().iter().any(|(feed, _)| *feed == Feed::Wal);
        Some(self.leftover_bytes.load(Relaxed)).filter(|bytes| *bytes > 0 && !is_followed)
    }

    pub(crate) fn view_of(&self, feed: Feed) -> Option<FeedView> {
        self.followed.lock().iter().find(|(known, _)| *known == feed).map(|(_, view)| view.clone())
    }

    pub(crate) fn set_leftover_bytes(&self, bytes: u64) {
        self.leftover_bytes.store(bytes, Relaxed);
    }

    pub(crate) fn follows(&self, feed: Feed, view: Option<FeedView>) {
        let mut followed = self.followed.lock();
        followed.retain(|(known, _)| *known != feed);
        followed.extend(view.map(|view| (feed, view)));
    }

    /// For each feed, the age of the oldest commit that may not have taken effect. Only the feed
    /// leader knows that of Kafka.
    pub fn lags(&self) -> impl Iterator<Item = (Feed, Duration)> {
        let feeds = self.feeds();
        [Feed::Wal, Feed::Notify, Feed::Kafka].into_iter().filter_map(move |feed| {
            let own = feeds.iter().find(|(known, _)| *known == feed).map(|(_, status)| status.unconfirmed_for);
            Some((feed, own.or_else(|| self.horizons.lag(feed))?))
        })
    }

    pub fn lag_ms(&self) -> u64 {
        self.lags().map(|(_, lag)| lag.as_millis() as u64).max().unwrap_or_default()
    }

    pub(crate) fn count(&self, counter: impl FnOnce(&FreshnessCounts) -> &AtomicU64) {
        counter(&self.counts).fetch_add(1, Relaxed);
    }
}
