//! A member's work for lost slots: it offers its memory or its snapshot, and ends the wait for the
//! snapshots of members that stay away. [`crate::keyspace::snapshot`] has the invariants.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_cluster::NodeNumber;
use forebay_cluster::membership::Membership;
use forebay_cluster::state::{ClusterState, Member, SnapshotMark, StateChange};
use tracing::{debug, warn};

use super::only_copy;
use super::{Snapshots, load, schedule};
use crate::cache::groups::held;
use crate::core::member::replication::report_positions;
use crate::replication::Host;

/// The pause after a failed proposal, and between two looks at members that are away.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The interval of the warning that slots wait for members.
const WARNING_INTERVAL: Duration = Duration::from_secs(15);

/// Reports the positions of this node's data of the slots that wait for it, and keeps its snapshot's
/// mark right.
pub async fn offer(snapshots: Arc<Snapshots>, host: Arc<dyn Host>, membership: Arc<Membership>) -> ! {
    let (mut changes, numbers) = (snapshots.core.changes.subscribe(), membership.number());
    loop {
        // This epoch has been applied, so the node's roles are those of the state.
        let epoch = *changes.borrow_and_update();
        load::load_copies(&snapshots, &host).await;
        let (state, number) = (Arc::clone(&membership.state().borrow()), *numbers.borrow());
        let is_done = match number.filter(|_| state.epoch() == epoch && snapshots.core.topology.load().here().is_some())
        {
            Some(number) => {
                report(&snapshots, &host, &membership, &state, number).await
                    && mark(&snapshots, &membership, &state).await
            }
            None => true,
        };
        if is_done {
            let _never_closed = changes.changed().await;
        } else {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// True if nothing is left to report.
async fn report(
    snapshots: &Arc<Snapshots>,
    host: &Arc<dyn Host>,
    membership: &Membership,
    state: &ClusterState,
    number: NodeNumber,
) -> bool {
    let lost: Vec<u16> =
        state.slots_waiting_for(number).iter().filter(|slot| !state.has_reported(*slot, number)).collect();
    if !lost.is_empty() && state.awaits(number) {
        load::load_lost(snapshots, host, &lost).await;
    }
    held::hold_contested(&snapshots.cache).await
        && report_positions(&snapshots.core, membership, state, number, lost).await
}

/// Marks the snapshot as awaited if the node saves, and removes the mark if it has no file. True if
/// nothing is left to do in this state.
async fn mark(snapshots: &Snapshots, membership: &Membership, state: &ClusterState) -> bool {
    let (snapshots, id) = (&snapshots, &snapshots.core.identity.node_id);
    let mark = state.snapshot_mark(id);
    if state.members().nth(1).is_some() && only_copy::is_recorded(snapshots) {
        only_copy::update(snapshots);
    }
    if mark == SnapshotMark::GivenUp || snapshots.interval().is_some() || snapshots.active_log().is_some() {
        return schedule::mark_as_awaited(snapshots).await.is_ok();
    }
    let is_idle = *snapshots.requests.borrow() == 0 && !snapshots.core.gates.is_draining();
    let is_needless = mark == SnapshotMark::Awaited && is_idle && snapshots.file.lock().is_none();
    !is_needless || membership.propose(StateChange::mark_snapshot(id, SnapshotMark::None)).await.is_ok()
}

/// Gives up the snapshot of each member that is away for `--restore-wait`.
pub async fn give_up(snapshots: Arc<Snapshots>, membership: Arc<Membership>) -> ! {
    let (mut states, mut warned_at) = (membership.state(), None::<Instant>);
    let mut away_since = HashMap::new();
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let away: Vec<&Member> = state.awaited_members().filter(|member| !member.may_store_slots()).collect();
        // Without a lease, the state may be outdated, and the members could not have joined.
        let away = if snapshots.core.is_taking_part() { away } else { Vec::new() };
        away_since.retain(|known, _| away.iter().any(|member| (member.number, member.incarnation) == *known));
        for member in &away {
            let since = *away_since.entry((member.number, member.incarnation)).or_insert_with(Instant::now);
            if since.elapsed() >= snapshots.restore_wait {
                propose_giving_up(&membership, &state, member).await;
            }
        }
        let lost = away.iter().map(|member| waiting_slots(&state, member)).max().unwrap_or_default();
        if lost > 0 && warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            warned_at = Some(Instant::now());
            warn_of_wait(&snapshots, lost, &away);
        }
        if state.awaited_members().all(Member::may_store_slots) {
            let _never_closed = states.changed().await;
        } else {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

async fn propose_giving_up(membership: &Membership, state: &ClusterState, member: &Member) {
    let (number, slots) = (member.number, waiting_slots(state, member));
    match membership.propose(StateChange::mark_snapshot(&member.description.id, SnapshotMark::GivenUp)).await {
        Ok(_) if slots > 0 => warn!(slots, "node {number} has not returned, so slots go on without its snapshot"),
        Ok(_) => {}
        Err(error) => debug!(%error, "the snapshot of node {number} is still awaited"),
    }
}

/// A slot with replicas can wait for a member's append-only log, too.
fn waiting_slots(state: &ClusterState, member: &Member) -> usize {
    state.lost_slots().count().max(state.slots_waiting_for(member.number).len())
}

fn warn_of_wait(snapshots: &Snapshots, lost: usize, away: &[&Member]) {
    let name = |member: &&Member| format!("node {} ({})", member.number, member.description.peer_address());
    warn!(
        "{lost} slots are not served, because the newest snapshot may be at {}. Start the missing nodes. The wait \
         ends after {:?} (--restore-wait), or with `forebay cluster drain NODE`, which you need if that node has lost its disk",
        away.iter().map(name).collect::<Vec<_>>().join(", "),
        snapshots.restore_wait
    );
}
