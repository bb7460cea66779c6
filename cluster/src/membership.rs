//! A node's membership in the cluster, which the nodes agree on by Raft. Only this module uses
//! openraft.
//!
//! A node that starts finds its cluster (`greeting`, `forming`), or resumes from its disk (`disk`).
//! It runs Raft (`log`, `machine`, `network`, `raft_server`), joins, and renews the lease that
//! allows it to serve (`life`, [`lease`]). The Raft leader declares silent members down and assigns
//! votes (`leading`, `grants`, `voters`). Any node can propose a change of the state (`proposing`).
//! The leader makes the change.

pub mod admin;
mod book;
mod channels;
mod disk;
mod forming;
mod grants;
mod greeting;
pub mod groups;
mod leading;
pub mod lease;
mod life;
mod log;
mod machine;
mod messages;
mod network;
mod node;
mod origin;
mod proposing;
mod raft;
mod raft_server;
mod recovery;
mod releases;
mod removed;
mod service;
mod simulated;
mod summary;
#[cfg(test)]
mod tests;
mod timing;
mod voters;
mod watching;
mod wire;
mod writer;

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use forebay_proto::membership::membership_server::MembershipServer;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use self::book::AddressBook;
use self::channels::Channels;
use self::forming::Candidates;
use self::groups::GroupsHandler;
use self::node::{LocalNode, RaftNode};
use self::proposing::Proposal;
use self::recovery::Opened;
use self::summary::{Summary, SummaryWriter};
use self::writer::Writer;
use crate::discovery::Seeds;
use crate::listener::PeerPort;
use crate::slots::NodeNumber;
use crate::state::{Applied, ClusterId, ClusterState, Description, Incarnation, Placement, StateChange};
use crate::{Access, Listener};

pub use self::disk::{DiskError, FILE as LOG_FILE, log_is_in_use};
pub use self::lease::NodeLease;
pub use self::origin::{OriginCheck, OriginComparison};
pub use self::proposing::ProposeError;
pub use self::recovery::{SAVED_GROUPS, Succession, discard_log};
pub use self::service::{MembershipHandler, Status};
pub use self::simulated::SimulatedLeader;
pub use self::summary::{groups_of_log, id_of_log, log_has_other_members};
pub use self::timing::Timing;
pub use self::watching::Watcher;

/// The configuration of a node's membership.
#[derive(Debug)]
pub struct MembershipConfig {
    /// The directory of its Raft log. With `None` the log is in memory only.
    pub data_dir: Option<PathBuf>,
    pub me: Description,
    /// Distinguishes this run of the node from earlier ones. The process draws it at random.
    pub incarnation: Incarnation,
    /// Nodes to contact first. They are members of the cluster, or wait to form it.
    pub seeds: Seeds,
    /// The number of nodes that must find each other before one of them forms a cluster. If it is 1
    /// and `seeds` can name other nodes, this node only joins an existing cluster.
    pub bootstrap_expect: usize,
    /// The number of nodes that store each slot, if this node forms the cluster.
    pub copies: u8,
    /// How a new cluster places its slots.
    pub placement: Placement,
    /// The number of nodes that must have a write. If a slot has fewer because a member is down,
    /// the leader gives the member's slots to other nodes at once.
    pub min_acks: crate::state::MinAcks,
    /// Set if the node gives up its cluster, and forms a new one alone.
    pub succession: Option<Succession>,
    pub access: Access,
    pub timing: Timing,
    /// Stretches `timing`, as soon as the node has [announced](ClusterState::announced) it.
    pub node_timeout: Duration,
    pub origin: Option<Arc<dyn OriginCheck>>,
}

/// Why a node cannot start. [`Membership::failure`] reports later failures.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(
        "{path} belongs to node {theirs}, and this is node {ours}\n  hint: every node needs a --data-dir of its own"
    )]
    NotOurDirectory { path: String, theirs: String, ours: String },
    #[error("the cluster's time limits contradict each other: {0}")]
    Timing(String),
    #[error("a thread could not be started: {0}")]
    Thread(#[from] std::io::Error),
}

/// A node's role in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftRole {
    Leader,
    /// It has a vote.
    Follower,
    /// It receives the log, and has no vote.
    Learner,
    /// It is not in a cluster yet.
    None,
}

impl RaftRole {
    /// The value of the INFO field `raft_role`.
    pub fn as_str(self) -> &'static str {
        match self {
            RaftRole::Leader => "leader",
            RaftRole::Follower => "follower",
            RaftRole::Learner => "learner",
            RaftRole::None => "none",
        }
    }
}

/// A node's membership in the cluster: its Raft, its lease, and the state that the nodes agree on.
///
/// Dropping it ends the membership without notice to the other nodes.
pub struct Membership {
    node: Arc<LocalNode>,
    tasks: Vec<JoinHandle<()>>,
    former_cluster: Option<ClusterId>,
}

/// The time limit of `leave`, for the announcement and for the transfer of the leadership. Another
/// node may have to get a vote first.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a node tries to report its end. Without the report, the leader declares the node down
/// after [`Timing::down_after`], which is about as long.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an open connection may delay the shutdown.
const PORT_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);

impl Membership {
    /// Starts the membership. [`Membership::state`] and [`Membership::phase`] report the progress:
    /// finding other nodes, and forming or joining a cluster.
    ///
    /// # Errors
    /// When the log of an earlier run cannot be used or belongs to another node, when the time
    /// limits contradict each other, or when a thread cannot be started.
    pub fn start(
        config: MembershipConfig,
        raft_listener: Listener,
    ) -> BoxFuture<'static, Result<Membership, MembershipError>> {
        async move {
            config.timing.check().map_err(MembershipError::Timing)?;
            let (directory, id) = (config.data_dir.clone(), config.me.id.clone());
            let abandoned = config.succession.as_ref().map(|succession| succession.summary(&id));
            let opened =
                forebay_platform::spawn_blocking(move || recovery::open(directory.as_deref(), &id, abandoned)).await;
            let Opened { disk, contents, summary, former_cluster } = opened.map_err(std::io::Error::other)??;
            if let Some(identity) = contents.identity.as_ref().filter(|identity| identity.id != config.me.id) {
                let (theirs, ours) = (identity.id.to_string(), config.me.id.to_string());
                return Err(MembershipError::NotOurDirectory { path: disk.path().to_owned(), theirs, ours });
            }
            let lost_log = summary.clone().filter(|summary| summary.is_log_lost);
            let summary =
                config.data_dir.clone().map(|directory| SummaryWriter::new(directory, config.me.id.clone(), summary));
            let node = Arc::new(node(config, Writer::start(disk)?, lost_log));
            if let Some(identity) = &contents.identity {
                node.candidates.lock().note_stored(identity.cluster, identity.number);
            }
            if let Some(lost) = node.lost_log_of_several() {
                node.candidates.lock().join_only(lost.cluster, lost.others.clone());
            }
            if node.succession.is_some() {
                node.candidates.lock().form_alone();
            }
            let port = serve(&node, raft_listener);
            let life = spawn_essential(Arc::clone(&node).run(contents, summary).boxed());
            Ok(Membership { node, tasks: vec![port, life], former_cluster })
        }
        .boxed()
    }

    /// The gRPC service for other nodes, frontends and the command line, to be added to the peer
    /// port's server. Without `groups` it refuses calls about groups.
    pub fn service(&self, groups: Option<Arc<dyn GroupsHandler>>) -> MembershipServer<MembershipHandler> {
        service::service(&self.node, groups)
    }

    /// The state that this node has applied. Without a cluster, an empty state of epoch 0.
    pub fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.node.state.subscribe()
    }

    /// Reports that the process follows the state of `epoch`: in every slot, it has taken the role
    /// that this state gives it (owner, replica or none). Call it for each state. The leader grants
    /// a lease only if this epoch includes the last change of the member's status (up, leaving,
    /// down …).
    pub fn set_followed_epoch(&self, epoch: u64) {
        self.node.followed_epoch.store(epoch, Ordering::Release);
    }

    /// This node's number, while its present incarnation is a member.
    pub fn number(&self) -> watch::Receiver<Option<NodeNumber>> {
        self.node.number.subscribe()
    }

    /// The present incarnation. After it was declared down, the node joins with a new one.
    pub fn incarnation(&self) -> Incarnation {
        self.node.incarnation()
    }

    /// The lease that allows this node to serve.
    pub fn lease(&self) -> Arc<NodeLease> {
        Arc::clone(&self.node.lease)
    }

    /// A text that describes the node's present phase, such as "waiting for 1 more node".
    pub fn phase(&self) -> watch::Receiver<String> {
        self.node.phase.subscribe()
    }

    /// The time for which the Raft log has waited for a disk that is full, fails or hangs.
    pub fn disk_wait(&self) -> Duration {
        self.node.writer.waiting_for()
    }

    /// Adds the fault of this node's disk to its [status](Self::status). The state lacks that fault if no
    /// majority can write.
    pub fn show_disk_fault(&self, reason: Option<String>) {
        *self.node.disk_fault.lock() = reason;
    }

    /// Why the node cannot be a member again without an operator's help. `None` while it can.
    /// Otherwise the process should end.
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.node.failure.subscribe()
    }

    /// True if the cluster had removed this node before its start, and `--remove-after` lets it join
    /// as a new member. Call [`discard_log`] before the next start.
    pub fn may_join_anew(&self) -> bool {
        self.node.may_join_anew()
    }

    /// The cluster that the data directory belonged to at the start, as far as its Raft log or the
    /// log's summary showed.
    pub fn former_cluster(&self) -> Option<ClusterId> {
        self.former_cluster
    }

    /// Waits until an operator asks this node to form a new cluster
    /// ([`Admin::recover`](admin::Admin::recover)).
    pub async fn recovery_requested(&self) {
        self.node.recovery_requested.notified().await;
    }

    /// This node's status, with its view of the cluster.
    pub fn status(&self) -> Status {
        self.node.status()
    }

    /// Proposes a change to the leader, which may be any node. The proposal is repeated until it
    /// succeeds, for some seconds at most. It is applied only once.
    ///
    /// # Errors
    /// When the change was not made, or its result is unknown. If the state refuses the change, the
    /// result is [`Applied::Refused`], not an error.
    pub fn propose(&self, change: StateChange) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        async move {
            let deadline = Instant::now() + self.node.timing.proposal;
            self.node.propose(&Proposal::new(change), &[], deadline).await
        }
        .boxed()
    }

    /// As [`Self::propose`], but repeats the proposal until its result is known. All attempts are
    /// one proposal: an attempt that seemed to be lost and arrives late is not applied again.
    pub fn see_through(&self, change: StateChange) -> BoxFuture<'_, Applied> {
        async move {
            let proposal = Proposal::new(change);
            loop {
                let deadline = Instant::now() + self.node.timing.proposal;
                match self.node.propose(&proposal, &[], deadline).await {
                    Ok(applied) => return applied,
                    Err(error) => {
                        tracing::warn!("cluster: a change is not confirmed yet, and is proposed again: {error}");
                        tokio::time::sleep(self.node.timing.renewal).await;
                    }
                }
            }
        }
        .boxed()
    }

    /// A state with all changes that were committed before this call. `None` unless a majority
    /// confirms this node as the leader.
    pub fn confirmed_state(&self) -> BoxFuture<'_, Option<Arc<ClusterState>>> {
        async move {
            let confirming = self.node.raft_node.get()?.raft.ensure_linearizable(openraft::ReadPolicy::ReadIndex);
            tokio::time::timeout(self.node.timing.proposal, confirming).await.ok()?.ok()?;
            Some(self.node.state())
        }
        .boxed()
    }

    /// Compares this node's database with that of the node at a peer address. `None` if either is
    /// unknown.
    pub fn compare_origin<'m>(&'m self, address: &'m str) -> BoxFuture<'m, Option<OriginComparison>> {
        self.node.compare_origin(address).boxed()
    }

    /// Lets another voter take over, if this node leads.
    pub fn hand_leadership_to(&self, voter: NodeNumber) -> BoxFuture<'_, ()> {
        async move {
            if let Some(raft_node) = self.node.raft_node.get() {
                let _stopped = raft_node.raft.trigger().transfer_leader(raft::raft_id(voter)).await;
            }
        }
        .boxed()
    }

    /// The cluster's id, if the node is in one.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.node.cluster()
    }

    /// The Raft leader, as far as this node knows.
    pub fn leader(&self) -> Option<NodeNumber> {
        self.node.raft_node.get().and_then(RaftNode::leader)
    }

    /// The term in which this node is the leader, as far as it knows.
    pub fn leads(&self) -> Option<u64> {
        let metrics = self.node.raft_node.get()?.metrics();
        (metrics.state.is_leader() && metrics.current_leader == Some(metrics.id)).then_some(metrics.current_term)
    }

    /// The node's role in Raft. A leader that has lost its quorum counts as a follower, because the
    /// other nodes may elect another one without its knowledge.
    pub fn role(&self) -> RaftRole {
        let Some(raft_node) = self.node.raft_node.get() else { return RaftRole::None };
        let metrics = raft_node.metrics();
        let leads = grants::Leadership::of(&metrics, &self.node.lease_timing()).is_sure;
        match (leads, grants::is_voter(&metrics, raft_node.identity.number)) {
            (true, _) => RaftRole::Leader,
            (false, true) => RaftRole::Follower,
            (false, false) => RaftRole::Learner,
        }
    }

    /// Announces that this node is shutting down. The cluster then moves this node's slots to other
    /// nodes, which takes a while and shows in the state. If this node is the Raft leader, it also
    /// transfers the leadership to another node.
    pub fn leave(&self) -> BoxFuture<'_, ()> {
        async move {
            let Some(raft_node) = self.node.raft_node.get() else { return };
            let deadline = Instant::now() + LEAVE_TIMEOUT;
            let change = StateChange::Leave { number: raft_node.identity.number, incarnation: self.node.incarnation() };
            if let Err(error) = self.node.propose(&Proposal::new(change), &[], deadline).await {
                tracing::warn!("cluster: could not announce that this node leaves: {error}");
                return;
            }
            let mut metrics = raft_node.raft.metrics();
            while Instant::now() < deadline && metrics.borrow_and_update().state.is_leader() && self.has_others() {
                raft_node.transfer_leadership(&self.node.state()).await;
                let _in_time = tokio::time::timeout(
                    self.node.timing.election_min,
                    metrics.wait_until(|metrics| !metrics.state.is_leader()),
                )
                .await;
            }
            // While the votes change, the next leader still needs this node's vote.
            let has_settled =
                metrics.wait_until(|metrics| metrics.membership_config.membership().get_joint_config().len() == 1);
            let _in_time = tokio::time::timeout_at(deadline.into(), has_settled).await;
        }
        .boxed()
    }

    /// True if this node votes, although enough other members are up to vote without it. A leaving
    /// node should stay until the leader has moved its vote, or the others might lack a majority.
    pub fn has_vote_to_hand_on(&self) -> bool {
        let Some(raft_node) = self.node.raft_node.get() else { return false };
        let (state, own) = (self.node.state(), raft_node.identity.number);
        let others = state.members().filter(|it| it.status == crate::state::MemberStatus::Up && it.number != own);
        others.count() >= voters::TOLERANT_VOTERS && grants::is_voter(&raft_node.metrics(), own)
    }

    /// Ends this node's lease for good, so that it serves no further request.
    pub fn end_lease(&self) {
        self.node.lease.end_for_good();
    }

    /// Ends this node's lease for good, and reports the node's end to the cluster. So the leader
    /// need not wait until the lease would have run out. Call it after [`Self::leave`], when the
    /// node serves no requests any more.
    pub fn report_end(&self) -> BoxFuture<'_, ()> {
        async move {
            let Some(raft_node) = self.node.raft_node.get() else { return };
            self.end_lease();
            let change = StateChange::Down { number: raft_node.identity.number, incarnation: self.node.incarnation() };
            if let Err(error) = self.node.propose(&Proposal::new(change), &[], Instant::now() + REPORT_TIMEOUT).await {
                tracing::debug!(
                    "cluster: the end of this node was not reported, so the others notice it later: {error}"
                );
            }
        }
        .boxed()
    }

    /// Ends the membership. To other nodes it looks like a crash, unless the node has left before.
    pub fn shutdown(mut self) -> BoxFuture<'static, ()> {
        async move {
            self.end_raft().await;
            for mut task in self.tasks.drain(..) {
                if tokio::time::timeout(PORT_SHUTDOWN_TIMEOUT, &mut task).await.is_err() {
                    task.abort();
                }
            }
            self.node.writer.close().await;
        }
        .boxed()
    }

    /// As [`Membership::shutdown`], for a `Membership` that other parts of the process still use.
    /// It does not wait until all tasks have ended.
    pub fn close(&self) -> BoxFuture<'_, ()> {
        async move {
            self.end_raft().await;
            self.node.writer.close().await;
        }
        .boxed()
    }

    async fn end_raft(&self) {
        self.node.end();
        end_raft(&self.node).await;
    }

    /// True if another member is up. This node does not count, because it is leaving.
    fn has_others(&self) -> bool {
        let state = self.node.state();
        state.members().any(|member| member.status == crate::state::MemberStatus::Up)
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.node.end();
        let (node, runtime) = (Arc::clone(&self.node), tokio::runtime::Handle::try_current());
        if let (Some(_), Ok(runtime)) = (node.raft_node.get(), runtime) {
            // Without its raft port the node must not stay leader.
            runtime.spawn(async move { end_raft(&node).await });
        }
    }
}

/// Stops Raft, if it runs on this node.
async fn end_raft(node: &LocalNode) {
    if let Some(raft_node) = node.raft_node.get() {
        // Raft has stopped even if `shutdown` returns an error.
        let _ended = raft_node.raft.shutdown().await;
    }
}

fn node(config: MembershipConfig, writer: Writer, lost_log: Option<Summary>) -> LocalNode {
    let empty = ClusterState::new(ClusterId([0; 16]), config.copies);
    LocalNode {
        candidates: Mutex::new(Candidates::new(config.me.clone(), config.bootstrap_expect, !config.seeds.is_none())),
        timing: config.timing,
        node_timeout: config.node_timeout,
        origin: config.origin,
        me: config.me,
        seeds: config.seeds,
        copies: config.succession.as_ref().map_or(config.copies, |succession| succession.former.copies() as u8),
        placement: config.succession.as_ref().map_or(config.placement, |succession| succession.former.placement()),
        min_acks: config.min_acks,
        succession: config.succession,
        recovery_requested: Default::default(),
        heartbeat: Default::default(),
        channels: Arc::new(Channels::new(config.access)),
        book: Arc::new(AddressBook::default()),
        lease: Arc::new(NodeLease::none()),
        writer,
        lost_log,
        incarnation: Mutex::new(config.incarnation),
        raft_node: OnceLock::new(),
        state: watch::Sender::new(Arc::new(empty)),
        followed_epoch: AtomicU64::new(0),
        joined_epoch: AtomicU64::new(0),
        number: watch::Sender::new(None),
        phase: watch::Sender::new("starting".to_owned()),
        disk_fault: Mutex::default(),
        failure: watch::Sender::new(None),
        is_removed: false.into(),
        closing: CancellationToken::new(),
    }
}

/// Serves the raft port until the node ends.
fn serve(node: &Arc<LocalNode>, listener: Listener) -> JoinHandle<()> {
    let port = PeerPort::new(Routes::new(raft_server::service(node)), node.channels.access());
    spawn_essential(port.serve(listener, node.closing.clone()))
}

/// Starts a task without which the node cannot be a member.
fn spawn_essential(task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    tokio::spawn(forebay_tasks::essential("membership", task))
}
