//! The leader's tasks besides Raft. It triggers heartbeats, and declares a silent member down. If
//! the member stays away, the leader declares it lost, so that other nodes get its slots, and
//! finally removes it. The leader also keeps Raft's own members and voters in line with the members
//! of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use openraft::async_runtime::WatchReceiver;
use openraft::{BasicNode, ChangeMembers, ServerState};
use tokio::time::MissedTickBehavior;

use super::grants::is_voter;
use super::node::{LocalNode, RaftNode};
use super::raft::{Command, Metrics, number_of, raft_id};
use super::voters::{self, Elector};
use crate::slots::NodeNumber;
use crate::state::{ClusterState, MemberStatus, StateChange};

type Members = ChangeMembers<u64, BasicNode>;

/// A node may get a vote if its Raft log lags by at most this many entries.
const MAX_VOTER_LAG: u64 = 50;

impl LocalNode {
    /// Performs the leader's tasks whenever this node leads, until the node ends.
    pub(super) async fn run_leader_tasks(self: Arc<LocalNode>) {
        let Some(raft_node) = self.raft_node.get() else { return };
        let mut ticks = tokio::time::interval(self.timing.heartbeat);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let is_changing = Arc::new(AtomicBool::new(false));
        let mut resigned_in = None;
        loop {
            let next_round = async {
                ticks.tick().await;
                self.wait_until_leading(raft_node).await;
            };
            if self.closing.run_until_cancelled(next_round).await.is_none() {
                return;
            }
            let now = Instant::now();
            let leadership = raft_node.leadership(&self.lease_timing());
            if leadership.term.is_some() {
                // Fails only if Raft has stopped, which the renewal of the lease reports.
                let _stopped = raft_node.raft.trigger().heartbeat().await;
                self.heartbeat.notify_waiters();
            }
            let state = self.state();
            raft_node.grants.lock().update(leadership, &state, now);
            if !leadership.is_sure {
                continue;
            }
            let steps_down = || state.member(raft_node.identity.number).is_some_and(|me| state.should_step_down(me));
            if resigned_in != leadership.term && !self.writer.waiting_for().is_zero() && steps_down() {
                resigned_in = leadership.term;
                tracing::warn!("cluster: this leader cannot write its Raft log, so it hands the leadership on");
                raft_node.transfer_leadership(&state).await;
                continue;
            }
            // Renewals follow heartbeats, so a timeout would always just miss a round.
            let timeout = raft_node.grants.lock().next_timeout(now);
            if let Some(timeout) = timeout.filter(|at| *at < now + self.timing.heartbeat) {
                ticks.reset_at(timeout.into());
            }
            let voters: Vec<_> = raft_node.metrics().membership_config.voter_ids().map(number_of).collect();
            let no_calls_for = raft_node.grants.lock().no_calls_for(&state, &voters, now);
            match no_calls_for {
                None => {
                    let changes = raft_node.grants.lock().due_changes(&state, self.min_acks.in_cluster(&state), now);
                    changes.into_iter().for_each(|change| self.propose_as_leader(change));
                }
                // Voters that have restarted are silent, too, until they may join after `down_after`.
                Some(time)
                    if time >= 2 * self.timing.longest_in(&state).down_after && resigned_in != leadership.term =>
                {
                    resigned_in = leadership.term;
                    tracing::warn!(
                        "cluster: other nodes answer this leader, but their calls do not arrive, so it hands the leadership on; hint: check that they can connect to this node"
                    );
                    raft_node.transfer_leadership(&state).await;
                }
                Some(_) => {}
            }
            // A member that was lost early, so that writes can go on, may be back soon. Until then,
            // the cluster keeps its number of votes.
            let min_acks = self.min_acks.in_cluster(&state);
            let may_return = |number| min_acks > 1 && !raft_node.grants.lock().is_long_lost(number, now);
            if !is_changing.load(Ordering::Relaxed)
                && let Some((members, retain)) = next_change(&raft_node.metrics(), &state, &may_return)
            {
                self.change_raft(members, retain, &is_changing);
            }
        }
    }

    /// Waits while this node has no tasks: while it does not lead, or is the only node.
    async fn wait_until_leading(&self, raft_node: &RaftNode) {
        let (mut roles, mut states) = (raft_node.raft.server_metrics(), self.state.subscribe());
        let leads = roles.borrow_and_update().state == ServerState::Leader;
        let state = Arc::clone(&states.borrow_and_update());
        let is_alone =
            || state.members().count() == 1 && next_change(&raft_node.metrics(), &state, &|_| false).is_none();
        if !leads || is_alone() {
            tokio::select! {
                _ = roles.changed() => {}
                _ = states.changed() => {}
            }
        }
    }

    /// Logs and proposes a `Down`, `Lose` or `Remove`. A failure needs no retry here, because a
    /// later round proposes the change again.
    fn propose_as_leader(self: &Arc<LocalNode>, change: StateChange) {
        match &change {
            StateChange::Down { number, .. } => {
                let state = self.state();
                if state.member(*number).is_some_and(|member| state.should_step_down(member)) {
                    tracing::warn!("cluster: node {number} is declared down, because it cannot write its Raft log")
                } else {
                    tracing::warn!("cluster: node {number} is declared down, because it stopped renewing its lease")
                }
            }
            StateChange::Lose { number } => {
                tracing::warn!("cluster: node {number} is lost: its slots go to other nodes")
            }
            StateChange::Remove { number } => match self.timing.remove_spare_after {
                Some(_) => tracing::info!("cluster: node {number} is removed, because other nodes have all its data"),
                None => {
                    tracing::warn!("cluster: node {number} is removed: it was away for {:?}", self.timing.remove_after)
                }
            },
            _ => {}
        }
        let node = Arc::clone(self);
        tokio::spawn(async move {
            let Some(raft_node) = node.raft_node.get() else { return };
            let command = Command::Change { id: rand::random(), change };
            let outcome = node.write(raft_node, command, node.timing.proposal).await;
            tracing::debug!("cluster: {outcome}");
        });
    }

    fn change_raft(self: &Arc<LocalNode>, members: Members, retain: bool, is_changing: &Arc<AtomicBool>) {
        is_changing.store(true, Ordering::Relaxed);
        tracing::debug!("cluster: {members}");
        let (node, is_changing) = (Arc::clone(self), Arc::clone(is_changing));
        super::spawn_essential(Box::pin(async move {
            let Some(raft_node) = node.raft_node.get() else { return };
            let change = raft_node.raft.change_membership(members, retain);
            // After a timeout the next round checks again.
            if let Ok(Err(error)) = tokio::time::timeout(node.timing.proposal, change).await {
                tracing::debug!("cluster: {error}");
            }
            is_changing.store(false, Ordering::Relaxed);
        }));
    }
}

/// The next change that brings Raft's members and voters in line with the members of the cluster.
/// `None` if there is nothing to change. The flag is true if voters that lose their vote stay as
/// learners, which still receive the log. A lost member that `may_return` counts as down.
fn next_change(
    metrics: &Metrics,
    state: &ClusterState,
    may_return: &dyn Fn(NodeNumber) -> bool,
) -> Option<(Members, bool)> {
    let membership = metrics.membership_config.membership();
    let present: BTreeSet<NodeNumber> = membership.nodes().map(|(id, _)| number_of(*id)).collect();
    let missing = state.members().filter(|member| !present.contains(&member.number));
    let missing: BTreeMap<u64, BasicNode> =
        missing.map(|member| (raft_id(member.number), BasicNode::new(member.description.raft_address()))).collect();
    if !missing.is_empty() {
        return Some((ChangeMembers::AddNodes(missing), true));
    }
    let mut electors: Vec<Elector> = state.members().map(|member| elector(metrics, member)).collect();
    for elector in &mut electors {
        if elector.status == MemberStatus::Lost && may_return(elector.number) {
            elector.status = MemberStatus::Down;
        }
    }
    let voters: BTreeSet<u64> = voters::choose(&electors).into_iter().map(raft_id).collect();
    let present_voters: BTreeSet<u64> = membership.voter_ids().collect();
    let is_joint = membership.get_joint_config().len() > 1;
    if !voters.is_empty() && (voters != present_voters || is_joint) {
        return Some((ChangeMembers::ReplaceAllVoters(voters), true));
    }
    let gone: BTreeSet<u64> =
        present.iter().filter(|number| state.member(**number).is_none()).map(|number| raft_id(*number)).collect();
    (!gone.is_empty()).then_some((ChangeMembers::RemoveNodes(gone), false))
}

fn elector(metrics: &Metrics, member: &crate::state::Member) -> Elector {
    let leads = metrics.id == raft_id(member.number);
    let matched = metrics.replication.as_ref().and_then(|all| all.get(&raft_id(member.number))).copied().flatten();
    let last = metrics.last_log_index.unwrap_or(0);
    let is_up_to_date = leads || matched.is_some_and(|matched| matched.index + MAX_VOTER_LAG >= last);
    Elector::new(member, is_voter(metrics, member.number), leads, is_up_to_date)
}

impl RaftNode {
    /// Transfers leadership to the other running voter with the longest log. Does nothing if there
    /// is none.
    pub(super) async fn transfer_leadership(&self, state: &ClusterState) {
        let metrics = self.metrics();
        let others =
            state.members().filter(|member| member.status == MemberStatus::Up && member.number != self.identity.number);
        let voters = others.filter(|member| is_voter(&metrics, member.number)).map(|member| raft_id(member.number));
        let matched = |id: &u64| {
            metrics.replication.as_ref().and_then(|all| all.get(id)).copied().flatten().map(|matched| matched.index)
        };
        if let Some(best) = voters.max_by_key(matched) {
            // Fails only if Raft is shutting down already. Then there is no leadership to transfer.
            let _handed_on = self.raft.trigger().transfer_leader(best).await;
        }
    }
}
