//! The feed leader's part of a wait for commits.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use forebay_feed::BarrierError;
use forebay_origin::{Feed, GroupConfig, Groups, ServerId, WriteStrategy};
use futures_util::future::join;

use super::{RETRY_PAUSE, Scope, SyncError};
use crate::cache::Cache;
use crate::cache::freshness::epoch;

/// Waits for the barriers of the feeds. The caller sets a time limit. Only [`Scope::Ports`] gets a
/// position.
///
/// # Errors
/// [`SyncError::NoLeader`] if this node is not the feed leader. Errors that follow from the groups
/// come first, so that any member can report them.
pub(super) async fn wait_as_leader(
    cache: &Cache,
    scope: Scope,
    server: Option<&ServerId>,
) -> Result<Option<u64>, SyncError> {
    await_agreed_groups(cache).await?;
    if cache.queries.are_lacking() {
        return Err(SyncError::NoLeader);
    }
    let origin = cache.origin.as_ref().ok_or(SyncError::NoFeed)?;
    let is_idle = || [Feed::Wal, Feed::Notify].into_iter().all(|feed| origin.groups().answered_user_of(feed).is_none());
    if cache.learns_queries() && cache.core.member().is_some() && is_idle() {
        epoch::catch_up(cache).await;
    }
    let (groups, epoch) = (origin.groups(), cache.core.topology.load().epoch());
    let is_wanted = |feed| match scope {
        Scope::AllFeeds => true,
        Scope::Only(only) => feed == only,
        Scope::Ports => feed != Feed::Kafka,
    };
    let user_of = |feed| groups.answered_user_of(feed).filter(|_| is_wanted(feed));
    if let Some(group) = user_of(Feed::Kafka) {
        return Err(SyncError::Kafka { group: group.name.clone() });
    }
    if user_of(Feed::Wal).or(user_of(Feed::Notify)).is_none() {
        let has_nothing = cache.learns_queries() && scope == Scope::AllFeeds && groups.tables_without_feed().is_empty();
        return Err(if has_nothing || scope == Scope::Ports {
            SyncError::NothingCached { epoch }
        } else {
            SyncError::NoFeed
        });
    }
    let position = AtomicU64::new(u64::MAX);
    let barrier = async |feed| match (user_of(feed), scope) {
        (None, _) => Ok(()),
        (Some(_), Scope::AllFeeds | Scope::Ports) => await_or_suspend(cache, feed, server, &position).await,
        (Some(_), Scope::Only(_)) => await_barriers(cache, feed, server, &position).await,
    };
    match join(barrier(Feed::Wal), barrier(Feed::Notify)).await {
        // This error says that the commits have taken effect in all other groups.
        (Err(SyncError::Unfollowed { .. }), Err(error)) if !matches!(error, SyncError::Unfollowed { .. }) => {
            return Err(error);
        }
        (of_log, of_triggers) => match of_log.and(of_triggers) {
            Err(SyncError::Unfollowed { .. }) if scope == Scope::Ports => {}
            outcome => outcome?,
        },
    }
    if scope == Scope::Ports {
        return Ok(Some(position.into_inner()).filter(|position| *position < u64::MAX));
    }
    let groups = if scope == Scope::AllFeeds { groups.tables_without_feed().to_vec() } else { Vec::new() };
    let reason = "the role may use neither the write-ahead log nor triggers there; `forebay check` says why, and a `-` in \
                  --tables leaves a table out";
    if groups.is_empty() { Ok(None) } else { Err(SyncError::Unfollowed { groups, reason: reason.to_owned() }) }
}

/// Other nodes may already load the keys of a new group. So its feed must know it, too.
async fn await_agreed_groups(cache: &Cache) -> Result<(), SyncError> {
    let Some(member) = cache.core.member() else { return Ok(()) };
    let state = member.state();
    let mut epochs = cache.core.changes.subscribe();
    epochs.wait_for(|epoch| *epoch >= state.epoch()).await.map(drop).map_err(|_| SyncError::NoLeader)
}

/// As [`await_barriers`], but has broken groups suspended instead of failing for them.
async fn await_or_suspend(
    cache: &Cache,
    feed: Feed,
    server: Option<&ServerId>,
    position: &AtomicU64,
) -> Result<(), SyncError> {
    loop {
        let before = suspended(cache);
        let outcome = await_barriers(cache, feed, server, position).await;
        let groups: BTreeSet<String> = match (&outcome, &cache.origin) {
            (Err(SyncError::Unfollowed { groups, .. }), _) => groups.iter().cloned().collect(),
            // The next attempt needs no barrier of this feed for them.
            (Err(SyncError::FeedDown { .. }), Some(origin)) if has_lost_queries(cache, &origin.groups(), feed) => {
                return Err(SyncError::NoLeader);
            }
            // A feed stops if it can follow none of its groups.
            (Err(SyncError::FeedDown { .. }), Some(origin)) if !origin.groups().covers_queries(feed) => {
                origin.groups().iter().filter(|it| it.change_feed() == Some(feed)).map(|it| it.name.clone()).collect()
            }
            _ => return outcome,
        };
        if groups.is_empty() {
            return outcome;
        }
        if groups.is_subset(&before) && groups.is_subset(&suspended(cache)) {
            return Ok(());
        }
        if !groups.is_subset(&suspendable(cache, feed)) {
            return outcome;
        }
        while !groups.is_subset(&suspended(cache)) && groups.is_subset(&suspendable(cache, feed)) {
            cache.groups.suspensions.lock().wanted.extend(groups.iter().cloned());
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// True if the feed has stopped because it can follow none of its learned queries. The nodes stop
/// answering them a moment later.
fn has_lost_queries(cache: &Cache, groups: &Groups, feed: Feed) -> bool {
    if !groups.covers_queries(feed) {
        return groups.answered_user_of(feed).is_none();
    }
    let refused = cache.freshness.view_of(feed).map(|view| view.status().refused_queries).unwrap_or_default();
    let mut answered = groups.learned().filter(|(_, rules)| rules.is_covered());
    answered.all(|(_, rules)| refused.iter().any(|it| it.group == rules.group.name))
}

fn suspended(cache: &Cache) -> BTreeSet<String> {
    let mut agreed = cache.groups.suspensions.lock().agreed.clone();
    // The set may be that of this node's former time as the feed leader.
    let groups = cache.origin.as_ref().filter(|_| !agreed.is_empty()).map(|origin| origin.groups());
    agreed.retain(|name| groups.as_ref().and_then(|it| it.rules_named(name)).is_some_and(|it| it.is_suspended));
    agreed
}

/// The groups that a feed excludes for errors of their own, or for a migration that is under way. A
/// group with `write` is not among them, because it must keep written values. Neither is a broken
/// group of `--tables`, which the node replaces or removes within seconds.
pub(crate) fn suspendable(cache: &Cache, feed: Feed) -> BTreeSet<String> {
    let (Some(origin), Some(view)) = (&cache.origin, cache.freshness.view_of(feed)) else { return BTreeSet::new() };
    let (groups, status) = (origin.groups(), view.status());
    let is_left = origin.is_database_left() && feed != Feed::Kafka;
    let may_suspend = |group: &&GroupConfig| {
        let is_broken = !group.kind.is_of_table() && status.broken.contains(&group.name);
        group.write == WriteStrategy::None && (is_left || is_broken || status.aside.contains(&group.name))
    };
    let own = groups.iter().filter(|group| group.change_feed() == Some(feed));
    own.filter(may_suspend).map(|group| group.name.clone()).collect()
}

/// A commit after the barrier can hide keys from a reverse query before it, by changing a link. The
/// next barrier covers that commit. Its own reverse query has fewer joins, so the repetitions end.
///
/// It lowers `position` to that of its first barrier.
async fn await_barriers(
    cache: &Cache,
    feed: Feed,
    server: Option<&ServerId>,
    position: &AtomicU64,
) -> Result<(), SyncError> {
    let (counts, mut repetitions) = (&cache.freshness.counts, 0);
    loop {
        let before = counts.lookups.load(Relaxed);
        let outcome = await_barrier(cache, feed, server).await;
        let is_passed = matches!(outcome, Ok(()) | Err(SyncError::Unfollowed { .. }));
        if is_passed {
            position.fetch_min(cache.freshness.view_of(feed).map_or(0, |view| view.position()), Relaxed);
        }
        if !is_passed || counts.lookups.load(Relaxed) == before || repetitions >= counts.most_joins.load(Relaxed) {
            return outcome;
        }
        repetitions += 1;
    }
}

async fn await_barrier(cache: &Cache, feed: Feed, server: Option<&ServerId>) -> Result<(), SyncError> {
    let view = loop {
        match cache.freshness.view_of(feed) {
            Some(view) => break view,
            // Its groups may get another feed before it starts.
            None if leads(cache) && cache.served_groups().is_some_and(|it| it.user_of(feed).is_some()) => {
                tokio::time::sleep(RETRY_PAUSE).await
            }
            None => return Err(SyncError::NoLeader),
        }
    };
    view.barrier_at(server).await.map_err(|error| match error {
        BarrierError::Excluded { groups, reason } => SyncError::Unfollowed { groups, reason },
        BarrierError::Down(reason) if leads(cache) => SyncError::FeedDown { feed: feed.as_str().to_owned(), reason },
        BarrierError::Down(_) | BarrierError::Closed => SyncError::NoLeader,
    })
}

fn leads(cache: &Cache) -> bool {
    cache.core.member().is_none_or(|member| member.membership.leads().is_some())
}
