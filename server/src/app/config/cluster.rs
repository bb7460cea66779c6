//! The process's role in a cluster, and the settings for it.

use std::net::SocketAddr;
use std::time::Duration;

use forebay_cluster::discovery::Discovery;
use forebay_cluster::membership::Timing;
use forebay_cluster::state::MinAcks;
use forebay_cluster::state::Placement;

use super::reader::{BadValue, SettingsReader};
use super::{Task, parse};

/// A member that is down for a minute counts as lost, so a failover must end well before.
const LONGEST_NODE_TIMEOUT: Duration = Duration::from_secs(30);

/// The process's role in a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterRole {
    /// A process without a peer port. It is a single node, which no other node can join, or it runs
    /// a command such as `forebay cluster status`.
    Alone,
    Member(ClusterConfig),
    Frontend(FrontendConfig),
}

/// How a frontend finds its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FrontendConfig {
    /// Known nodes: host and peer port.
    pub join: Vec<String>,
    /// A source that lists more nodes.
    pub discover: Option<Discovery>,
    /// The peer port of nodes that `discover` lists without a port.
    pub peer_port: u16,
    /// `None`: the system's DNS server.
    pub dns_server: Option<SocketAddr>,
}

/// How the node finds other nodes, and shares its data with them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterConfig {
    /// 0 takes a free port.
    pub peer_port: u16,
    /// 0 takes a free port.
    pub raft_port: u16,
    /// Known nodes: host and peer port.
    pub join: Vec<String>,
    /// A source that lists more nodes.
    pub discover: Option<Discovery>,
    /// `None`: the system's DNS server.
    pub dns_server: Option<SocketAddr>,
    pub bootstrap_expect: usize,
    /// The copies of each entry, including the owner's.
    pub copies: u8,
    /// How a new cluster places its slots.
    pub placement: Placement,
    /// The copies that must have a write before it is acknowledged, including the owner's.
    pub min_acks: MinAcks,
    /// The silence after which a node is declared down.
    pub node_timeout: Duration,
    /// How long lost slots wait for the memory of a node that is down.
    pub last_copy_wait: Duration,
    /// How long a lost member stays, although other nodes have all its data.
    pub remove_after: Option<Duration>,
    pub allows_other_origin: bool,
    /// The text of `--tables`, which the members compare.
    pub tables: Option<String>,
    /// The node's capacity relative to other nodes (`--weight`), in thousandths.
    pub weight: u32,
}

impl ClusterRole {
    pub(super) fn read(reader: &mut SettingsReader<'_>) -> ClusterRole {
        match reader.command_line.task {
            Task::Frontend => ClusterRole::Frontend(FrontendConfig::read(reader)),
            Task::Sidecar
            | Task::Cluster(_)
            | Task::Groups(_)
            | Task::Feed(_)
            | Task::Migrate(_)
            | Task::Backup(_)
            | Task::Completions(_)
            | Task::Manual(_) => ClusterRole::Alone,
            Task::Node | Task::Check(_) | Task::Demo(_) => {
                ClusterConfig::read(reader).map_or(ClusterRole::Alone, ClusterRole::Member)
            }
        }
    }

    /// The settings of a cluster's node, if the process is one.
    pub fn member(&self) -> Option<&ClusterConfig> {
        match self {
            ClusterRole::Member(config) => Some(config),
            ClusterRole::Alone | ClusterRole::Frontend(_) => None,
        }
    }
}

impl FrontendConfig {
    fn read(reader: &mut SettingsReader<'_>) -> FrontendConfig {
        let config = FrontendConfig {
            join: reader.all("join", parse::host_and_port),
            discover: reader.optional("discover", parse::discovery),
            peer_port: reader.value("peer-port", parse::port),
            dns_server: reader.optional("dns-server", parse::socket),
        };
        if config.join.is_empty() && config.discover.is_none() {
            let hint = "give --join HOST:PEER_PORT of a node, or of several, or --discover";
            reader.refuse("join", BadValue::new("a frontend needs a node of its cluster", hint));
        }
        config
    }
}

impl ClusterConfig {
    /// True if `--join` or `--discover` names other nodes.
    pub fn has_seeds(&self) -> bool {
        !self.join.is_empty() || self.discover.is_some()
    }

    fn read(reader: &mut SettingsReader<'_>) -> Option<ClusterConfig> {
        let peer_port = reader.port_or_off("peer-port");
        let mut config = ClusterConfig {
            peer_port: peer_port.unwrap_or_default(),
            raft_port: reader.port("raft-port"),
            join: reader.all("join", parse::host_and_port),
            discover: reader.optional("discover", parse::discovery),
            dns_server: reader.optional("dns-server", parse::socket),
            bootstrap_expect: reader.value("bootstrap-expect", parse::at_least_one),
            copies: reader.value("copies", parse::copies),
            placement: reader.value("placement", parse::placement),
            min_acks: reader.value("min-acks", min_acks),
            node_timeout: reader.value("node-timeout", node_timeout),
            last_copy_wait: reader.value("last-copy-wait", parse::time),
            remove_after: reader.optional("remove-after", parse::time),
            allows_other_origin: reader.value("allow-other-origin", parse::switch),
            tables: super::origin::compared_tables(reader),
            weight: reader.value("weight", parse::weight),
        };
        if let MinAcks::Exactly(acks) = config.min_acks
            && acks > config.copies
        {
            if reader.is_of_preset("min-acks") {
                config.min_acks = MinAcks::Exactly(config.copies);
            } else {
                let problem = format!(
                    "a write needs acknowledgements from {acks} replicas, but an entry has only {}",
                    config.copies
                );
                reader.refuse("min-acks", BadValue::new(problem, "write a number up to that of --copies"));
            }
        }
        let has_seeds = config.has_seeds();
        if config.bootstrap_expect > 1 && !has_seeds {
            let hint = "give --join HOST:PEER_PORT for at least one of the others, or --discover";
            reader.refuse("bootstrap-expect", BadValue::new("the node needs the address of another one", hint));
        }
        // The demo is not checked: the settings in its environment can be those of a node.
        if peer_port.is_none() && has_seeds && matches!(reader.command_line.task, Task::Node | Task::Check(_)) {
            let setting = if config.join.is_empty() { "discover" } else { "join" };
            reader.refuse(
                setting,
                BadValue::new(
                    "--peer-port is off",
                    "give the node a peer port, because a cluster's nodes connect to it",
                ),
            );
        }
        peer_port.map(|_| config)
    }
}

fn min_acks(text: &str) -> Result<MinAcks, BadValue> {
    if text == "auto" { Ok(MinAcks::Auto) } else { parse::copies(text).map(MinAcks::Exactly) }
}

fn node_timeout(text: &str) -> Result<Duration, BadValue> {
    let (time, shortest) = (parse::time(text)?, Timing::default().down_after);
    if (shortest..=LONGEST_NODE_TIMEOUT).contains(&time) {
        return Ok(time);
    }
    let hint = format!("write a time from {}ms to {LONGEST_NODE_TIMEOUT:?}", shortest.as_millis());
    Err(BadValue::new(format!("`{text}` is out of range"), hint))
}
