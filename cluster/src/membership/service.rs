//! The membership service on the peer port, for nodes, frontends and the command line. A frontend
//! is a process that forwards clients' requests to the nodes, and stores no data.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_proto::PEER_PROTOCOL;
use forebay_proto::membership::membership_client::MembershipClient;
use forebay_proto::membership::membership_server::{Membership as MembershipService, MembershipServer};
use forebay_proto::membership::{Reply, Request as MembershipRequest};
use futures_util::{Stream, StreamExt, stream};
use serde::{Deserialize, Serialize};
use tonic::transport::Channel;
use tonic::{Request, Response};

use super::forming::Greeting;
use super::groups::{ApplyGroups, GroupsHandler, VerifyGroups, WarmGroup};
use super::node::{LocalNode, RaftNode};
use super::proposing::{AttemptResult, Client, Proposal, ProposeError};
use super::raft::number_of;
use super::wire::{self, MAX_MESSAGE};
use crate::peer::Credentials;
use crate::release::Release;
use crate::slots::NodeNumber;
use crate::state::{ClusterId, ClusterState, StateChange, Subject};

/// The membership service of the peer port.
#[derive(Clone)]
pub struct MembershipHandler {
    node: Arc<LocalNode>,
    groups: Option<Arc<dyn GroupsHandler>>,
}

/// Creates the service, to be added to a gRPC server.
pub(super) fn service(
    node: &Arc<LocalNode>,
    groups: Option<Arc<dyn GroupsHandler>>,
) -> MembershipServer<MembershipHandler> {
    MembershipServer::new(MembershipHandler { node: Arc::clone(node), groups })
        .max_decoding_message_size(MAX_MESSAGE)
        .max_encoding_message_size(MAX_MESSAGE)
}

pub(super) fn client(channel: Channel) -> Client {
    MembershipClient::new(channel).max_decoding_message_size(MAX_MESSAGE).max_encoding_message_size(MAX_MESSAGE)
}

/// A request from this process. `cluster` is the caller's cluster, if it is in one.
pub(super) fn request(cluster: Option<ClusterId>, content: &impl Serialize) -> MembershipRequest {
    MembershipRequest {
        protocol: PEER_PROTOCOL,
        cluster: cluster.map(|cluster| cluster.0.to_vec()).unwrap_or_default().into(),
        content: wire::encode(content).into(),
        release: Release::current().to_string(),
    }
}

/// A node's status, with its view of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    /// The node's number, if it has one.
    pub number: Option<NodeNumber>,
    /// A text that describes the node's present phase.
    pub phase: String,
    pub leader: Option<NodeNumber>,
    pub term: u64,
    /// The index of the last entry of its log, and of the last entry that it has applied.
    pub last_log: Option<u64>,
    pub applied: Option<u64>,
    /// The index of the last entry that its snapshot includes.
    pub snapshot: Option<u64>,
    pub voters: Vec<NodeNumber>,
    pub learners: Vec<NodeNumber>,
    /// How long ago each member renewed its lease. Empty except on the leader.
    pub silence: Vec<(NodeNumber, Duration)>,
    /// The rest of the node's own lease. `None` if the lease has no end.
    pub lease: Option<Duration>,
    pub state: ClusterState,
}

impl Status {
    /// True if the node can reach its cluster. Otherwise the leader cannot renew the node's lease,
    /// so the lease ends. In a cluster of one node, the lease has no end (`None`).
    pub fn reaches_cluster(&self) -> bool {
        self.lease.is_none_or(|left| !left.is_zero())
    }

    /// The reason why the node must not give up its cluster, if there is one.
    pub fn refusal_to_recover(&self) -> Option<String> {
        if self.number.is_none() {
            return Some(format!("this node is not a member of a cluster: {}", self.phase));
        }
        self.reaches_cluster().then(|| {
            "this node's cluster works, so there is nothing to recover\n  hint: take a lost node out with `forebay cluster remove`".to_owned()
        })
    }
}

impl LocalNode {
    pub(super) fn status(&self) -> Status {
        let now = Instant::now();
        let metrics = self.raft_node.get().map(RaftNode::metrics);
        let membership = metrics.as_ref().map(|metrics| metrics.membership_config.membership());
        let disk_fault = self.disk_fault.lock().as_ref().map(|reason| format!(", with a bad disk: {reason}"));
        Status {
            number: self.raft_node.get().map(|raft_node| raft_node.identity.number),
            phase: format!("{}{}", *self.phase.borrow(), disk_fault.unwrap_or_default()),
            leader: self.raft_node.get().and_then(RaftNode::leader),
            term: metrics.as_ref().map_or(0, |metrics| metrics.current_term),
            last_log: metrics.as_ref().and_then(|metrics| metrics.last_log_index),
            applied: metrics.as_ref().and_then(|metrics| metrics.last_applied).map(|id| id.index),
            snapshot: metrics.as_ref().and_then(|metrics| metrics.snapshot).map(|id| id.index),
            voters: membership.map(|membership| membership.voter_ids().map(number_of).collect()).unwrap_or_default(),
            learners: membership
                .map(|membership| membership.non_write_voter_ids().map(number_of).collect())
                .unwrap_or_default(),
            silence: self.raft_node.get().map(|raft_node| raft_node.grants.lock().silence(now)).unwrap_or_default(),
            lease: self.lease.remaining(now),
            state: ClusterState::clone(&self.state()),
        }
    }
}

impl LocalNode {
    /// Waits until this node's lease has ended. After that, the node can miss changes of the
    /// cluster, so a watcher should follow another node.
    async fn wait_until_lease_ends(&self) {
        while self.lease.holds(Instant::now()) {
            tokio::time::sleep(self.timing.renewal).await;
        }
    }
}

impl MembershipHandler {
    fn open(&self, request: Request<MembershipRequest>) -> Result<MembershipRequest, tonic::Status> {
        let message = request.into_inner();
        self.node.check_caller(message.protocol, &message.cluster)?;
        Ok(message)
    }

    /// Refuses a caller that has proved neither the cluster's secret nor the clients' password.
    fn check_password(&self, credentials: &Credentials) -> Result<(), tonic::Status> {
        if credentials.may_administer() {
            Ok(())
        } else {
            Err(tonic::Status::unauthenticated(
                "this needs the node's password: set FOREBAY_REQUIREPASS to it, or give all nodes the same FOREBAY_CLUSTER_SECRET",
            ))
        }
    }

    fn groups(&self) -> Result<&dyn GroupsHandler, tonic::Status> {
        self.groups.as_deref().ok_or_else(|| tonic::Status::unimplemented("this node does not handle groups"))
    }
}

/// True for the changes that only an operator asks for. Nodes need the others to keep the cluster
/// running, even if their passwords differ.
fn is_of_an_operator(change: &StateChange) -> bool {
    match change {
        StateChange::Drain { .. } | StateChange::Undrain { .. } | StateChange::Remove { .. } => true,
        StateChange::Rebalance | StateChange::SetGroups { .. } => true,
        StateChange::Record { facts, .. }
            if facts.iter().any(|fact| fact.is_about(Subject::HeldTable) && fact.text.is_empty()) =>
        {
            true
        }
        change => change.is_placement(),
    }
}

fn reply(content: &impl Serialize) -> Reply {
    Reply { content: wire::encode(content).into() }
}

#[tonic::async_trait]
impl MembershipService for MembershipHandler {
    /// States, encoded with postcard.
    type WatchStream = Pin<Box<dyn Stream<Item = Result<Reply, tonic::Status>> + Send>>;

    async fn hello(&self, request: Request<MembershipRequest>) -> Result<Response<Reply>, tonic::Status> {
        // Answers callers of any cluster, because they learn from the reply which cluster this is.
        // The version must match, so that both can decode the greeting.
        let message = request.into_inner();
        self.node.check_caller(message.protocol, &[])?;
        let greeting: Greeting = wire::decode(&message.content)?;
        self.node.note_caller(&greeting);
        Ok(Response::new(reply(&self.node.greeting())))
    }

    async fn propose(&self, request: Request<MembershipRequest>) -> Result<Response<Reply>, tonic::Status> {
        let credentials = Credentials::of(&request)?;
        let mut proposal: Proposal = wire::decode(&self.open(request)?.content)?;
        if is_of_an_operator(&proposal.change) {
            self.check_password(&credentials)?;
        } else if !credentials.is_peer() && !matches!(proposal.change, StateChange::Record { .. }) {
            return Err(tonic::Status::permission_denied("only a node with the cluster's secret may propose this"));
        }
        let raft_node = self.node.raft_node()?;
        let timing = &self.node.timing;
        let outcome = match raft_node.leader() {
            Some(leader) if leader == raft_node.identity.number => {
                self.node.change_as_leader(raft_node, &proposal, timing.proposal).await
            }
            _ if proposal.is_forwarded => AttemptResult::NotNow("the leader has changed".to_owned()),
            None => AttemptResult::NotNow("there is no leader at present".to_owned()),
            Some(leader) => {
                proposal.is_forwarded = true;
                match self.node.book.peer(leader) {
                    Some(address) => {
                        let cluster = raft_node.identity.cluster;
                        self.node
                            .send_proposal(&address, cluster, &proposal, timing.proposal, AttemptResult::NotNow)
                            .await
                    }
                    None => AttemptResult::NotNow(format!("the address of the leader, node {leader}, is unknown")),
                }
            }
        };
        Ok(Response::new(reply(&outcome)))
    }

    async fn status(&self, request: Request<MembershipRequest>) -> Result<Response<Reply>, tonic::Status> {
        self.open(request)?;
        Ok(Response::new(reply(&self.node.status())))
    }

    async fn apply_groups(&self, request: Request<MembershipRequest>) -> Result<Response<Reply>, tonic::Status> {
        self.check_password(&Credentials::of(&request)?)?;
        let wanted: ApplyGroups = wire::decode(&self.open(request)?.content)?;
        Ok(Response::new(reply(&self.groups()?.apply(wanted).await)))
    }

    async fn warm_group(&self, request: Request<MembershipRequest>) -> Result<Response<Reply>, tonic::Status> {
        self.check_password(&Credentials::of(&request)?)?;
        let wanted: WarmGroup = wire::decode(&self.open(request)?.content)?;
        Ok(Response::new(reply(&self.groups()?.warm(wanted))))
    }

    async fn verify_groups(&self, request: Request<MembershipRequest>) -> Result<Response<Reply>, tonic::Status> {
        self.check_password(&Credentials::of(&request)?)?;
        let wanted: VerifyGroups = wire::decode(&self.open(request)?.content)?;
        Ok(Response::new(reply(&self.groups()?.verify(wanted).await)))
    }

    async fn list_groups(&self, request: Request<MembershipRequest>) -> Result<Response<Reply>, tonic::Status> {
        self.open(request)?;
        Ok(Response::new(reply(&self.groups()?.list())))
    }

    async fn list_queries(&self, request: Request<MembershipRequest>) -> Result<Response<Reply>, tonic::Status> {
        self.check_password(&Credentials::of(&request)?)?;
        self.open(request)?;
        Ok(Response::new(reply(&self.groups()?.list_queries().await)))
    }

    async fn identify_origin(&self, request: Request<MembershipRequest>) -> Result<Response<Reply>, tonic::Status> {
        self.open(request)?;
        let identity = match &self.node.origin {
            Some(origin) => origin.identity().await,
            None => None,
        };
        Ok(Response::new(reply(&identity)))
    }

    async fn recover(&self, request: Request<MembershipRequest>) -> Result<Response<Reply>, tonic::Status> {
        self.check_password(&Credentials::of(&request)?)?;
        self.open(request)?;
        let refusal = self.node.status().refusal_to_recover();
        if refusal.is_none() {
            self.node.recovery_requested.notify_one();
        }
        Ok(Response::new(reply(&refusal)))
    }

    async fn watch(&self, request: Request<MembershipRequest>) -> Result<Response<Self::WatchStream>, tonic::Status> {
        let caller = Release::of(&self.open(request)?.release);
        if !self.node.lease.holds(Instant::now()) {
            let phase = self.node.phase.borrow().clone();
            return Err(tonic::Status::unavailable(format!("this node has no contact with its cluster: {phase}")));
        }
        let mut states = self.node.state.subscribe();
        states.mark_changed();
        let states = stream::unfold(states, move |mut states| async move {
            states.changed().await.ok()?;
            let state = Arc::clone(&states.borrow_and_update());
            Some((state_for(caller, &state), states))
        });
        let node = Arc::clone(&self.node);
        let ends = async move {
            tokio::select! {
                () = node.closing.cancelled() => {}
                () = node.wait_until_lease_ends() => {}
            }
        };
        Ok(Response::new(Box::pin(states.take_until(ends))))
    }
}

/// The next state for a watcher of the release `watcher`.
///
/// # Errors
/// When a process of this release cannot read the formats that the cluster uses now.
fn state_for(watcher: Release, state: &ClusterState) -> Result<Reply, tonic::Status> {
    let level = state.level().max(Release::OLDEST_PEER);
    if watcher < level {
        return Err(tonic::Status::permission_denied(format!(
            "the cluster uses format {level}, and this frontend has version {watcher}: install version {level} or a later one"
        )));
    }
    Ok(reply(state))
}

/// Converts the result of the last attempt in `Admin::propose`.
pub(super) fn settled(outcome: AttemptResult) -> Result<crate::state::Applied, ProposeError> {
    match outcome {
        AttemptResult::Applied(applied) => Ok(applied),
        AttemptResult::NotNow(why) => Err(ProposeError::NoLeader(why)),
        AttemptResult::Running(why) => Err(ProposeError::Running(why)),
        AttemptResult::Never(why) => Err(ProposeError::Refused(why)),
        AttemptResult::Unknown(why) => Err(ProposeError::Unknown(why)),
    }
}
