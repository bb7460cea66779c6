//! The service on the raft port. Other nodes call it for Raft, and to renew their leases.

use std::future::Future;
use std::sync::Arc;
use std::time::Instant;

use forebay_proto::raft::raft_server::{Raft as RaftService, RaftServer};
use forebay_proto::raft::{Answer, Call, Grant, Renewal, Verdict};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::{Request, Response, Status};

use super::messages::{AppendReply, VoteCall};
use super::node::{LocalNode, RaftNode};
use super::raft::{Snapshot, SnapshotMeta, Types, Vote};
use super::wire::{self, MAX_MESSAGE};
use crate::slots::NodeNumber;
use crate::state::Incarnation;

/// Creates the service of the raft port.
pub(super) fn service(node: &Arc<LocalNode>) -> RaftServer<RaftHandler> {
    RaftServer::new(RaftHandler(Arc::clone(node)))
        .max_decoding_message_size(MAX_MESSAGE)
        .max_encoding_message_size(MAX_MESSAGE)
}

pub(super) struct RaftHandler(Arc<LocalNode>);

impl RaftHandler {
    /// Answers a call between Raft instances, if it is meant for this node.
    async fn answer<'p, Question, Reply, Failure, Handler, Handling>(
        &'p self,
        call: Request<Call>,
        handle: Handler,
    ) -> Result<Response<Answer>, Status>
    where
        Question: DeserializeOwned,
        Reply: Serialize,
        Failure: ToString,
        Handler: FnOnce(&'p RaftNode, Question) -> Handling,
        Handling: Future<Output = Result<Reply, Failure>>,
    {
        let call = call.into_inner();
        self.0.check_caller(call.protocol, &call.cluster)?;
        let raft_node = self.0.raft_node()?;
        let number = raft_node.identity.number;
        if call.to != number.0 {
            return Err(Status::failed_precondition(format!(
                "this is node {number}, and the call is meant for node {}",
                call.to
            )));
        }
        let reply = handle(raft_node, wire::decode(&call.content)?).await;
        let reply = reply.map_err(|failure| Status::internal(failure.to_string()))?;
        // Has an effect only in tests, which can cut this node off from the network. If that
        // happened during the call, the reply must not be sent either.
        self.0.channels.check()?;
        Ok(Response::new(Answer { content: wire::encode(&reply).into() }))
    }
}

#[tonic::async_trait]
impl RaftService for RaftHandler {
    async fn append(&self, call: Request<Call>) -> Result<Response<Answer>, Status> {
        let answer = self.answer(call, RaftNode::append).await?;
        self.0.heartbeat.notify_waiters();
        Ok(answer)
    }

    async fn pre_vote(&self, call: Request<Call>) -> Result<Response<Answer>, Status> {
        self.answer(call, |raft_node, question| raft_node.raft.pre_vote(raft_node.vote_request(question))).await
    }

    async fn vote(&self, call: Request<Call>) -> Result<Response<Answer>, Status> {
        self.answer(call, |raft_node, question| raft_node.raft.vote(raft_node.vote_request(question))).await
    }

    async fn install_snapshot(&self, call: Request<Call>) -> Result<Response<Answer>, Status> {
        let install = |raft_node: &'_ RaftNode, (vote, meta, snapshot): (Vote, SnapshotMeta, Vec<u8>)| {
            let raft = raft_node.raft.clone();
            async move { raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await }
        };
        self.answer(call, install).await
    }

    async fn transfer_leader(&self, call: Request<Call>) -> Result<Response<Answer>, Status> {
        self.answer(call, |raft_node, question| raft_node.raft.handle_transfer_leader(question)).await
    }

    async fn renew(&self, renewal: Request<Renewal>) -> Result<Response<Grant>, Status> {
        let renewal = renewal.into_inner();
        self.0.check_caller(renewal.protocol, &renewal.cluster)?;
        let run = (NodeNumber(renewal.number), Incarnation(renewal.incarnation));
        let verdict =
            self.0.raft_node().map_or(Verdict::NotNow, |raft_node| self.0.grant(raft_node, run, renewal.epoch));
        Ok(Response::new(Grant { verdict: verdict.into() }))
    }
}

impl RaftNode {
    async fn append(&self, request: AppendEntriesRequest<Types>) -> Result<AppendReply, RaftError<Types>> {
        let last = request.last_log_id();
        Ok(AppendReply::of(self.raft.append_entries(request).await?, last))
    }

    fn vote_request(&self, call: VoteCall) -> VoteRequest<Types> {
        call.into_request(self.raft.metrics().borrow_watched().vote)
    }
}

impl LocalNode {
    /// Decides on the renewal of a lease, if this node leads.
    pub(super) fn grant(&self, raft_node: &RaftNode, run: (NodeNumber, Incarnation), epoch: u64) -> Verdict {
        // An incarnation is one run of a node as a member. When the leader's term changes, `grants`
        // forgets which incarnations have ended. From then on, only the state shows them. So the
        // state is read under this lock. A state that was read earlier could still show an ended
        // incarnation as running, although `grants` has already forgotten its end.
        let mut grants = raft_node.grants.lock();
        let now = Instant::now();
        grants.renew(raft_node.leadership(&self.lease_timing()), &self.state(), run, epoch, now)
    }
}
