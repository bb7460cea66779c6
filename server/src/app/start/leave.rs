//! The first part of a member's shutdown: it hands its slots, its last copies and its vote to other
//! nodes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_cluster::{ClusterState, MemberStatus, NodeNumber, SLOT_COUNT};
use forebay_store::SlotCursor;
use tracing::{error, info, warn};

use crate::core::member::LocalMember;
use crate::node::Node;

/// The time that a handover may take, even with a shorter `--grace` or without contact to the cluster.
pub(super) const LEAST_TIME: Duration = Duration::from_secs(8);

/// Time until other nodes know that this node owns no slots any more. They learn it with the Raft
/// leader's next heartbeat. Until then, some of them forward requests to this node, and it replies
/// that the slot has moved.
const TOPOLOGY_DELAY: Duration = Duration::from_millis(250);

/// The time between two checks, because neither the lease nor the votes change the cluster's epoch.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the cluster no longer needs this node, or until `grace` is over. Returns at once if no
/// node is left to take over, as when the whole cluster stops.
pub(super) async fn hand_over(node: &Node, grace: Duration) {
    let (Some(member), Some(number)) = (node.member(), node.topology.load().number_here()) else { return };
    let (began, mut changes, mut is_logged) = (Instant::now(), node.changes.subscribe(), false);
    if state_of(member).has_successor(number) {
        let _late = tokio::time::timeout(LEAST_TIME, member.membership.leave()).await;
    }
    while let Some(state) = Some(state_of(member)).filter(|state| state.has_successor(number)) {
        let owns_slots = (0..SLOT_COUNT).any(|slot| node.topology.load().is_here(slot));
        if !owns_slots && !state.depends_on(number) && !member.membership.has_vote_to_hand_on() {
            info!("other nodes own this node's slots now");
            tokio::join!(tokio::time::sleep(TOPOLOGY_DELAY), node.cache.freshness.temporary_slots.handed_over());
            return;
        }
        if began.elapsed() >= LEAST_TIME {
            if began.elapsed() >= grace || !member.has_lease() || !is_leaving(&state, number) {
                return warn!("some slots of this node could not be handed to other nodes in time");
            }
            if !std::mem::replace(&mut is_logged, true) {
                info!(?grace, "other nodes are still copying this node's slots, so it stays until --grace is over");
            }
        }
        let _unchanged = tokio::time::timeout(CHECK_INTERVAL, changes.changed()).await;
    }
}

/// Logs the slots whose keys end with this process, although other nodes go on. False if there are any.
pub(super) fn leaves_all_keys(node: &Node) -> bool {
    let (Some(member), Some(number)) = (node.member(), node.topology.load().number_here()) else { return true };
    let state = state_of(member);
    if !state.has_successor(number) {
        return true;
    }
    let slots = state.last_copies_of(number).iter().filter(|slot| has_keys_of_clients(node, *slot)).count();
    match (slots, node.snapshots.outlast_the_process()) {
        (0, _) => return true,
        (_, true) => warn!("{slots} slots have no copy on a node that stays, so start this node again with its disk"),
        (_, false) => error!(
            "the keys of {slots} slots are lost, because no node that stays has a complete copy. Raise --grace and the \
             supervisor's limit, or run `forebay cluster drain` before a stop"
        ),
    }
    node.snapshots.outlast_the_process()
}

fn has_keys_of_clients(node: &Node, slot: u16) -> bool {
    let (keyspace, mut has_keys) = (node.store.lock(slot, node.clock.unix_millis()), false);
    keyspace.visit_slot(slot, SlotCursor::default(), &mut |entry| {
        has_keys |= entry.filled_by().is_none() && entry.db() < node.identity.databases;
        !has_keys
    });
    has_keys
}

fn is_leaving(state: &ClusterState, number: NodeNumber) -> bool {
    state.member(number).is_some_and(|member| matches!(member.status, MemberStatus::Leaving | MemberStatus::Draining))
}

fn state_of(member: &LocalMember) -> Arc<ClusterState> {
    Arc::clone(&member.membership.state().borrow())
}
