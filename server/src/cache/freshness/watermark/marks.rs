//! The moments up to which all commits have taken effect. [`crate::cache::freshness::watermark`]
//! explains them.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::time::{Duration, Instant};

use forebay_origin::Feed;
use forebay_store::UnixMillis;
use parking_lot::Mutex;

/// The feeds that send marks.
pub(crate) const MARKED: [Feed; 2] = [Feed::Wal, Feed::Notify];

/// A watermark can be this old although the feed keeps up, because marks come once a second.
const MARK_RESOLUTION: Duration = Duration::from_secs(3);

pub(crate) struct Watermarks {
    /// For each feed that a group uses.
    pub(crate) feeds: Mutex<[Option<Watermark>; 3]>,
    /// Held while feeds are declared lapsed.
    pub(crate) enforcing: Mutex<()>,
    /// The time of day at which the next feed lapses, unless its watermark advances.
    pub(crate) due: AtomicI64,
    pub(crate) lapsed: [AtomicBool; 3],
    /// For each feed that has lapsed, the greatest [`Watermark::overdue`] since then, in
    /// milliseconds.
    pub(super) overdue_ms: [AtomicU64; 3],
}

#[derive(Clone, Copy)]
pub(crate) struct Watermark {
    watched_since: Instant,
    /// The latest mark that has taken effect.
    pub(crate) mark: Option<Instant>,
    /// The last time at which the primary did not answer.
    pub(super) outage: Option<Instant>,
    /// The last time at which the feed was paused, until a later mark has taken effect.
    pause: Option<Instant>,
}

impl Watermarks {
    /// Notes that the commits before `mark` have taken effect. An earlier mark takes the later ones
    /// back, because they may have come from a former primary.
    pub(crate) fn set_mark(&self, feed: Feed, mark: Instant) {
        if let Some(watermark) = &mut self.feeds.lock()[feed as usize] {
            watermark.mark = Some(mark);
            watermark.pause.take_if(|pause| *pause < mark);
        }
    }

    /// Notes that the feeds are paused now.
    pub(super) fn note_pause(&self) {
        for watermark in self.feeds.lock().iter_mut().flatten() {
            watermark.pause = Some(Instant::now());
        }
    }

    /// True if the feed is so far behind that this node does not rely on it.
    pub(crate) fn has_lapsed(&self, feed: Feed) -> bool {
        self.lapsed[feed as usize].load(Relaxed)
    }

    /// As [`Self::has_lapsed`], unless `stale_if_error` lets a group keep its entries.
    pub(crate) fn has_lapsed_for(&self, feed: Feed, stale_if_error: Option<Duration>) -> bool {
        self.has_lapsed(feed) && stale_if_error.is_none_or(|allowed| allowed <= self.overdue(feed))
    }

    pub(super) fn overdue(&self, feed: Feed) -> Duration {
        Duration::from_millis(self.overdue_ms[feed as usize].load(Relaxed))
    }

    /// The age of the watermark, or zero if the feed keeps up. `None` if the feed has no watermark.
    pub(crate) fn lag(&self, feed: Feed) -> Option<Duration> {
        let age = self.feeds.lock()[feed as usize]?.age();
        Some(if age > MARK_RESOLUTION { age } else { Duration::ZERO })
    }
}

impl Watermark {
    pub(super) fn new() -> Watermark {
        Watermark { watched_since: Instant::now(), mark: None, outage: None, pause: None }
    }

    /// True from a pause until the first mark after it.
    pub(super) fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    fn age(&self) -> Duration {
        self.mark.unwrap_or(self.watched_since).elapsed()
    }

    /// How old the entries can be. It has no limit for a paused feed.
    pub(crate) fn exposure(&self) -> Duration {
        if self.is_paused() { Duration::MAX } else { self.age() }
    }

    /// The `stale_if_error` that a group needs to keep its entries beyond the `allowed` age. None
    /// is enough once the primary has answered for that long.
    pub(super) fn overdue(&self, allowed: Duration) -> Duration {
        let is_outage = self.outage.is_some_and(|outage| outage.elapsed() < allowed);
        if is_outage { self.exposure().saturating_sub(allowed) } else { Duration::MAX }
    }
}

impl Default for Watermarks {
    fn default() -> Watermarks {
        let (feeds, enforcing, lapsed, overdue_ms) = Default::default();
        Watermarks { feeds, enforcing, due: UnixMillis::MAX.into(), lapsed, overdue_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mark_from_after_a_pause_ends_it() {
        let (watermarks, before) = (Watermarks::default(), Instant::now());
        watermarks.feeds.lock()[Feed::Wal as usize] = Some(Watermark::new());
        let exposure_after = |mark| {
            watermarks.set_mark(Feed::Wal, mark);
            watermarks.feeds.lock()[Feed::Wal as usize].unwrap().exposure()
        };
        watermarks.note_pause();
        assert_eq!(exposure_after(before), Duration::MAX);
        assert!(exposure_after(Instant::now() + MARK_RESOLUTION) < Duration::MAX);
    }
}
