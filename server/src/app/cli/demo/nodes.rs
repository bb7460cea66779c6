//! The demo's nodes: a cluster in one process.
//!
//! They share what belongs to the process: the memory that `--maxmemory` limits, the limit on open
//! files, the log, and signals. Sockets, threads, store, settings and figures are separate for each
//! node.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use forebay_cluster::peer::ClusterSecrets;
use forebay_cluster::topology::address;
use forebay_cluster::{SLOT_COUNT, slot_of};
use forebay_origin::Diagnostic;
use futures_util::FutureExt;
use futures_util::future::{join_all, select_all};
use tokio::runtime::Handle;

use super::client::Endpoint;
use crate::app::config::{ClusterConfig, ClusterRole, Config, IdentityConfig, ListenerConfig, is_default_port};
use crate::app::start::app::{App, Ports};
use crate::app::start::error::StartError;
use crate::node::Node;
use crate::observe::report::figures::Figures;

/// The number of nodes.
pub(super) const NODES: usize = 3;

/// The longest time that the demo waits until the nodes have distributed the slots. Requests are
/// answered in the meantime.
const DISTRIBUTION_TIMEOUT: Duration = Duration::from_secs(3);

/// The nodes. The first one has the configured ports, and the last one can be killed.
pub(super) struct Nodes {
    running: Vec<App>,
    config: Config,
    background: Handle,
    /// The demo's temporary directory.
    directory: PathBuf,
    /// The configuration that brings the last node back, while it is dead.
    dead: Option<Config>,
    /// The totals of nodes that have died.
    past: Figures,
}

impl Nodes {
    /// Starts the nodes: the first as configured, the others on free ports. With `--peer-port off`
    /// there is only one.
    ///
    /// # Errors
    /// When the demo refuses a setting, or a node does not start.
    pub(super) async fn start(config: &Config, directory: &Path, background: &Handle) -> Result<Nodes, StartError> {
        refuse(config).map_err(StartError::Diagnostics)?;
        let first = match App::start(&config_of(config, 0, None), background).await {
            // A port may be in use. Any other error occurs again.
            Err(StartError::Diagnostics(_)) => {
                App::start(&config_of(&with_free_ports(config), 0, None), background).await?
            }
            started => started?,
        };
        let (config, background, directory) = (config.clone(), background.clone(), directory.to_owned());
        let mut nodes =
            Nodes { running: vec![first], config, background, directory, dead: None, past: Figures::default() };
        for number in 1..NODES {
            let Some(config) = nodes.joining_config(number) else { break };
            let app = App::start(&config, &nodes.background).await?;
            // The nodes join in turn, so that the cluster numbers them as the demo does.
            if let Some(mut number) = app.node().member().map(|member| member.membership.number()) {
                let _late = tokio::time::timeout(DISTRIBUTION_TIMEOUT, number.wait_for(Option::is_some)).await;
            }
            nodes.running.push(app);
        }
        nodes.settle(DISTRIBUTION_TIMEOUT).await;
        Ok(nodes)
    }

    /// The configuration of a node that joins the first one. `None` with `--peer-port off`.
    fn joining_config(&self, number: usize) -> Option<Config> {
        let host = self.config.identity.advertise.clone().unwrap_or_else(|| self.bind().to_string());
        let mut config = config_of(&self.config, number, Some(&address(&host, self.running[0].ports().peer?)));
        if number == NODES - 1 {
            // With its Raft log, the node returns as the same member.
            config.identity.data_dir.get_or_insert_with(|| self.directory.join("last-node"));
        }
        Some(config)
    }

    /// Waits up to `limit` until no slot moves.
    pub(super) async fn settle(&self, limit: Duration) {
        let _late = tokio::time::timeout(limit, self.slots_distributed()).await;
    }

    /// Stops the last node as a crash would.
    pub(super) async fn kill_last(&mut self) {
        let Some(mut config) = self.joining_config(NODES - 1) else { return };
        let Some(app) = self.running.pop() else { return };
        (config.listeners.port, config.listeners.direct_port) = (app.ports().open, app.ports().direct);
        (self.dead, self.past) = (Some(config), [self.past, Figures::of(app.node())].into_iter().sum());
        app.crash().await;
    }

    pub(super) fn has_dead_node(&self) -> bool {
        self.dead.is_some()
    }

    /// Starts the dead node on its former client ports.
    pub(super) async fn revive(&mut self) -> Result<(), StartError> {
        if let Some(config) = &self.dead {
            self.running.push(App::start(config, &self.background).await?);
        }
        self.dead = None;
        Ok(())
    }

    /// The number of the running node that owns a key, from 1.
    pub(super) fn owner_of(&self, key: &str) -> Option<usize> {
        self.nodes().position(|node| node.topology.load().is_here(slot_of(key.as_bytes()))).map(|index| index + 1)
    }

    /// The number of slots that each running node owns.
    pub(super) fn slots(&self) -> Vec<usize> {
        self.nodes().map(|node| (0..SLOT_COUNT).filter(|slot| node.topology.load().is_here(*slot)).count()).collect()
    }

    /// The number of queries that the running nodes have sent for a group.
    pub(super) fn queries_of(&self, group: &str) -> u64 {
        let groups =
            self.nodes().filter_map(|node| node.cache.origin.as_ref()).flat_map(|origin| origin.status().groups);
        groups.filter(|status| status.name == group).map(|status| status.queries).sum()
    }

    /// The open ports of the running nodes.
    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        let addresses = self.running.iter().map(|app| SocketAddr::new(app.bind(), app.ports().open));
        addresses.map(|address| Endpoint { address, password: self.config.requirepass.clone() }).collect()
    }

    /// The open ports of the nodes that are never killed.
    pub(super) fn lasting_endpoints(&self) -> Vec<Endpoint> {
        self.endpoints().into_iter().take(NODES - 1).collect()
    }

    /// Waits until all nodes are members, and every slot has its owner and its replicas.
    async fn slots_distributed(&self) {
        for node in self.nodes() {
            let Some(member) = node.member() else { continue };
            let mut changes = node.changes.subscribe();
            let is_settled = |_: &u64| {
                let topology = node.topology.load();
                member.is_ready() && topology.nodes().len() == self.running.len() && {
                    let state = member.membership.state();
                    let state = state.borrow();
                    state.is_settled() && topology.epoch() == state.epoch()
                }
            };
            let _ended = changes.wait_for(is_settled).await;
        }
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.running.iter().map(App::node)
    }

    /// The ports of each node.
    pub(super) fn ports(&self) -> Vec<Ports> {
        self.running.iter().map(App::ports).collect()
    }

    /// The address on which all nodes listen.
    pub(super) fn bind(&self) -> std::net::IpAddr {
        self.running[0].bind()
    }

    /// The totals of all nodes.
    pub(super) fn figures(&self) -> Figures {
        self.nodes().map(Figures::of).chain([self.past]).sum()
    }

    /// Waits until a client calls SHUTDOWN on any node.
    pub(super) async fn shutdown_requested(&self) {
        select_all(self.nodes().map(|node| Box::pin(node.gates.shutdown_requested()))).await;
    }

    /// Ends all nodes at the same time, so that none hands its slots to another.
    pub(super) async fn end(self, grace: Duration, hurry: impl Future<Output = ()>) {
        let (hurried, hurry_signal) = tokio::sync::watch::channel(false);
        let ends = self.running.into_iter().map(|app| {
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
fn refuse(config: &Config) -> Result<(), Vec<Diagnostic>> {
    let joins = config.role.member().is_some_and(ClusterConfig::has_seeds);
    if joins {
        Err(vec![Diagnostic::unplaced(
            "--join, --discover",
            "the demo's nodes form a cluster of their own",
            "run `forebay node` to join another",
        )])
    } else {
        Ok(())
    }
}

/// The secret by which the demo's nodes admit each other, if the user has set none. It is not
/// required, so that the command line works with the demo as with a single node.
fn own_secret() -> ClusterSecrets {
    static SECRET: LazyLock<u128> = LazyLock::new(rand::random);
    ClusterSecrets { secret: format!("{:032x}", *SECRET), other: None, is_required: false }
}

/// Replaces each default port by a free one. A port that the user has chosen stays.
fn with_free_ports(config: &Config) -> Config {
    let free = |setting: &str, port: u16| if is_default_port(setting, port) { 0 } else { port };
    let mut config = config.clone();
    let listeners = &mut config.listeners;
    listeners.port = free("port", listeners.port);
    listeners.direct_port = listeners.direct_port.map(|port| free("direct-port", port));
    listeners.http_port = listeners.http_port.map(|port| free("http-port", port));
    listeners.metrics_port = listeners.metrics_port.map(|port| free("metrics-port", port));
    if let ClusterRole::Member(cluster) = &mut config.role {
        cluster.peer_port = free("peer-port", cluster.peer_port);
    }
    config
}

/// The configuration of one node. `first` is the address of the first node, which the others join.
/// It is `None` for the first node itself.
fn config_of(config: &Config, number: usize, first: Option<&String>) -> Config {
    let free = |port: Option<u16>| port.map(|_| 0);
    let cluster_secrets = config.cluster_secrets.clone().or_else(|| Some(own_secret()));
    // The nodes ignore the metadata of an ECS task, because all would get the same id from it.
    let config = &Config { ecs_metadata: None, cluster_secrets, ..config.clone() };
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
