//! The feed leader's part of a wait for commits.

use std::sync::atomic::Ordering::Relaxed;

use forebay_origin::{BarrierError, Feed};
use futures_util::future::try_join;

use super::{RETRY_PAUSE, SYNC_SINCE, Scope, SyncError};
use crate::node::Node;

/// Waits for the barriers of the feeds. The caller sets a time limit.
///
/// # Errors
/// [`SyncError::NoLeader`] if this node is not the feed leader. Errors that follow from the groups
/// come first, so that any member can report them.
pub(super) async fn wait_as_leader(node: &Node, scope: Scope) -> Result<(), SyncError> {
    await_agreed_groups(node).await?;
    let groups = node.origin.as_ref().ok_or(SyncError::NoFeed)?.groups();
    let user_of = |feed| groups.user_of(feed).filter(|_| scope == Scope::AllFeeds || scope == Scope::Only(feed));
    if let Some(group) = user_of(Feed::Kafka) {
        return Err(SyncError::Kafka { group: group.name.clone() });
    }
    if user_of(Feed::Wal).or(user_of(Feed::Notify)).is_none() {
        return Err(SyncError::NoFeed);
    }
    let barrier = async |feed| if user_of(feed).is_some() { await_barriers(node, feed).await } else { Ok(()) };
    try_join(barrier(Feed::Wal), barrier(Feed::Notify)).await?;
    let unfollowed =
        groups.iter().filter(|group| scope == Scope::AllFeeds && group.is_of_table && group.change_feed().is_none());
    let groups: Vec<String> = unfollowed.map(|group| group.name.clone()).collect();
    let reason = "the role may use neither the write-ahead log nor triggers there; `forebay check` says why, and a `-` in \
                  --tables leaves a table out";
    if groups.is_empty() { Ok(()) } else { Err(SyncError::Unfollowed { groups, reason: reason.to_owned() }) }
}

/// Other nodes may already load the keys of a new group. So its feed must know it, too.
async fn await_agreed_groups(node: &Node) -> Result<(), SyncError> {
    let Some(member) = node.member() else { return Ok(()) };
    let state = member.membership.state().borrow().clone();
    if state.oldest_member().is_some_and(|member| member.release() < SYNC_SINCE) {
        return Err(SyncError::OlderRelease);
    }
    let mut epochs = node.changes.subscribe();
    epochs.wait_for(|epoch| *epoch >= state.epoch()).await.map(drop).map_err(|_| SyncError::NoLeader)
}

/// A commit after the barrier can hide keys from a reverse query before it, by changing a link. The
/// next barrier covers that commit. Its own reverse query has fewer joins, so the repetitions end.
async fn await_barriers(node: &Node, feed: Feed) -> Result<(), SyncError> {
    let (counts, mut repetitions) = (&node.freshness.counts, 0);
    loop {
        let before = counts.lookups.load(Relaxed);
        let outcome = await_barrier(node, feed).await;
        let is_passed = matches!(outcome, Ok(()) | Err(SyncError::Unfollowed { .. }));
        if !is_passed || counts.lookups.load(Relaxed) == before || repetitions >= counts.most_joins.load(Relaxed) {
            return outcome;
        }
        repetitions += 1;
    }
}

async fn await_barrier(node: &Node, feed: Feed) -> Result<(), SyncError> {
    let view = loop {
        match node.freshness.view_of(feed) {
            Some(view) => break view,
            None if leads(node) => tokio::time::sleep(RETRY_PAUSE).await,
            None => return Err(SyncError::NoLeader),
        }
    };
    view.barrier().await.map_err(|error| match error {
        BarrierError::Excluded { groups, reason } => SyncError::Unfollowed { groups, reason },
        BarrierError::Down(reason) if leads(node) => SyncError::FeedDown { feed: feed.as_str().to_owned(), reason },
        BarrierError::Down(_) | BarrierError::Closed => SyncError::NoLeader,
    })
}

fn leads(node: &Node) -> bool {
    node.member().is_none_or(|member| member.membership.leads().is_some())
}
