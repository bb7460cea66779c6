//! `/health`, `/ready` and `/owner`, by which load balancers decide whether to send requests to
//! this node, and `/settled`, by which a rolling restart decides whether to go on.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use forebay_cluster::state::DiskFault;
use forebay_cluster::{MemberStatus, SLOT_COUNT};

use super::serve::Connection;
use super::{api, console};
use crate::core::member::{LocalMember, Participant};
use crate::engine::Engine;
use crate::node::Node;
use crate::observe::report::overview;

/// 200 while the node serves, 503 while it drains. While the node starts, its port is open, but
/// requests wait. A database that is down does not change the status, because the node still
/// answers from memory, and the other nodes have the same database.
pub(super) async fn health(State(engine): State<Arc<Engine>>) -> (StatusCode, &'static str) {
    if engine.node().gates.is_draining() {
        (StatusCode::SERVICE_UNAVAILABLE, "draining\n")
    } else {
        (StatusCode::OK, "serving\n")
    }
}

/// 200 while this node is a member of a formed cluster and has a lease from the Raft leader, or if
/// it has no cluster. 503 otherwise, while the node drains, and while no request can be served. A
/// frontend is ready while it receives the cluster's states from a node, and some slot has an owner.
///
/// A node with a bad disk gives the reason. It answers 503 only if another node can take its clients,
/// because it still serves reads.
///
/// With `?full` the response also describes the database, the groups that fail and the change
/// feeds. The status stays the same, so that a load balancer does not remove all nodes when the
/// database is down.
pub(super) async fn ready(
    State(engine): State<Arc<Engine>>,
    connection: Extension<Connection>,
    RawQuery(query): RawQuery,
) -> (StatusCode, String) {
    let node = engine.node();
    let (status, text) = match readiness(node) {
        (StatusCode::OK, _) if serves_nothing(node) => {
            (StatusCode::SERVICE_UNAVAILABLE, "all slots wait for their data\n".to_owned())
        }
        readiness => with_disk_fault(node, readiness),
    };
    if is_full(query.as_deref()) {
        api::refusal_of_text(&engine, &connection)
            .unwrap_or_else(|| (status, console::text(text.trim_end(), &overview::dependencies(node))))
    } else {
        (status, text)
    }
}

/// As [`ready`], but 503 until all slots have been in place once since this node has joined. Then
/// the next node may be restarted. Later moves of slots do not change the status.
pub(super) async fn settled(State(engine): State<Arc<Engine>>) -> (StatusCode, String) {
    let node = engine.node();
    match (readiness(node), node.member()) {
        ((StatusCode::OK, _), Some(member)) if !member.health.has_settled() => {
            (StatusCode::SERVICE_UNAVAILABLE, "slots are still moving, or their replicas are being filled\n".to_owned())
        }
        ((StatusCode::OK, _), _) => (StatusCode::OK, "settled\n".to_owned()),
        (not_ready, _) => not_ready,
    }
}

/// As [`ready`], but 503 unless this node owns all slots. While they move, no node passes.
pub(super) async fn owner(State(engine): State<Arc<Engine>>) -> (StatusCode, String) {
    let topology = engine.node().topology.load();
    match readiness(engine.node()) {
        (StatusCode::OK, _) if (0..SLOT_COUNT).all(|slot| topology.is_here(slot)) => {
            (StatusCode::OK, "owner\n".to_owned())
        }
        (StatusCode::OK, _) => (StatusCode::SERVICE_UNAVAILABLE, "ready, but not the owner of all slots\n".to_owned()),
        not_ready => not_ready,
    }
}

/// True if a query string has the parameter `full`.
pub(super) fn is_full(query: Option<&str>) -> bool {
    query.is_some_and(|query| query.split('&').any(|pair| pair.split('=').next() == Some("full")))
}

fn readiness(node: &Node) -> (StatusCode, String) {
    match (node.gates.is_draining(), node.is_ready()) {
        (false, true) => (StatusCode::OK, "ready\n".to_owned()),
        (false, false) => (StatusCode::SERVICE_UNAVAILABLE, not_ready(node)),
        (true, _) => (StatusCode::SERVICE_UNAVAILABLE, "draining\n".to_owned()),
    }
}

fn with_disk_fault(node: &Node, (status, text): (StatusCode, String)) -> (StatusCode, String) {
    let Some(DiskFault { reason, .. }) = node.snapshots.disk_fault.borrow().clone() else { return (status, text) };
    if status == StatusCode::OK && has_healthy_peer(node) {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("bad disk: {reason}\n"));
    }
    (status, format!("{}, with a bad disk: {reason}\n", text.trim_end()))
}

/// True if the cluster knows of this node's bad disk, and has a member with a good one. While most disks hang,
/// the cluster learns of none.
fn has_healthy_peer(node: &Node) -> bool {
    let Some(state) = node.member().map(LocalMember::state) else { return false };
    state.member_by_id(&node.identity.node_id).is_some_and(|own| state.disk_fault(own).is_some())
        && state.members().any(|member| member.status == MemberStatus::Up && state.disk_fault(member).is_none())
}

/// True if all slots are lost, and there are no rows to answer meanwhile. A wait for a missing node's
/// snapshot does not count, because a rollout may start that node only when this one is ready.
fn serves_nothing(node: &Node) -> bool {
    let Some(member) = node.member().filter(|_| !node.cache.reads_through()) else { return false };
    let state = Arc::clone(&member.membership.state().borrow());
    let lacks_snapshot = || state.awaited_members().any(|member| !member.may_store_slots());
    state.slots().all(|(_, slot)| slot.is_lost()) && !lacks_snapshot()
}

fn not_ready(node: &Node) -> String {
    if node.snapshots.is_loading() {
        return "loading the snapshot\n".to_owned();
    }
    let membership = match node.cluster.as_ref().map(|cluster| &cluster.participant) {
        Some(Participant::Member(LocalMember { membership, .. })) => membership,
        Some(Participant::Frontend(watcher)) => {
            let problem = watcher.problem().map(|problem| format!(": {problem}")).unwrap_or_default();
            let without = if node.is_in_touch() {
                "no slot has an owner"
            } else {
                "no node answers with the state of the cluster"
            };
            return format!("{without}{problem}\n");
        }
        // Without a cluster, the process is always ready.
        None => return String::new(),
    };
    let is_member = membership.number().borrow().is_some();
    let without = if is_member { ", without a lease from its leader" } else { "" };
    format!("{}{without}\n", *membership.phase().borrow())
}
