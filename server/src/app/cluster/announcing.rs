//! Keeps this member's settings in the cluster's state ([`crate::core::member::settings`]).

use std::sync::Arc;
use std::time::Duration;

use forebay_cluster::state::{Announcement, Applied, StateChange, UNSET};
use forebay_cluster::{ClusterState, MemberStatus, NodeNumber};
use tracing::{debug, info};

use crate::base::beat;
use crate::cache::groups::foreign;
use crate::core::member::LocalMember;
use crate::node::Node;

/// The interval of the checks, because `CONFIG SET` and new tables change the settings.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub async fn keep_announced(node: Node) -> ! {
    let Some(here) = node.member() else { std::future::pending().await };
    let mut checks = beat::every(CHECK_INTERVAL);
    loop {
        checks.tick().await;
        let state = Arc::clone(&here.membership.state().borrow());
        let Some(number) = node.topology.load().number_here().filter(|_| node.is_taking_part()) else { continue };
        announce(&node, &state, number).await;
        unfollow_lacked_groups(&node, here, &state, number).await;
        if node.cache.groups.foreign.exist() && here.membership.leads().is_some() {
            leave_the_feed_to_another(here, &state, number).await;
        }
    }
}

/// Proposes the settings that `state` lacks. Returns true if a later state may have them.
pub(super) async fn announce(node: &Node, state: &ClusterState, number: NodeNumber) -> bool {
    let Some(here) = node.member() else { return false };
    let settings = own_settings(node, here, state).changes_since(state.announced(number));
    let groups = node.cache.groups.file.to_share(state, number);
    if settings.is_empty() && groups.is_none() {
        return false;
    }
    if groups.is_some() && state.groups_file().is_some() && state.members().nth(1).is_some() {
        info!(file = node.cache.groups.file.hash, "this node's groups file replaces the former one on all nodes");
    }
    let change = StateChange::Describe { number, incarnation: here.membership.incarnation(), settings, groups };
    let result = here.membership.propose(change).await;
    debug!(?result, "this node has announced its settings");
    let epoch = match result {
        Ok(Applied::Refused(_)) => return false,
        Ok(Applied::Done { epoch }) => epoch,
        Ok(_) | Err(_) => state.epoch() + 1,
    };
    let mut states = here.membership.state();
    let _in_time = tokio::time::timeout(CHECK_INTERVAL, states.wait_for(|state| state.epoch() >= epoch)).await.is_ok();
    true
}

fn own_settings(node: &Node, here: &LocalMember, state: &ClusterState) -> Announcement {
    let origin = node.cache.origin.as_ref();
    Announcement {
        preset: Some(node.identity.preset.name().to_owned()),
        min_acks: Some(here.min_acks.in_cluster(state).into()),
        append_only: Some(node.snapshots.active_log().is_some()),
        append_fsync: Some(node.settings.log.fsync.load().as_str().to_owned()),
        policy: Some(node.reported_policy().to_string()),
        node_timeout: Some(here.settings.node_timeout),
        last_copy_wait: Some(here.settings.last_copy_wait),
        remove_after: Some(here.settings.remove_after),
        seen_losses: Some(state.losses().total),
        databases: Some(node.identity.databases.into()),
        has_origin: Some(origin.is_some()),
        tables: Some(here.settings.tables.as_deref().unwrap_or(UNSET).to_owned()),
        groups_hash: Some(node.cache.groups.file.hash.clone()),
        key_patterns: Some(origin.map(|origin| foreign::describe(&origin.groups())).unwrap_or_default()),
        // Another task announces it, also while this node has no lease.
        disk_fault: None,
    }
}

/// The Raft leader follows the feeds, but only for its own groups. So a voter with more groups leads.
async fn leave_the_feed_to_another(here: &LocalMember, state: &ClusterState, own: NodeNumber) {
    let count = |number: &NodeNumber| state.announced(*number).key_patterns.as_ref().map_or(0, Vec::len);
    let is_up = |number: &NodeNumber| state.member(*number).is_some_and(|member| member.status == MemberStatus::Up);
    let best = here.membership.status().voters.into_iter().filter(is_up).max_by_key(count);
    if let Some(best) = best.filter(|best| count(best) > count(&own)) {
        info!("node {best} has groups that this node lacks, so it takes over as the leader, and follows their changes");
        here.membership.hand_leadership_to(best).await;
    }
}

/// Gives the groups that the leader lacks a short TTL. Their invalidation makes this node apply it.
async fn unfollow_lacked_groups(node: &Node, here: &LocalMember, state: &ClusterState, own: NodeNumber) {
    let Some((origin, leader)) = node.cache.origin.as_ref().zip(here.membership.leader()) else { return };
    let lacked = foreign::lacked_by(state, leader, own, &origin.groups());
    let former = std::mem::replace(&mut *node.cache.groups.lacked_by_leader.lock(), lacked.clone());
    let groups: Vec<String> = lacked.symmetric_difference(&former).cloned().collect();
    if !groups.is_empty() {
        here.membership.see_through(StateChange::invalidate(groups)).await;
    }
}
