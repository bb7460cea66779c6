//! `forebay feed pause` and `forebay feed resume`: the cluster leaves the database for a while.
//!
//! The request is a fact in the cluster's state, so it outlasts restarts and changes of the feed
//! leader. While it says "pause", the feeds have no groups, and these are unfollowed. The feed leader
//! reports its progress in a second fact, for which the command waits.

use std::sync::Arc;
use std::time::Duration;

use forebay_cluster::state::{StateChange, Subject};
use forebay_feed::{FeedState, leave_database};
use forebay_origin::{Feed, Origin};
use forebay_tasks::Backoff;
use futures_util::FutureExt;

use super::events::EventHandler;
use crate::cache::Cache;
use crate::cache::groups::feed_facts::{FeedReport, FeedRequest};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The pause between attempts grows up to this time, because each attempt briefly queues for a locked table.
const LONGEST_INTERVAL: Duration = Duration::from_secs(2);

/// After this time, an attempt is given up. The objects that it has dropped stay dropped.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(30);

/// The most objects that a report names. There can be a function for each of thousands of tables.
const MOST_NAMED: usize = 10;

/// Works on each request until it is fulfilled, as long as this node is the feed leader.
pub(super) async fn serve(cache: Arc<Cache>) -> ! {
    let (Some(origin), Some(member)) = (&cache.origin, cache.core.member()) else { std::future::pending().await };
    let mut changes = member.membership.state();
    let mut backoff = Backoff::new(CHECK_INTERVAL, LONGEST_INTERVAL);
    loop {
        let state = Arc::clone(&changes.borrow_and_update());
        let (request, last) = (FeedRequest::of(&state), FeedRequest::of(&state).report(&state));
        if request == FeedRequest::default() || last.as_ref().is_some_and(|last| last.obstacle.is_none()) {
            let _never_closed = changes.changed().await;
            continue;
        }
        let interval = backoff.advance_if(last.is_some() && request.pauses);
        let work = async {
            tokio::time::sleep(interval).await;
            if request.pauses { leave(origin).await } else { follow_again(&cache, origin) }
        };
        let outcome = tokio::select! {
            outcome = work => outcome,
            _never_closed = changes.wait_for(|state| FeedRequest::of(state) != request).map(drop) => continue,
        };
        let report = FeedReport { request, obstacle: outcome.clone().err(), notes: outcome.unwrap_or_default() };
        if last.as_ref() != Some(&report) {
            let fact = Subject::FeedReport.fact(serde_json::to_string(&report).unwrap_or_default());
            let _repeated_if_lost = member.membership.propose(StateChange::record([fact])).await;
        }
    }
}

/// Closes the feed leader's idle sessions during each pause, so that none blocks `DROP DATABASE`.
pub(super) async fn close_sessions(handler: Arc<EventHandler>) -> ! {
    let Some(origin) = &handler.driver.cache.origin else { std::future::pending().await };
    loop {
        origin.await_pause().await;
        handler.close_idle_connections();
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns a line for each object that stays.
async fn leave(origin: &Origin) -> Result<Vec<String>, String> {
    if origin.groups().rules().any(|rules| is_pausable(rules.group.change_feed()) && rules.unfollowed_ttl.is_none()) {
        return Err("the groups are not unfollowed yet".to_owned());
    }
    let late = |_| format!("the database has not dropped the objects within {ATTEMPT_LIMIT:?}");
    let kept = tokio::time::timeout(ATTEMPT_LIMIT, leave_database(origin.config())).await.map_err(late)??;
    let more = kept.len().checked_sub(MOST_NAMED).filter(|more| *more > 0);
    let more = more.map(|more| format!("{more} more objects, which `forebay feed list` shows"));
    Ok(kept.into_iter().take(MOST_NAMED).chain(more).map(|object| format!("kept: {object}")).collect())
}

/// Returns a line for each feed, because `--feed auto` may choose another one at the new server.
fn follow_again(cache: &Cache, origin: &Origin) -> Result<Vec<String>, String> {
    let (groups, feeds) = (origin.groups(), cache.freshness.feeds());
    for rules in groups.rules().filter(|rules| is_pausable(rules.group.change_feed())) {
        let (name, feed) = (&rules.group.name, rules.group.change_feed());
        match feeds.iter().find(|(known, _)| Some(*known) == feed).map(|(_, status)| status) {
            Some(status) if status.state == FeedState::Retrying => return Err(status.last_error.clone()),
            Some(status) if rules.unfollowed_ttl.is_none() || status.excluded.contains(name) => {}
            _ => return Err("the feeds are starting".to_owned()),
        }
    }
    let sources = [(Feed::Wal, "the write-ahead log"), (Feed::Notify, "triggers")];
    let used = sources.into_iter().filter(|(feed, _)| groups.user_of(*feed).is_some());
    Ok(used.map(|(feed, source)| format!("feed {}: changes come from {source}", feed.as_str())).collect())
}

/// The feed `kafka` has no objects in the database.
fn is_pausable(feed: Option<Feed>) -> bool {
    matches!(feed, Some(Feed::Wal | Feed::Notify))
}
