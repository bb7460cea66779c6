//! Faults of nodes and of the links between them, for clusters with and without a database.

use std::ops::Range;
use std::thread;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};

use super::faults::Fault;
use super::guard::Mutation;
use crate::cluster::link_proxy::LinkConditions;
use crate::cluster::node::NodeProcess;
use crate::cluster::nodes::Cluster;

/// The index in [`Cluster::nodes`] of the node that joins and leaves. The nodes before it exist
/// from the start.
pub const EXTRA_NODE: usize = 3;

/// How long nodes are cut off from each other. This is shorter than a lease, without which a node
/// does not serve its slots.
const CUT: Duration = Duration::from_millis(300);

/// Links on which each peer gets the changes of a node at another time. If the node dies then, each
/// peer has only a part of its latest changes.
const LOSSY: LinkConditions = LinkConditions {
    delay: Duration::ZERO,
    jitter: Duration::ZERO,
    lost_per_million: 200_000,
    pause: Duration::from_millis(100),
    is_cut: false,
    bytes_per_second: None,
};

/// Links on which each replica gets a change at another time, and often later than a client's read.
pub(super) const UNEVEN: LinkConditions = LinkConditions {
    delay: Duration::ZERO,
    jitter: Duration::from_millis(2),
    lost_per_million: 10_000,
    pause: Duration::from_millis(30),
    is_cut: false,
    bytes_per_second: None,
};

/// How long one node is cut off from the others. This is longer than a lease, and longer than the
/// time after which the others declare the node down.
const PARTITION: Duration = Duration::from_secs(4);

/// Injects faults of nodes and links.
pub struct NodeFaults<'t> {
    pub cluster: &'t mut Cluster,
    pub mutation: Option<Mutation>,
    pub random: StdRng,
    /// The nodes that are killed, paused, restarted or replaced.
    pub victims: Range<usize>,
}

impl<'t> NodeFaults<'t> {
    pub fn new(cluster: &'t mut Cluster, mutation: Option<Mutation>, seed: u64) -> Self {
        Self { cluster, mutation, random: StdRng::seed_from_u64(seed), victims: 0..EXTRA_NODE }
    }

    /// Injects a fault and ends it.
    ///
    /// # Panics
    /// When the cluster does not recover, or when this is a fault of the database.
    pub fn inject(&mut self, fault: Fault) {
        let (node, pause) = (self.any_node(), self.any_pause());
        match fault {
            Fault::NoFault => thread::sleep(pause),
            Fault::Kill => {
                self.cluster.nodes[node].kill();
                thread::sleep(pause);
                self.restart_killed(node);
            }
            Fault::Pause => {
                self.cluster.nodes[node].pause();
                thread::sleep(pause * 2);
                self.cluster.nodes[node].resume();
                self.settle();
            }
            Fault::Restart => self.restart(node),
            Fault::Cut => {
                self.cut_links(true);
                thread::sleep(CUT);
                self.cut_links(false);
                thread::sleep(pause);
                self.settle();
            }
            Fault::Partition if self.cluster.network.is_loopback() => {
                self.cluster.set_links_to(node, LinkConditions { is_cut: true, ..LinkConditions::default() });
                thread::sleep(PARTITION);
                self.cut_links(false);
                self.settle();
            }
            Fault::Partition => {
                self.cluster.network.cut(&[node], &self.cluster.others(node));
                thread::sleep(PARTITION);
                self.cluster.network.heal();
                self.settle();
            }
            Fault::CutAndKill => {
                self.cluster.set_links(LOSSY);
                thread::sleep(CUT);
                self.cut_links(true);
                self.cluster.nodes[node].kill();
                // All bytes that were still under way are lost.
                thread::sleep(LOSSY.pause);
                self.cut_links(false);
                thread::sleep(pause);
                self.restart_killed(node);
            }
            Fault::JoinOrLeave => self.join_or_leave(),
            Fault::ReplaceNode => self.replace_node(node),
            _ => panic!("{fault:?} is a fault of the database"),
        }
    }

    /// A random node of [`Self::victims`].
    pub fn any_node(&mut self) -> usize {
        self.random.random_range(self.victims.clone())
    }

    /// A random duration for a fault.
    pub fn any_pause(&mut self) -> Duration {
        Duration::from_millis(self.random.random_range(300..3_000))
    }

    /// Cuts or restores the links between all nodes.
    pub fn cut_links(&self, is_cut: bool) {
        self.cluster.set_links(LinkConditions { is_cut, ..LinkConditions::default() });
    }

    /// Shuts a node down cleanly, and starts it again.
    pub fn restart(&mut self, node: usize) {
        self.cluster.nodes[node].terminate();
        self.cluster.nodes[node].await_end();
        self.restart_killed(node);
    }

    /// Starts a node that has ended.
    pub fn restart_killed(&mut self, node: usize) {
        self.cluster.nodes[node].restart();
        self.settle();
    }

    /// Waits until the cluster has settled. If the test runs without a protection ([`Mutation`]),
    /// first switches the protection off again, because it is on in restarted nodes.
    pub fn settle(&mut self) {
        self.disable_guard();
        self.cluster.await_settled();
    }

    fn disable_guard(&self) {
        if let Some(mutation) = self.mutation {
            mutation.disable(self.cluster);
        }
    }

    fn join_or_leave(&mut self) {
        if self.has_extra_node() {
            self.remove(EXTRA_NODE);
        } else {
            self.add(EXTRA_NODE);
            self.settle();
        }
    }

    /// The extra node joins while `node` leaves, and then the reverse.
    fn replace_node(&mut self, node: usize) {
        if self.has_extra_node() {
            self.remove(EXTRA_NODE);
        }
        for (added, removed) in [(EXTRA_NODE, node), (node, EXTRA_NODE)] {
            self.add(added);
            self.remove(removed);
        }
    }

    fn has_extra_node(&self) -> bool {
        self.cluster.nodes.get(EXTRA_NODE).is_some_and(NodeProcess::is_started)
    }

    /// Starts a node. Its slots may still move when this returns.
    fn add(&mut self, node: usize) {
        if node < self.cluster.nodes.len() {
            self.cluster.nodes[node].restart();
        } else {
            self.cluster.add();
        }
        self.disable_guard();
    }

    /// Drains a node, stops it when it stores nothing any more, and removes its data directory.
    fn remove(&mut self, node: usize) {
        let id = self.cluster.nodes[node].connect().command("CLUSTER MYID").words();
        let other = (node + 1) % EXTRA_NODE;
        self.cluster.command(other, &["drain", &id]).unwrap_or_else(|words| panic!("drain: {words}"));
        self.cluster.await_settled_with(EXTRA_NODE);
        self.cluster.nodes[node].terminate();
        self.cluster.nodes[node].await_end();
        self.cluster.nodes[node].wipe();
    }
}
