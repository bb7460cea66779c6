//! Removes cached values that the database has replaced.
//!
//! One node, the *feed leader*, reads the changes that are committed in the database
//! ([`crate::cache::feed`]). It reports each changed key to the key's owner (`FOREBAY.CHANGED`).
//! The owner removes the entry, and replies when the replicas have removed it, too. When the owners
//! of all keys of a transaction have replied, the feed leader confirms the transaction to the
//! database. From then on, the database need not keep the change for the feed. If a feed leader
//! dies, the next one gets all unconfirmed changes again.
//!
//! # Why no outdated value is stored afterwards
//!
//! A load may read its row before a commit, and return after the entry was removed. It would then
//! store an outdated value. To prevent this, each load also reads its statement's snapshot, and the
//! owner remembers which transactions have changed each key ([`recent`]):
//!
//! 1. *A loaded value must include the remembered changes.* It is stored under the lock of the
//!    key's shard, and only if its snapshot sees every transaction that is remembered for the key.
//!    Otherwise the load is repeated at the primary, because a replica of the database may have
//!    been behind. A load from such a replica must also have seen everything that earlier loads of
//!    the key saw, because they may have seen a change that the feed has not reported yet. If a
//!    change is reported only after the value was stored, it removes the entry. The lock puts the
//!    change and the load in order.
//! 2. *Forgotten changes are covered by a floor.* Memory is limited. When a change is forgotten,
//!    its slot gets a *floor*. A load passes the floor if it read the primary and began after the
//!    floor was set. It also passes if every forgotten transaction had ended before its snapshot.
//!    Other loads are not stored. A node that takes a slot over does not know the slot's earlier
//!    changes, so it gives the slot a floor. Therefore remembered changes need not move with slots.
//! 3. *Changes that the feed has missed invalidate whole groups.* After a gap in the feed, or when
//!    a change concerns a whole group, the cluster agrees on a new generation of the group
//!    (`StateChange::Record`). Each node first gives every slot a floor, because a replica of the
//!    database may not have the missed changes yet. Then it uses the new generation: all earlier
//!    entries of the group are dropped before they are used ([`crate::cache::groups`]).
//! 4. *A change without a transaction id* makes the loads of its key that are under way invalid, as
//!    a client's write does. It also gives the slot a floor. Some Kafka messages are such changes.
//! 5. *A change that the database has undone is forgotten.* After a restore or a failover, no load
//!    would ever see its transaction. A load from the primary shows this if it began after the
//!    report. The slot then gets a floor. A commit that is not visible yet looks the same, so the
//!    feed leader reports such a commit again when it is visible.
//! 6. *After `FOREBAY.INVALIDATE`, a read replica cannot bring the old value back.* The slot gets a
//!    floor that only loads from read replicas have to pass, in all groups.
//! 7. *A change that names a part of a group* is remembered under the part's name ([`parts`]). Keys
//!    that a reverse query finds are reported with the transaction of their change, like other
//!    keys.
//! 8. *A key that changes would name in another spelling is never stored.* Its requests use only a
//!    load that has begun after them.
//!
//! An entry stays if its own load has already seen the change. So a change that is reported twice,
//! or just after the load, causes no second load.
//!
//! [`recent`]: crate::cache::freshness::recent

pub mod audit;
pub mod bypass;
mod changed;
mod delays;
mod emptied;
pub mod epoch;
pub mod fill;
pub mod meter;
pub mod parts;
pub(crate) mod recent;
mod refreshes;
pub mod sweep;
pub mod sync;
pub mod watermark;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use forebay_feed::{FeedStatus, FeedView, TemporarySlots};
use forebay_origin::Feed;
use parking_lot::Mutex;

use delays::Delays;
use recent::RecentChanges;

pub use changed::{ReportedChange, apply};

/// The state that keeps this node's cached values fresh.
#[derive(Default)]
pub struct Freshness {
    pub recent: RecentChanges,
    pub bypass: bypass::BypassState,
    pub parts: parts::index::PartIndex,
    pub(super) watermarks: watermark::marks::Watermarks,
    pub audits: audit::results::Audits,
    pub(super) refreshes: refreshes::Refreshes,
    pub emptied: emptied::EmptiedGroups,
    pub counts: FreshnessCounts,
    /// The delays from the commit of a change to its arrival at this node, by the clocks of the
    /// database and of this node.
    pub delays: Delays,
    /// This node has all states of the cluster that were committed before this time.
    caught_up_to: tokio::sync::Mutex<Option<std::time::Instant>>,
    /// Measures whether the cluster serves outdated values.
    pub meter: meter::samples::Meter,
    /// The feeds that this node follows as the feed leader.
    followed: Mutex<Vec<(Feed, FeedView)>>,
    /// The slot of the feed `wal`, if it would end with this process.
    pub(crate) temporary_slots: TemporarySlots,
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
    pub(super) fn new(has_origin: bool) -> Freshness {
        Freshness { recent: RecentChanges::new(has_origin), ..Freshness::default() }
    }

    /// The feeds that this node follows. Empty if it is not the feed leader.
    pub fn feeds(&self) -> Vec<(Feed, FeedStatus)> {
        let mut feeds = Vec::from_iter(self.followed.lock().iter().map(|(feed, view)| (*feed, view.status())));
        for (feed, status) in &mut feeds {
            status.unconfirmed_for = status.unconfirmed_for.max(self.watermarks.lag(*feed).unwrap_or_default());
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
            Some((feed, own.or_else(|| self.watermarks.lag(feed))?))
        })
    }

    pub fn lag_ms(&self) -> u64 {
        self.lags().map(|(_, lag)| lag.as_millis() as u64).max().unwrap_or_default()
    }
}
