//! Sends a change of the cluster state to the Raft leader, which may be this node itself, and
//! returns the result.

use std::fmt;
use std::time::{Duration, Instant};

use forebay_proto::membership::membership_client::MembershipClient;
use forebay_tasks::Backoff;
use openraft::errors::{ClientWriteError, RaftError};
use serde::{Deserialize, Serialize};
use tonic::Code;

use super::grants::{Alive, has_ended};
use super::node::{LocalNode, RaftNode};
use super::raft::Command;
use super::{releases, wire};
use crate::slots::NodeNumber;
use crate::state::{Applied, ClusterId, Description, Incarnation, Member, MemberStatus, StateChange};

/// A change on its way to the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Proposal {
    /// A random number that identifies the change. A change that arrives several times is applied
    /// only once.
    pub(super) id: u64,
    pub(super) change: StateChange,
    /// Only with `Join`: the node number under which the node's Raft log was written. `None` if the
    /// node has no log. Also `None` if the node has formed the cluster, and its state lists no
    /// member yet.
    pub(super) log_of: Option<NodeNumber>,
    /// True if a node has forwarded the proposal to the leader. It is not forwarded again.
    pub(super) is_forwarded: bool,
}

/// The result of one attempt.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum AttemptResult {
    Applied(Applied),
    /// The change was not made, and may be tried again.
    NotNow(String),
    /// The change was not made: a process with the same identity is running.
    Running(String),
    /// The change was not made, and never will be.
    Never(String),
    /// The change may have been made.
    Unknown(String),
}

/// Why a change was not made, or why its result is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The change was not made.
    #[error("the cluster has no leader that could be reached: {0}")]
    NoLeader(String),
    /// The change was not made: another process has this node's identity.
    #[error("{0}")]
    Running(String),
    /// The change was not made.
    #[error("{0}")]
    Refused(String),
    /// The change may have been made, or may still be made.
    #[error("it is not known whether the change was made: {0}")]
    Unknown(String),
}

/// Pauses between attempts. They stay short, because a new leader is elected after about half a
/// second.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LAST_PAUSE: Duration = Duration::from_millis(200);
/// How long one attempt waits for the leader's answer.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

impl Proposal {
    pub(super) fn new(change: StateChange) -> Proposal {
        Proposal { id: rand::random(), change, log_of: None, is_forwarded: false }
    }
}

impl LocalNode {
    /// Sends a change to the leader, and retries until `deadline`. While the leader is unknown, the
    /// proposal goes in turn to the `seeds` and to the known members, which forward it.
    ///
    /// The former address of a member may now belong to a node of another cluster. If that node
    /// refuses the call, other nodes are asked. If this node is already in a cluster, a refusal by
    /// a seed is final, because the operator has named the seed for that cluster.
    pub(super) async fn propose(
        &self,
        proposal: &Proposal,
        seeds: &[(ClusterId, String)],
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        let mut backoff = Backoff::new(FIRST_PAUSE, LAST_PAUSE);
        let mut unknown = None;
        let mut attempt = 0;
        loop {
            let outcome = self.attempt(proposal, seeds, attempt, deadline).await;
            attempt += 1;
            let why = match outcome {
                AttemptResult::Applied(applied) => return Ok(applied),
                AttemptResult::Running(why) => return Err(ProposeError::Running(why)),
                AttemptResult::Never(why) => return Err(ProposeError::Refused(why)),
                AttemptResult::NotNow(why) => why,
                AttemptResult::Unknown(why) => unknown.insert(why).clone(),
            };
            let pause = backoff.advance();
            if Instant::now() + pause >= deadline {
                return Err(unknown.map_or(ProposeError::NoLeader(why), ProposeError::Unknown));
            }
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.closing.cancelled() => return Err(unknown.map_or(ProposeError::NoLeader(why), ProposeError::Unknown)),
            }
        }
    }

    /// One attempt. It goes to this node if it leads, else to the leader, else in turn to the nodes
    /// that may know the leader.
    async fn attempt(
        &self,
        proposal: &Proposal,
        seeds: &[(ClusterId, String)],
        attempt: usize,
        deadline: Instant,
    ) -> AttemptResult {
        let timeout = deadline.saturating_duration_since(Instant::now()).min(ATTEMPT_TIMEOUT);
        let leader = self.raft_node.get().and_then(RaftNode::leader);
        if let Some(raft_node) = self.raft_node.get().filter(|raft_node| leader == Some(raft_node.identity.number)) {
            return self.change_as_leader(raft_node, proposal, timeout).await;
        }
        if let (Some(cluster), Some(address)) = (self.cluster(), leader.and_then(|leader| self.book.peer(leader))) {
            return self.send_proposal(&address, cluster, proposal, timeout, AttemptResult::NotNow).await;
        }
        // Before this node is in a cluster, `seeds` holds the address of a node that it has found
        // by greetings. A refusal is not final then, because this node continues its search.
        let on_refusal = if self.cluster().is_some() { AttemptResult::Never } else { AttemptResult::NotNow };
        let seeds = seeds.iter().cloned().map(|(cluster, address)| (cluster, address, on_refusal));
        let own = self.cluster().into_iter().flat_map(|cluster| {
            self.other_members()
                .map(move |address| (cluster, address, AttemptResult::NotNow as fn(String) -> AttemptResult))
        });
        let seeds: Vec<_> = seeds.chain(own).collect();
        match seeds.get(attempt % seeds.len().max(1)) {
            Some((cluster, address, refused)) => {
                self.send_proposal(address, *cluster, proposal, timeout, *refused).await
            }
            None => AttemptResult::NotNow("no node of the cluster is known".to_owned()),
        }
    }

    /// Sends the proposal to another node. `refused` creates the result if that node belongs to
    /// another cluster or speaks another version.
    pub(super) async fn send_proposal(
        &self,
        address: &str,
        cluster: ClusterId,
        proposal: &Proposal,
        timeout: Duration,
        refused: fn(String) -> AttemptResult,
    ) -> AttemptResult {
        let channel = match self.channels.to(address) {
            Ok(channel) => channel,
            Err(status) => return AttemptResult::NotNow(format!("{address}: {}", status.message())),
        };
        let request = super::service::request(Some(cluster), proposal);
        let answer = tokio::time::timeout(timeout, super::service::client(channel).propose(request)).await;
        match answer {
            Err(_) => AttemptResult::Unknown(format!("{address} did not answer within {timeout:?}")),
            Ok(Err(status)) if matches!(status.code(), Code::FailedPrecondition | Code::PermissionDenied) => {
                refused(format!("{address}: {}", status.message()))
            }
            // The node is of this cluster, and demands its password.
            Ok(Err(status)) if status.code() == Code::Unauthenticated => {
                AttemptResult::Never(format!("{address}: {}", status.message()))
            }
            // The call failed before the change was proposed.
            Ok(Err(status)) if super::channels::was_not_sent(&status) => {
                AttemptResult::NotNow(format!("{address}: {}", status.message()))
            }
            Ok(Err(status)) => AttemptResult::Unknown(format!("{address}: {}", status.message())),
            Ok(Ok(reply)) => wire::decode(&reply.into_inner().content).unwrap_or_else(|status: tonic::Status| {
                AttemptResult::Unknown(format!("{address}: {}", status.message()))
            }),
        }
    }

    /// Makes a change as the leader.
    pub(super) async fn change_as_leader(
        &self,
        raft_node: &RaftNode,
        proposal: &Proposal,
        timeout: Duration,
    ) -> AttemptResult {
        let state = self.state();
        if state.cluster() != raft_node.identity.cluster {
            return AttemptResult::NotNow("the cluster is being formed".to_owned());
        }
        let outcome = match &proposal.change {
            // The node that forms the cluster must get the first number.
            StateChange::Join { description, .. }
                if description.id != self.me.id && state.members().next().is_none() =>
            {
                Some(AttemptResult::NotNow("the cluster is being formed".to_owned()))
            }
            StateChange::Down { number, incarnation } => {
                // A node that shuts down reports its own end.
                let is_leaving =
                    |member: &Member| member.incarnation == *incarnation && member.status == MemberStatus::Leaving;
                let has_ended = state.member(*number).is_some_and(is_leaving)
                    && raft_node.grants.lock().note_reported_end((*number, *incarnation), Instant::now());
                (!has_ended).then(|| AttemptResult::Never("only the leader declares a running node down".to_owned()))
            }
            StateChange::Lose { .. } => return AttemptResult::Never("only the leader declares a node lost".to_owned()),
            StateChange::Join { description, incarnation } => {
                if let Some(why) = releases::obstacle(&state, description) {
                    return AttemptResult::Never(why);
                }
                let admitted = self.admit(raft_node, description, *incarnation, proposal.log_of, timeout).await;
                admitted.err()
            }
            _ => None,
        };
        match outcome {
            Some(outcome) => outcome,
            None => {
                let command = Command::Change { id: proposal.id, change: proposal.change.clone() };
                let outcome = self.write(raft_node, command, timeout).await;
                // The node exits, so no slot must wait for its memory.
                if let StateChange::Down { number, incarnation } = proposal.change
                    && !self.state().kept_by(number).is_empty()
                {
                    let change = StateChange::GiveUp { number, incarnation };
                    self.write(raft_node, Command::Change { id: rand::random(), change }, timeout).await;
                }
                outcome
            }
        }
    }

    /// Writes an entry into the log, as the leader.
    pub(super) async fn write(&self, raft_node: &RaftNode, command: Command, timeout: Duration) -> AttemptResult {
        if !self.writer.has_room() {
            return AttemptResult::NotNow("the leader's disk does not keep up".to_owned());
        }
        match tokio::time::timeout(timeout, raft_node.raft.client_write(command)).await {
            Ok(Ok(written)) => AttemptResult::Applied(written.data),
            Ok(Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)))) => {
                AttemptResult::Unknown("the leader changed".to_owned())
            }
            // These errors occur before anything is appended.
            Ok(Err(RaftError::APIError(error))) => AttemptResult::NotNow(error.to_string()),
            Ok(Err(RaftError::Fatal(error))) => AttemptResult::Unknown(error.to_string()),
            Err(_) => AttemptResult::Unknown(format!("no majority of the voters has confirmed it within {timeout:?}")),
        }
    }

    /// Checks that a process may join as a node. The node must not be running in another process.
    /// If the node has a Raft log, it must keep the number of this log. If the node has lost its
    /// log, its old number is removed from the cluster, because a voter must not forget its votes.
    async fn admit(
        &self,
        raft_node: &RaftNode,
        description: &Description,
        incarnation: Incarnation,
        log_of: Option<NodeNumber>,
        timeout: Duration,
    ) -> Result<(), AttemptResult> {
        let now = Instant::now();
        let leadership = raft_node.leadership(&self.lease_timing());
        if !leadership.is_sure {
            return Err(AttemptResult::NotNow("the leader waits for a majority of the voters".to_owned()));
        }
        let state = self.state();
        let Some(member) = state.member_by_id(&description.id) else {
            if let Some(number) = log_of {
                return Err(AttemptResult::Never(removed(number)));
            }
            self.bound_own_lease(raft_node, description);
            return Ok(());
        };
        if log_of.is_some_and(|number| number != member.number) {
            return Err(AttemptResult::Never(removed(log_of.unwrap_or(member.number))));
        }
        if member.incarnation == incarnation {
            return Ok(());
        }
        let run = (member.number, member.incarnation);
        // An earlier incarnation of the leader itself cannot be running elsewhere, because this
        // process holds the lock on the node's Raft log.
        let is_own = member.number == raft_node.identity.number && incarnation == self.incarnation();
        if !is_own && member.number == raft_node.identity.number {
            return Err(AttemptResult::Running(running(member)));
        }
        if !is_own && !has_ended(member) {
            let mut grants = raft_node.grants.lock();
            grants.update(leadership, &state, now);
            grants.end_incarnation(run, now).map_err(|alive| match alive {
                Alive::Heard => AttemptResult::Running(running(member)),
                Alive::Unknown => AttemptResult::NotNow(
                    "the leader waits until the lease of the node's earlier run has ended".to_owned(),
                ),
            })?;
        }
        // The leader itself has not lost its log, even if `log_of` is missing. The node that has
        // formed the cluster omits `log_of` until its state lists a member.
        if log_of.is_none() && !is_own {
            self.remove_lost_log(raft_node, member, timeout).await?;
        }
        Ok(())
    }

    async fn remove_lost_log(
        &self,
        raft_node: &RaftNode,
        member: &Member,
        timeout: Duration,
    ) -> Result<(), AttemptResult> {
        let (number, incarnation) = (member.number, member.incarnation);
        tracing::info!("cluster: node {number} has returned without its log, and gets another number");
        let down = (!has_ended(member)).then_some(StateChange::Down { number, incarnation });
        for change in down.into_iter().chain([StateChange::Remove { number }]) {
            match self.write(raft_node, Command::Change { id: rand::random(), change }, timeout).await {
                AttemptResult::Applied(Applied::Refused(refusal)) => {
                    return Err(AttemptResult::NotNow(refusal.to_string()));
                }
                AttemptResult::Applied(_) => {}
                // The node will ask to join again. That attempt makes the missing changes.
                other => return Err(other),
            }
        }
        Ok(())
    }

    /// Gives the leader's own lease an end before another node can become a member. The lease of a
    /// single member has no end.
    fn bound_own_lease(&self, raft_node: &RaftNode, newcomer: &Description) {
        if newcomer.id == self.me.id {
            return;
        }
        let mut grants = raft_node.grants.lock();
        grants.expect_others();
        if self.lease.remaining(Instant::now()).is_none() {
            self.lease.set_until(Instant::now() + self.lease_timing().lease);
        }
    }
}

fn running(member: &Member) -> String {
    let (id, address) = (&member.description.id, member.description.peer_address());
    format!(
        "node {id} is already running at {address}\n  hint: every process needs an identity of its own: another --data-dir, or \
         --node-id"
    )
}

/// The refusal of a removed node. Nodes of release 0.15 recognize the text, so it must not change yet.
fn removed(number: NodeNumber) -> String {
    format!(
        "this node was removed from the cluster, where its number was {number}\n  hint: to let it join anew, move {} out of its data directory",
        super::disk::FILE
    )
}

/// An alias, because the client's type is long.
pub(super) type Client = MembershipClient<tonic::transport::Channel>;

impl fmt::Display for AttemptResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AttemptResult::Applied(applied) => write!(f, "{applied:?}"),
            AttemptResult::NotNow(why)
            | AttemptResult::Running(why)
            | AttemptResult::Never(why)
            | AttemptResult::Unknown(why) => f.write_str(why),
        }
    }
}
