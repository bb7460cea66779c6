//! Follows one feed during a term of the feed leader, and recovers from panics.
//!
//! **Invariant.** *After a panic, no value is older than `--feed-down-ttl`, and no event stops a
//! feed for good.*
//!
//! 1. A failure makes the feed's groups [unfollowed](super::unfollowed) at once, which invalidates
//!    their entries. They are followed again when the feed works.
//! 2. After the first failure, the feed continues at its checkpoint, so it repeats the unconfirmed
//!    events.
//! 3. One of these events may cause the panic. So after a repeated failure, the feed skips all
//!    changes so far, and reports a gap.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_feed::{ChangeFeed, Checkpoint, FeedEvent};
use forebay_origin::Feed;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tracing::{error, warn};

use super::events::{EventHandler, Handled};
use crate::base::budget;
use crate::cache::groups::feed_facts;
use crate::cache::groups::one_line;

/// Pause before another attempt to follow a feed whose configuration does not work, or whose
/// reader has failed.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// The most events that wait for their commit to become visible, or for the owners of their keys. At this
/// limit the feed waits, and the database keeps the later changes. Events share one check of visibility,
/// so a feed catches up by at most this many for each round trip.
const MAX_EVENTS_AT_ONCE: usize = 256;

/// The most memory of unconfirmed events, in bytes. They are confirmed in order, so those of several
/// seconds gather behind a slow reverse query.
const MAX_UNCONFIRMED: usize = 32 << 20;

/// The approximate memory of an event under way, besides its keys.
const BYTES_OF_EVENT: usize = 4096;

/// A failure counts as repeated within this time after the last one. A feed can take minutes to
/// reach the same place in a large transaction again.
const REPEATED_WITHIN: Duration = Duration::from_secs(3600);

/// One feed in one term.
pub(super) struct Follower {
    handler: Arc<EventHandler>,
    feed: Feed,
    term: u64,
    failed_at: Mutex<Option<Instant>>,
    must_skip: AtomicBool,
}

impl Follower {
    pub(super) fn new(handler: &Arc<EventHandler>, feed: Feed, term: u64) -> Follower {
        Follower {
            handler: Arc::clone(handler),
            feed,
            term,
            failed_at: Mutex::new(None),
            must_skip: AtomicBool::new(false),
        }
    }

    /// Runs until the future is dropped.
    pub(super) async fn run(self: Arc<Self>) {
        let (cache, feed) = (&self.handler.driver.cache, self.feed);
        let Some(origin) = &cache.origin else { return };
        let mut reported = None;
        if let Some(member) = cache.core.member() {
            feed_facts::apply(origin, &member.state()).await;
        }
        loop {
            let mut config = forebay_feed::FeedConfig::of(origin, self.term, self.checkpoint());
            config.sends_marks = true;
            config.aside = Arc::clone(&cache.migrations.tables);
            if feed == Feed::Wal {
                config.temporary_slots = cache.freshness.temporary_slots.clone();
            }
            config.max_bytes = budget::QUEUE.up_to(config.max_bytes);
            match forebay_feed::follow(origin, feed, config) {
                Ok(followed) => {
                    cache.freshness.follows(feed, Some(followed.view()));
                    handle_all(&self.handler, feed, followed).await;
                    // The events end only if the task that reads them has failed.
                    self.note_failure();
                }
                Err(diagnostic) => {
                    let diagnostic = one_line(&diagnostic);
                    if reported.as_ref() != Some(&diagnostic) {
                        error!(feed = feed.as_str(), "the change feed cannot be followed: {diagnostic}");
                    }
                    reported = Some(diagnostic);
                }
            }
            tokio::time::sleep(REFUSED_PAUSE).await;
        }
    }

    /// Shows a panic in the feed's status, and has the feed's groups declared unfollowed.
    pub(super) fn note_failure(&self) {
        if let Some(view) = self.handler.driver.cache.freshness.view_of(self.feed) {
            view.fail("its task has failed with an internal error");
        }
        self.handler.note_failure(self.feed);
        let is_repeated =
            self.failed_at.lock().replace(Instant::now()).is_some_and(|at| at.elapsed() < REPEATED_WITHIN);
        self.must_skip.store(is_repeated, Relaxed);
        if is_repeated {
            warn!(
                feed = self.feed.as_str(),
                "the change feed has failed again, so it skips the changes so far, and invalidates its groups instead"
            );
        }
    }

    fn checkpoint(&self) -> Option<Checkpoint> {
        let checkpoint = self.handler.checkpoint(self.feed)?;
        Some(if self.must_skip.load(Relaxed) { checkpoint.without_position() } else { checkpoint })
    }
}

/// Applies the events of a feed, several at a time, and confirms them in order.
async fn handle_all(handler: &Arc<EventHandler>, feed: Feed, mut events: ChangeFeed) {
    let (mut handling, mut rules) = (FuturesOrdered::new(), events.derived());
    let (places, mut unconfirmed) = (Arc::new(Semaphore::new(MAX_EVENTS_AT_ONCE)), 0);
    let agree = |rules| handler.agree_on_rules(feed, rules).map(|handled| (handled, 0)).boxed();
    loop {
        let next = async { Arc::clone(&places).acquire_owned().await.ok().zip(events.next().await) };
        tokio::select! {
            Some((handled, bytes)) = handling.next(), if !handling.is_empty() => {
                unconfirmed -= bytes;
                match handled {
                    Handled::UpTo(Some(position)) => events.confirm(position),
                    Handled::UpTo(None) => {}
                    Handled::Mark(at) => handler.driver.cache.freshness.watermarks.set_mark(feed, at),
                    Handled::Barrier(barrier) => events.pass(barrier),
                }
            }
            Ok(()) = rules.changed() => handling.push_back(agree(rules.clone())),
            next = next, if unconfirmed < budget::QUEUE.up_to(MAX_UNCONFIRMED) => {
                let Some((place, event)) = next else { return };
                // New rules come before the events that follow them, so that a barrier waits for them.
                if rules.has_changed().unwrap_or_default() {
                    rules.mark_unchanged();
                    handling.push_back(agree(rules.clone()));
                }
                let bytes = BYTES_OF_EVENT + if let FeedEvent::Change(change) = &event { change.weight() } else { 0 };
                unconfirmed += bytes;
                handling.push_back(handler.handle(feed, event, place).map(move |handled| (handled, bytes)).boxed());
            }
        }
    }
}
