//! The demo's nodes: a cluster in one process.
//!
//! They share what belongs to the process: the memory that `--maxmemory` limits, the limit on open
//! files, the log, and signals. Sockets, threads, store, settings and figures are separate for each
//! node.

use std::time::Duration;

use forebay_cluster::topology::address;
use forebay_origin::Fault;
use futures_util::FutureExt;
use futures_util::future::{join_all, select_all};
use tokio::runtime::Handle;

use crate::config::{ClusterConfig, ClusterRole, Config, IdentityConfig, ListenerConfig};
use crate::node::Node;
use crate::report::figures::Figures;
use crate::start::app::{App, Ports};
use crate::start::error::StartError;

/// The number of nodes.
const NODES: usize = 3;

/// The longest time that the demo waits until the nodes have distributed the slots. Requests are
/// answered in the meantime.
const DISTRIBUTION_TIMEOUT: Duration = Duration::from_secs(3);

/// The nodes. The first one has the configured ports.
pub(super) struct Nodes(Vec<App>);

impl Nodes {
    /// Starts the nodes: the first as configured, the others on free ports. With `--peer-port off`
    /// there is only one.
    ///
    /// # Errors
    /// When the demo refuses a setting, or a node does not start.
    pub(super) async fn start(config: &Config, background: &Handle) -> Result<Nodes, StartError> {
        refuse(config).map_err(StartError::Faults)?;
        let mut apps = vec![App::start(&config_of(config, 0, None), background).await?];
        if let Some(peer_port) = apps[0].ports().peer {
            let host = config.identity.advertise.clone().unwrap_or_else(|| config.listeners.bind.main().to_string());
            let first = address(&host, peer_port);
            for number in 1..NODES {
                apps.push(App::start(&config_of(config, number, Some(&first)), background).await?);
            }
        }
        let nodes = Nodes(apps);
        let _late = tokio::time::timeout(DISTRIBUTION_TIMEOUT, nodes.slots_distributed()).await;
        Ok(nodes)
    }

    /// Waits until all nodes are members, and every slot has its owner and its replicas.
    async fn slots_distributed(&self) {
        for node in self.nodes() {
            let Some(member) = node.member() else { continue };
            let mut changes = node.changes.subscribe();
            let is_settled = |_: &u64| {
                let topology = node.topology.load();
                member.is_ready() && topology.nodes().len() == self.0.len() && {
                    let state = member.membership.state();
                    let state = state.borrow();
                    state.is_settled()
                }
            };
            let _ended = changes.wait_for(is_settled).await;
        }
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.0.iter().map(|app| &**app.node())
    }

    /// The ports of each node.
    pub(super) fn ports(&self) -> Vec<Ports> {
        self.0.iter().map(App::ports).collect()
    }

    /// The address on which all nodes listen.
    pub(super) fn bind(&self) -> std::net::IpAddr {
        self.0[0].bind()
    }

    /// The totals of all nodes.
    pub(super) fn figures(&self) -> Figures {
        self.nodes().map(Figures::of).sum()
    }

    /// Waits until a client calls SHUTDOWN on any node.
    pub(super) async fn shutdown_requested(&self) {
        select_all(self.nodes().map(|node| Box::pin(node.gates.shutdown_requested()))).await;
    }

    /// Ends all nodes at the same time, so that none hands its slots to another.
    pub(super) async fn end(self, grace: Duration, hurry: impl Future<Output = ()>) {
        let (hurried, hurry_signal) = tokio::sync::watch::channel(false);
        let ends = self.0.into_iter().map(|app| {
            let mut hurry_signal = hurry_signal.clone();
            let hurry = async move {
                // Without a sender, no signal can arrive any more.
                if hurry_signal.wait_for(|is_hurried| *is_hurried).await.is_err() {
                    std::future::pending().await
                }
            };
            app.end(grace, hurry.boxed())
        });
        let hurrying = async {
            hurry.await;
            hurried.send_replace(true);
            std::future::pending().await
        };
        tokio::select! {
            _ended = join_all(ends) => {}
            () = hurrying => {}
        }
    }
}

/// Refuses settings that the demo chooses itself.
fn refuse(config: &Config) -> Result<(), Vec<Fault>> {
    let joins = config.role.member().is_some_and(|cluster| !cluster.join.is_empty() || cluster.discover.is_some());
    match joins {
        true => Err(vec![Fault::unplaced(
            "--join, --discover",
            "the demo's nodes form a cluster of their own",
            "run `forebay node` to join another",
        )]),
        false => Ok(()),
    }
}

/// The configuration of one node. `first` is the address of the first node, which the others join.
/// It is `None` for the first node itself.
fn config_of(config: &Config, number: usize, first: Option<&String>) -> Config {
    let free = |port: Option<u16>| port.map(|_| 0);
    // The nodes ignore the metadata of an ECS task, because all would get the same id from it.
    let config = &Config { ecs_metadata: None, ..config.clone() };
    let Config { listeners, identity, role, .. } = config.clone();
    let identity = IdentityConfig {
        data_dir: identity.data_dir.map(|directory| directory.join(format!("node-{}", number + 1))),
        node_id: identity.node_id.filter(|_| number == 0),
        ..identity
    };
    // With more threads than cores, the threads would only take turns.
    let threads = (config.threads / NODES).max(1);
    let role = match (role, first) {
        (ClusterRole::Member(cluster), None) => ClusterRole::Member(ClusterConfig { bootstrap_expect: 1, ..cluster }),
        (ClusterRole::Member(cluster), Some(first)) => {
            let join = vec![first.clone()];
            ClusterRole::Member(ClusterConfig { peer_port: 0, raft_port: 0, bootstrap_expect: 1, join, ..cluster })
        }
        (alone, _) => alone,
    };
    match first {
        None => Config { identity, role, threads, ..config.clone() },
        Some(_) => Config {
            listeners: ListenerConfig {
                port: 0,
                direct_port: free(listeners.direct_port),
                http_port: free(listeners.http_port),
                metrics_port: free(listeners.metrics_port),
                ..listeners
            },
            identity,
            role,
            threads,
            ..config.clone()
        },
    }
}
