//! Limits the lifetime of entries while no feed reports their changes.
//!
//! Without this, a feed that cannot start would leave old values in the cache for ever. The feed
//! leader decides which groups are *unfollowed*, and the cluster agrees on them. Their entries are
//! invalidated once, and new ones expire after `--feed-down-ttl`.
//!
//! A primary that does not answer may still commit, so it makes no difference why a feed fails.
//! Only a group with `stale_if_error` keeps its entries longer then. A feed that panics or
//! [lapses](crate::cache::freshness::watermark) makes its groups unfollowed at once.
//!
//! If `FOREBAY.SYNC` meets a group that is unfollowed for an error of its own, the group is
//! *suspended* until it is followed again. It caches nothing, so that SYNC holds for all groups. A
//! group is also suspended while the feed has [stepped aside](crate::cache::migrations) for its
//! tables.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_feed::{ASIDE, FeedState, FeedStatus};
use forebay_origin::{Feed, GroupConfig, Origin, Rules, Unfollowed};
use tracing::{error, info};

use super::events::EventHandler;
use super::server;
use crate::cache::Cache;
use crate::cache::freshness::sync::suspendable;
use crate::cache::groups::one_line;
use crate::cache::groups::unfollowed::{agreed, notice};

/// The interval at which the feed leader looks at its feeds.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A feed works if it has run for this long. A feed may fail right after each start.
const STABLE_AFTER: Duration = Duration::from_millis(500);

/// The interval at which the feed leader checks the primary while a feed fails.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The interval of the log's errors about unfollowed groups.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// How long the error waits if the feeds only exclude groups of `--tables`. After a migration, the
/// node removes or replaces such a group at its next look at the tables, within about 10 s. The same
/// time applies after a pause.
const ERROR_DELAY: Duration = Duration::from_secs(15);

/// The observations of one feed.
#[derive(Default)]
struct Observed {
    /// The time since which the feed has not worked.
    failing_since: Option<Instant>,
    /// The start of the present run, and the number of interruptions before it.
    run: Option<(Instant, u64)>,
    probed_at: Option<Instant>,
    /// The last time at which the primary did not answer a probe.
    outage: Option<Instant>,
}

/// Decides which groups are unfollowed, as long as this node is the feed leader.
pub(super) async fn supervise(handler: &EventHandler) -> ! {
    let cache = &handler.driver.cache;
    let Some(origin) = &cache.origin else { std::future::pending().await };
    let mut announced = Unfollowed::default();
    announced.groups.extend(origin.groups().unfollowed().map(str::to_owned));
    let mut observed: BTreeMap<&'static str, Observed> = BTreeMap::new();
    let mut next_error = Instant::now();
    loop {
        let next_check = crate::base::beat::next(CHECK_INTERVAL, Instant::now());
        let _elapsed = tokio::time::timeout_at(next_check.into(), handler.failure.notified()).await;
        // A former leader that was paused may have announced its own view since the last check.
        if let Some(member) = cache.core.member() {
            announced = agreed(&member.membership.state().borrow());
        }
        if server::change(cache).is_some() {
            handler.announce_server().await;
        }
        let is_left = origin.is_database_left();
        let (groups, mut unfollowed, mut panicked) = (origin.groups(), BTreeSet::new(), None);
        let wanted = &std::mem::take(&mut cache.groups.suspensions.lock().wanted) | &announced.suspended;
        let mut suspended = BTreeSet::new();
        for feed in [Feed::Wal, Feed::Notify, Feed::Kafka] {
            let own = Vec::from_iter(groups.rules().filter(|rules| rules.group.change_feed() == Some(feed)));
            if own.is_empty() {
                observed.remove(feed.as_str());
                continue;
            }
            let (observed, status) = (observed.entry(feed.as_str()).or_default(), status_of(cache, feed));
            let has_panicked = handler.has_failed[feed as usize].swap(false, Relaxed);
            if has_panicked {
                observed.run = None;
                // The status may be that of the restarted feed already.
                panicked = Some(format!("feed {}: its task has failed with an internal error", feed.as_str()));
            }
            observed.note(&status);
            if own.iter().any(|rules| rules.stale_if_error.is_some() && rules.unfollowed_ttl.is_none()) {
                observed.probe(origin).await;
            }
            let is_stopped = has_panicked || feed != Feed::Kafka && origin.feeds_paused().load(Relaxed);
            let stays = |name: &String| observed.failing_since.is_some() && announced.groups.contains(name);
            let is_unfollowed = |Rules { group, stale_if_error, .. }: &&Rules| {
                is_stopped
                    || cache.freshness.watermarks.has_lapsed_for(feed, *stale_if_error)
                    || observed.is_down_for(origin.unfollowed_ttl(), *stale_if_error)
                    || stays(&group.name)
                    || status.excluded.contains(&group.name)
            };
            let is_wanted = |name: &String| wanted.contains(name) || is_left || status.aside.contains(name);
            suspended.extend(suspendable(cache, feed).into_iter().filter(is_wanted));
            unfollowed.extend(own.into_iter().filter(is_unfollowed).map(|rules| rules.group.name.clone()));
        }
        let unfollowed = Unfollowed { suspended: &suspended & &unfollowed, groups: unfollowed };
        if unfollowed != announced {
            let (newly, again) = (&unfollowed.groups - &announced.groups, &announced.groups - &unfollowed.groups);
            let again = Vec::from_iter(groups.iter().map(|group| &group.name).filter(|name| again.contains(*name)));
            if !again.is_empty() {
                info!(groups = ?again, "entries have their usual lifetime again");
            }
            if !newly.is_empty() || !unfollowed.suspended.is_subset(&announced.suspended) {
                let may_pass = groups
                    .iter()
                    .filter(|it| unfollowed.groups.contains(&it.name))
                    .all(|it| is_left || may_be_followed_soon(cache, it));
                next_error = Instant::now() + if may_pass { ERROR_DELAY } else { Duration::ZERO };
            }
            // The end of a suspension voids the loads that have begun during it.
            let invalidated = &newly | &(&unfollowed.suspended ^ &announced.suspended);
            cache.groups.suspensions.lock().agreed.retain(|name| unfollowed.suspended.contains(name));
            handler.announce_unfollowed(unfollowed.clone(), Vec::from_iter(invalidated)).await;
            announced = unfollowed;
        }
        if !announced.suspended.is_subset(&cache.groups.suspensions.lock().agreed) {
            handler.await_present_epoch().await;
        }
        cache.groups.suspensions.lock().agreed.clone_from(&announced.suspended);
        if origin.feeds_paused().load(Relaxed) && !has_unfollowed_topics(origin) {
            next_error = Instant::now() + ERROR_DELAY;
        }
        if let Some(notice) = notice(origin).filter(|_| Instant::now() >= next_error) {
            error!("{notice}; {}", panicked.unwrap_or_else(|| causes(cache)));
            next_error = Instant::now() + LOG_INTERVAL;
        }
    }
}

impl Observed {
    fn note(&mut self, status: &FeedStatus) {
        let (now, interruptions) = (Instant::now(), status.counts.interruptions);
        let run = self.run.filter(|(_, before)| *before == interruptions).unwrap_or((now, interruptions));
        // A feed may also fail again and again at the same large transaction.
        self.run = (status.state == FeedState::Following && !status.is_catching_up).then_some(run);
        let works = self.run.is_some_and(|(since, _)| now - since >= STABLE_AFTER);
        self.failing_since = (!works).then(|| self.failing_since.unwrap_or(now));
    }

    fn down_since(&self) -> Option<Instant> {
        self.failing_since.filter(|_| self.run.is_none())
    }

    /// Finds out whether the primary answers, while the feed is down.
    async fn probe(&mut self, origin: &Origin) {
        if self.down_since().is_some() && self.probed_at.is_none_or(|at| at.elapsed() >= PROBE_INTERVAL) {
            let answers = origin.primary_answers().await;
            self.probed_at = Some(Instant::now());
            self.outage = if answers { self.outage } else { self.probed_at };
        }
    }

    /// True if the feed has been down for `limit`. While the primary does not answer,
    /// `stale_if_error` is added to that time.
    fn is_down_for(&self, limit: Duration, stale_if_error: Option<Duration>) -> bool {
        let is_outage = self.outage.zip(self.probed_at).is_some_and(|(outage, probed_at)| probed_at - outage < limit);
        let more = stale_if_error.filter(|_| is_outage).unwrap_or_default();
        self.down_since().is_some_and(|since| since.elapsed() >= limit.saturating_add(more))
    }
}

/// A pause does not concern the feed `kafka`.
fn has_unfollowed_topics(origin: &Origin) -> bool {
    origin
        .groups()
        .rules()
        .any(|rules| rules.unfollowed_ttl.is_some() && rules.group.change_feed() == Some(Feed::Kafka))
}

/// True for a group that is aside, and for an excluded group of `--tables`.
fn may_be_followed_soon(cache: &Cache, group: &GroupConfig) -> bool {
    let status = group.change_feed().map(|feed| status_of(cache, feed)).unwrap_or_default();
    status.aside.contains(&group.name) || group.kind.is_of_table() && status.excluded.contains(&group.name)
}

/// The status of a feed. A feed that cannot be opened counts as starting.
fn status_of(cache: &Cache, feed: Feed) -> FeedStatus {
    cache.freshness.feeds().into_iter().find(|(known, _)| *known == feed).map(|(_, status)| status).unwrap_or_default()
}

/// The first problem of each feed that has one, with its hint.
fn causes(cache: &Cache) -> String {
    let feeds = cache.freshness.feeds();
    let causes = feeds.iter().filter(|(feed, status)| {
        cache.freshness.watermarks.has_lapsed(*feed)
            || status.state != FeedState::Following
            || status.is_catching_up
            || !status.excluded.is_empty()
    });
    let causes = causes.map(|(feed, status)| {
        if status.state == FeedState::Following && status.excluded.is_empty() {
            return format!("feed {}: it lags, because of a large transaction or a session that hangs", feed.as_str());
        }
        if status.state == FeedState::Following && status.excluded.iter().all(|name| status.aside.contains(name)) {
            return format!("feed {}: {ASIDE}", feed.as_str());
        }
        let diagnostic = status.diagnostics.iter().find(|diagnostic| diagnostic.problem == status.last_error);
        let diagnostic = diagnostic.or(status.diagnostics.first().filter(|_| status.last_error.is_empty()));
        let cause = diagnostic.map_or_else(|| status.last_error.clone(), one_line);
        format!("feed {}: {}", feed.as_str(), if cause.is_empty() { "it is starting" } else { &cause })
    });
    causes.reduce(|all, next| format!("{all}; {next}")).unwrap_or_else(|| "the feed has just caught up".to_owned())
}
