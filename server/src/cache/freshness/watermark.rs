//! Limits how old a served value can be.
//!
//! **Invariant.** *No node serves a loaded value more than [`limit`] after a commit has replaced
//! it.* Only `stale_if_error` extends this time.
//!
//! 1. A feed sends a mark after the events of all commits up to a moment. When these have taken
//!    effect on all nodes, that moment is the feed's *watermark*.
//! 2. Other nodes ask the feed leader for the watermark's age, and count it from the time of their
//!    question. So only monotonic clocks matter, and a slow answer errs on the safe side.
//! 3. When the watermark nears the limit, the feed *lapses* at this node. The node drops the loaded
//!    entries that would live longer than `--feed-down-ttl`, and gives new ones that lifetime. It
//!    needs no other node for that.
//! 4. Requests check the time, too, because they may come before any timer after a pause of the
//!    process.
//! 5. Lifetimes go by the time of day. When it steps back, or at a new owner whose clock is behind,
//!    entries that would live for longer than `--feed-down-ttl` from now are dropped.
//! 6. A paused feed has lapsed until its first mark after the pause. Otherwise the time of the pause
//!    could make it lapse just after `forebay feed resume`, with a false alarm.
//! 7. A primary that does not answer may still commit, so the feed lapses as usual. A group with
//!    `stale_if_error` keeps its entries for that much longer, unless the primary answers.

pub(super) mod marks;

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::{Duration, Instant};

use forebay_origin::{Feed, Origin, Rules, length};
use forebay_store::{Stamp, UnixMillis};
use tracing::warn;

use super::sweep::revalidate_all;
use super::sync;
use crate::base::clock::ClockSteps;
use crate::base::guards::Guard;
use crate::base::peer_topic::PeerTopic;
use crate::base::{beat, stall};
use crate::cache::Cache;
use marks::{MARKED, Watermark};

/// The request for the ages of the watermarks.
pub const QUESTION: [u8; 2] = [PeerTopic::Sync as u8, u8::MAX];

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// With a shorter limit, a feed that keeps up could lapse between two marks.
pub(super) const LEAST_LIMIT: Duration = Duration::from_secs(5);

/// A feed lapses this long before the limit. That covers the leases of other nodes, and the delay
/// of an asynchronous commit.
const LAPSE_MARGIN: Duration = Duration::from_secs(1);

/// NTP corrects a smaller error without a step.
const CLOCK_STEP: Duration = Duration::from_millis(128);

/// The longest wait for the feed leader, and for the primary.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The longest wait for another thread that marks the slots, which takes some milliseconds.
const LOCK_WAIT: Duration = Duration::from_millis(200);

pub fn limit(origin: &Origin) -> Duration {
    origin.unfollowed_ttl().max(LEAST_LIMIT)
}

/// Call it before requests that have just arrived.
#[inline]
pub fn check(cache: &Cache, now: UnixMillis) {
    // During a stall, this thread may hold a lock of the store.
    if now >= cache.freshness.watermarks.due.load(Acquire) && !stall::is_on() {
        enforce(cache);
    }
}

/// The longest lifetime of a group's new entries. `None` while a feed reports all its changes.
pub(super) fn longest_lifetime(cache: &Cache, rules: &Rules) -> Option<Duration> {
    rules.unfollowed_ttl.or_else(|| {
        let (origin, feed) = (cache.origin.as_ref()?, rules.group.change_feed()?);
        let is_elsewhere = || MARKED.contains(&feed) && origin.loads_are_unfollowed();
        let has_lapsed = cache.freshness.watermarks.has_lapsed_for(feed, rules.stale_if_error);
        (has_lapsed || rules.lacks_ttl() || is_elsewhere()).then(|| origin.unfollowed_ttl())
    })
}

/// True if a loaded entry relies on a feed that does not follow its group.
pub(super) fn lives_too_long(cache: &Cache, rules: &Rules, entry: Stamp) -> bool {
    let lifetime = || {
        entry
            .deadline
            .zip(entry.filled_at)
            .map(|(deadline, filled_at)| deadline - filled_at.min(cache.core.clock.unix_millis()))
    };
    longest_lifetime(cache, rules)
        .is_some_and(|longest| lifetime().is_none_or(|it| it > longest.as_millis() as UnixMillis))
}

/// The answer to [`QUESTION`].
pub fn answer(cache: &Cache) -> Vec<u8> {
    let watermarks = *cache.freshness.watermarks.feeds.lock();
    serde_json::to_vec(&MARKED.map(|feed| Some(watermarks[feed as usize]?.mark?.elapsed()))).unwrap_or_default()
}

/// Keeps the watermarks up to date, and enforces the limit.
pub async fn watch(cache: Arc<Cache>) -> ! {
    let Some(origin) = &cache.origin else { std::future::pending().await };
    let enforcing = || async {
        select_feeds(&cache, origin);
        enforce(&cache);
    };
    tokio::join!(
        repeat(enforcing),
        repeat(|| ask_leader(&cache)),
        probe_primary(&cache, origin),
        watch_clock(&cache, origin)
    )
    .0
}

async fn watch_clock(cache: &Cache, origin: &Origin) -> ! {
    let (mut ticks, own) = (beat::every(CHECK_INTERVAL), ClockSteps::default());
    let steps = cache.core.member().map_or(&own, |member| &member.replication.clock_steps);
    loop {
        let has_stepped_back = steps.take_backward() > CLOCK_STEP;
        if has_stepped_back && origin.groups().rules().any(|rules| longest_lifetime(cache, rules).is_some()) {
            revalidate_all(cache);
        }
        ticks.tick().await;
    }
}

async fn repeat<F: Future>(step: impl Fn() -> F) -> ! {
    let mut ticks = beat::every(CHECK_INTERVAL);
    loop {
        ticks.tick().await;
        step().await;
    }
}

fn select_feeds(cache: &Cache, origin: &Origin) {
    let (groups, mut watermarks) = (origin.groups(), cache.freshness.watermarks.feeds.lock());
    for feed in MARKED {
        let is_watched = groups.answered_user_of(feed).is_some();
        watermarks[feed as usize] = watermarks[feed as usize].or_else(|| Some(Watermark::new())).filter(|_| is_watched);
    }
}

async fn ask_leader(cache: &Cache) -> Option<()> {
    let (watermarks, asked) = (&cache.freshness.watermarks, Instant::now());
    MARKED.into_iter().find_map(|feed| watermarks.lag(feed))?;
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, sync::call_leader(cache, &QUESTION)?).await.ok()?.ok()?;
    let ages: Vec<Option<Duration>> = serde_json::from_slice(&answer).ok()?;
    for (feed, age) in MARKED.into_iter().zip(ages) {
        if let Some(mark) = age.and_then(|age| asked.checked_sub(age)) {
            watermarks.set_mark(feed, mark);
        }
    }
    Some(())
}

/// Finds out whether `stale_if_error` applies.
async fn probe_primary(cache: &Cache, origin: &Origin) -> ! {
    let (watermarks, half, mut ticks) = (&cache.freshness.watermarks, limit(origin) / 2, beat::every(CHECK_INTERVAL));
    let is_at_risk = |feed| {
        let is_behind = watermarks.feeds.lock()[feed as usize].is_some_and(|it| it.exposure() >= half);
        is_behind && next_stale_if_error(origin, feed, watermarks.overdue(feed)).is_some()
    };
    let (timeout, mut is_down) = (ANSWER_TIMEOUT.min(half - LAPSE_MARGIN - CHECK_INTERVAL), false);
    loop {
        let answered = origin.queries_of_primary();
        ticks.tick().await;
        // The probes go on until the primary is back, so that the feed has the whole limit to
        // connect.
        if is_down || MARKED.into_iter().any(is_at_risk) {
            let accepts = tokio::time::timeout(timeout, origin.primary_answers()).await.unwrap_or(false);
            is_down = !accepts && origin.queries_of_primary() == answered;
            for watermark in watermarks.feeds.lock().iter_mut().flatten().filter(|_| is_down) {
                watermark.outage = Some(Instant::now());
            }
        }
    }
}

/// The shortest `stale_if_error` above `overdue` among the groups of a feed.
fn next_stale_if_error(origin: &Origin, feed: Feed, overdue: Duration) -> Option<Duration> {
    let groups = origin.groups();
    let own = groups.rules().filter(|rules| rules.group.change_feed() == Some(feed));
    own.filter_map(|rules| rules.stale_if_error).filter(|allowed| *allowed > overdue).min()
}

#[cold]
fn enforce(cache: &Cache) {
    let (watermarks, Some(origin)) = (&cache.freshness.watermarks, &cache.origin) else { return };
    // The holder of the lock may be waiting for the shards of a long script.
    let Some(_alone) = watermarks.enforcing.try_lock_for(LOCK_WAIT) else { return };
    if origin.feeds_paused().load(Relaxed) {
        watermarks.note_pause();
    }
    let deadline = |left: Duration| cache.core.clock.unix_millis().saturating_add(left.as_millis() as UnixMillis);
    let deadlines = MARKED.into_iter().filter_map(|feed| enforce_for(cache, origin, feed).map(deadline));
    watermarks.due.store(deadlines.min().unwrap_or(UnixMillis::MAX), Release);
}

/// Drops the entries that a feed has left too old. Returns the time until the next ones are.
fn enforce_for(cache: &Cache, origin: &Origin, feed: Feed) -> Option<Duration> {
    let watermarks = &cache.freshness.watermarks;
    let watermark = watermarks.feeds.lock()[feed as usize];
    // A feed that hovers around the limit must not empty its groups again and again.
    let allowed = if watermarks.has_lapsed(feed) { limit(origin) / 2 } else { limit(origin) - LAPSE_MARGIN };
    let left = watermark.map(|watermark| allowed.saturating_sub(watermark.exposure()));
    let has_lapsed = left == Some(Duration::ZERO) && cache.core.guards.has(Guard::Watermark);
    let Some(watermark) = watermark.filter(|_| has_lapsed) else {
        watermarks.lapsed[feed as usize].store(false, Relaxed);
        watermarks.overdue_ms[feed as usize].store(0, Relaxed);
        return left.filter(|left| !left.is_zero());
    };
    let next = next_stale_if_error(origin, feed, watermarks.overdue(feed));
    let overdue_ms = watermark.overdue(limit(origin) - LAPSE_MARGIN).as_millis().try_into().unwrap_or(u64::MAX);
    watermarks.overdue_ms[feed as usize].fetch_max(overdue_ms, Relaxed);
    let (overdue, is_new) = (watermarks.overdue(feed), !watermarks.lapsed[feed as usize].swap(true, Relaxed));
    if is_new || next.is_some_and(|next| next <= overdue) {
        revalidate_all(cache);
    }
    if is_new && !watermark.is_paused() {
        warn!(
            feed = feed.as_str(),
            "commits of the last {} s may not have taken effect, so this node drops its loaded entries, and new ones \
             expire after {} (--feed-down-ttl)",
            watermark.exposure().as_secs(),
            length(origin.unfollowed_ttl())
        );
    }
    next_stale_if_error(origin, feed, overdue).map(|next| next - overdue)
}
