//! Chooses the feeds of the groups that name none, and makes all nodes use them.
//!
//! The feed leader chooses when a group is new to it, when the database has restarted or moved, and
//! from time to time while a group is unfollowed. A feed reports a gap for each group that it
//! gains, so a group that changes its feed misses no commit.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_cluster::state::{StateChange, Subject};
use forebay_origin::{FeedChoices, GroupConfig, Origin, SessionError};
use parking_lot::Mutex;
use tracing::warn;

use crate::cache::Cache;

/// The pause after an attempt that has not reached the database or the cluster.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The interval of new choices for unfollowed groups, because a granted privilege sends no signal.
const REVIEW_INTERVAL: Duration = Duration::from_secs(10);

/// The groups for which the feed leader has last tried to choose.
#[derive(Clone, Default)]
pub(super) struct ConsideredGroups(Arc<Mutex<Arc<Vec<GroupConfig>>>>);

/// The groups with their chosen feeds, by name.
type Decided = HashMap<String, GroupConfig>;

impl ConsideredGroups {
    /// False while a group may have a feed that it will not keep.
    pub(super) fn are_current(&self, origin: &Origin) -> bool {
        Arc::ptr_eq(&self.0.lock(), &origin.watch_groups().borrow())
    }
}

/// Runs as long as this node is the feed leader.
pub(super) async fn choose(cache: Arc<Cache>, considered: ConsideredGroups) -> ! {
    let Some(origin) = &cache.origin else { std::future::pending().await };
    let (endpoint, mut changes) = (origin.endpoint_of_feeds(), origin.watch_groups());
    let (mut decided, mut generation, mut reviewed_at) = (Decided::new(), endpoint.generation(), Instant::now());
    loop {
        let (groups, is_paused) = (Arc::clone(&changes.borrow_and_update()), origin.feeds_paused().load(Relaxed));
        if std::mem::replace(&mut generation, endpoint.generation()) != generation || is_paused {
            decided.clear();
        }
        let is_review = reviewed_at.elapsed() >= REVIEW_INTERVAL;
        reviewed_at = if is_review { Instant::now() } else { reviewed_at };
        let (mut is_used, mut pause) = (true, REVIEW_INTERVAL);
        if !is_paused && origin.is_upgraded().load(Relaxed) {
            let chosen = tokio::select! {
                chosen = decide(origin, &mut decided, is_review) => chosen,
                // An open session would block the `DROP DATABASE` of a pause.
                () = origin.await_pause() => continue,
            };
            if let Ok(choices) = &chosen {
                is_used = announce(&cache, origin, choices).await;
            }
            pause = if is_used && chosen.is_ok() { pause } else { RETRY_PAUSE };
        }
        if is_used {
            *considered.0.lock() = groups;
        }
        tokio::select! {
            _never_closed = changes.changed() => {}
            () = endpoint.outdates(generation) => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Chooses for the groups that are not `decided` yet. A review also concerns the unfollowed ones.
async fn decide(origin: &Origin, decided: &mut Decided, is_review: bool) -> Result<FeedChoices, SessionError> {
    let served = origin.groups();
    let open = || served.rules().filter(|rules| rules.group.leaves_feed_open());
    decided.retain(|name, group| served.rules_named(name).is_some_and(|rules| *rules.group == *group));
    let due = open().filter(|it| !decided.contains_key(&it.group.name) || is_review && it.unfollowed_ttl.is_some());
    let mut due = Vec::from_iter(due.map(|rules| GroupConfig::clone(&rules.group)));
    let warnings = forebay_advisor::choose_feeds(origin.config(), &mut due).await?;
    // A group that loses its feed is unfollowed, and does not quietly go back to its `ttl`.
    due.retain(|group| group.change_feed().is_some() || !decided.contains_key(&group.name));
    for warning in warnings.iter().filter(|warning| due.iter().any(|group| group.has_diagnostic(warning))) {
        warn!("{}", warning.as_log_line());
    }
    decided.extend(due.into_iter().map(|group| (group.name.clone(), group)));
    let mut choices = FeedChoices::default();
    for group in decided.values() {
        choices.insert(group, group.change_feed());
    }
    Ok(choices)
}

/// True if this node uses the choices already.
async fn announce(cache: &Cache, origin: &Origin, choices: &FeedChoices) -> bool {
    if origin.feed_choices().await.as_ref() == Some(choices) {
        return true;
    }
    match cache.core.member() {
        Some(member) => {
            let change = StateChange::record([Subject::FeedChoices.fact(choices.to_text())]);
            let _repeated_if_lost = member.membership.propose(change).await;
        }
        None => origin.set_feed_choices(Some(choices.clone())).await,
    }
    false
}
