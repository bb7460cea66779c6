//! Several nodes in one process, on the loopback device. The tests wait for conditions. They print
//! durations, but assert none.

mod failure;
mod formation;
mod identity;
mod joining;
mod recorded;
mod recovery;
mod releases;
mod watching;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use forebay_proto::membership::Request;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use tonic::service::Routes;

use super::{Membership, MembershipConfig, MembershipError, Timing};
use crate::Access;
use crate::listener::PeerPort;
use crate::slots::NodeNumber;
use crate::state::{ClusterState, Description, Incarnation, MemberStatus};
use crate::topology::NodeId;

/// The longest that any condition may take on a busy machine.
pub(super) const DEADLINE: Duration = Duration::from_secs(60);

/// The description of node `node`, with an address that does not exist.
pub(super) fn description(node: u8) -> Description {
    Description {
        id: NodeId::from_bytes([node; 20]),
        host: format!("node-{node}"),
        open_port: 6379,
        direct_port: 6380,
        http_port: 0,
        peer_port: 8000 + u16::from(node),
        raft_port: 7000 + u16::from(node),
        zone: None,
        weight: 1000,
        version: env!("CARGO_PKG_VERSION").to_owned(),
    }
}

/// An empty request that names no cluster.
pub(super) fn empty_request() -> Request {
    super::service::request(None, &())
}

/// A node that has not started yet. Its ports are bound, so that other nodes can be given its
/// address.
struct NodeSetup {
    description: Description,
    peer: TcpListener,
    raft: TcpListener,
    data_dir: Option<PathBuf>,
    timing: Timing,
}

impl NodeSetup {
    async fn new(node: u8) -> NodeSetup {
        let listen = || TcpListener::bind("127.0.0.1:0");
        let (peer, raft) = (listen().await.expect("a port"), listen().await.expect("a port"));
        let port = |listener: &TcpListener| listener.local_addr().expect("it is bound").port();
        let description = Description {
            host: "127.0.0.1".to_owned(),
            peer_port: port(&peer),
            raft_port: port(&raft),
            ..description(node)
        };
        NodeSetup { description, peer, raft, data_dir: None, timing: Timing::default() }
    }

    fn on_disk(mut self, directory: &tempfile::TempDir) -> NodeSetup {
        self.data_dir = Some(directory.path().to_owned());
        self
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.description.peer_port)
    }

    async fn start(self, seeds: &[String], expect: usize) -> Running {
        self.try_start(seeds, expect).await.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Starts the node and joins the cluster of another node.
    async fn join_through(self, node: &Running) -> Running {
        self.start(std::slice::from_ref(&node.address), 1).await
    }

    async fn try_start(self, seeds: &[String], expect: usize) -> Result<Running, MembershipError> {
        let address = self.address();
        let config = MembershipConfig {
            node_timeout: Duration::ZERO,
            origin: None,
            data_dir: self.data_dir,
            me: self.description,
            incarnation: Incarnation(rand::random()),
            seeds: seeds.to_vec().into(),
            bootstrap_expect: expect,
            copies: 2,
            placement: Default::default(),
            min_acks: crate::state::MinAcks::Exactly(1),
            succession: None,
            access: Access::default(),
            timing: self.timing,
        };
        let membership = Membership::start(config, self.raft.into()).await?;
        let port = PeerPort::new(Routes::new(membership.service(None)), &Access::default());
        let peer_port = tokio::spawn(port.serve(self.peer.into(), Default::default()));
        let follows = follow(&membership);
        Ok(Running { membership, peer_port, follows, address })
    }
}

/// Reports at once that the node has applied a new state to all slots. A real node first sets its
/// role in each slot.
fn follow(membership: &Membership) -> JoinHandle<()> {
    let (node, mut states) = (Arc::clone(&membership.node), membership.state());
    tokio::spawn(async move {
        loop {
            node.followed_epoch.store(states.borrow_and_update().epoch(), Ordering::Release);
            tokio::select! {
                _ = states.changed() => {}
                () = node.closing.cancelled() => return,
            }
        }
    })
}

/// A running node.
struct Running {
    membership: Membership,
    peer_port: JoinHandle<()>,
    /// The task of [`follow`].
    follows: JoinHandle<()>,
    address: String,
}

impl Running {
    fn state(&self) -> Arc<ClusterState> {
        self.membership.node.state()
    }

    /// Waits until the state meets a condition, and returns it.
    async fn until(&self, what: &str, is_so: impl Fn(&ClusterState) -> bool) -> Arc<ClusterState> {
        let mut states = self.membership.state();
        let found = tokio::time::timeout(DEADLINE, states.wait_for(|state| is_so(state))).await;
        match found {
            Ok(Ok(state)) => Arc::clone(&state),
            _ => panic!("not within {DEADLINE:?}: {what}. {:#?}", self.describe()),
        }
    }

    async fn joined(&self) -> NodeNumber {
        let mut number = self.membership.number();
        let joined = tokio::time::timeout(DEADLINE, number.wait_for(Option::is_some)).await;
        let joined = joined.unwrap_or_else(|_| panic!("not joined within {DEADLINE:?}: {:#?}", self.describe()));
        joined.expect("the node runs").expect("a number")
    }

    fn number(&self) -> NodeNumber {
        self.membership.status().number.expect("the node has a number")
    }

    fn describe(&self) -> String {
        let status = self.membership.status();
        let members: Vec<_> = status.state.members().map(|member| (member.number, member.status)).collect();
        format!("{} leader {:?} voters {:?} {members:?}", status.phase, status.leader, status.voters)
    }

    fn voters(&self) -> BTreeSet<NodeNumber> {
        self.membership.status().voters.into_iter().collect()
    }

    /// True during a change of voters, when a majority of the old ones and of the new ones must
    /// agree. If there was only one old voter, the cluster stops when this voter ends.
    fn votes_are_changing(&self) -> bool {
        let raft_node = self.membership.node.raft_node.get().expect("it has joined");
        raft_node.metrics().membership_config.get_joint_config().len() > 1
    }

    fn cut(&self, is_cut: bool) {
        self.membership.node.channels.cut.store(is_cut, Ordering::Relaxed);
    }

    fn has_lease(&self) -> bool {
        self.membership.lease().holds(Instant::now())
    }

    /// Ends the node without notice.
    async fn crash(self) {
        self.peer_port.abort();
        self.membership.shutdown().await;
    }
}

/// Waits for a condition that no channel reports.
async fn eventually(what: &str, mut is_so: impl FnMut() -> bool) {
    let end = Instant::now() + DEADLINE;
    while !is_so() {
        assert!(Instant::now() < end, "not within {DEADLINE:?}: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn has_status(state: &ClusterState, number: NodeNumber, status: MemberStatus) -> bool {
    state.member(number).is_some_and(|member| member.status == status)
}

fn up(state: &ClusterState) -> usize {
    state.members().filter(|member| member.status == MemberStatus::Up).count()
}

/// A cluster of `count` nodes that found each other, with all votes assigned.
async fn cluster(count: u8) -> Vec<Running> {
    let mut setups = Vec::new();
    for node in 1..=count {
        setups.push(NodeSetup::new(node).await);
    }
    form(setups).await
}

async fn form(setups: Vec<NodeSetup>) -> Vec<Running> {
    let count = setups.len();
    // A single node with a seed would wait for a cluster to join.
    let seeds: Vec<String> = setups.iter().filter(|_| count > 1).map(NodeSetup::address).collect();
    let mut nodes = Vec::new();
    for setup in setups {
        nodes.push(setup.start(&seeds, count).await);
    }
    settle(&nodes).await;
    nodes
}

/// Waits until all nodes are members, and the leader has assigned the votes.
async fn settle(nodes: &[Running]) {
    for node in nodes {
        node.joined().await;
        node.until("all are up", |state| up(state) == nodes.len()).await;
    }
    let votes = if nodes.len() < 3 { 1 } else { nodes.len().min(5) - (nodes.len().min(5) + 1) % 2 };
    eventually("the votes are assigned, and all have a lease", || {
        nodes.iter().all(|node| {
            node.voters().len() == votes
                && !node.votes_are_changing()
                && node.has_lease()
                && node.membership.leader().is_some()
        })
    })
    .await;
}

fn leader(nodes: &[Running]) -> usize {
    let leader = nodes[0].membership.leader().expect("there is a leader");
    nodes.iter().position(|node| node.number() == leader).expect("the leader is one of the nodes")
}
