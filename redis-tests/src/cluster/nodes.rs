//! Creates clusters of nodes, adds nodes and frontends, and waits until the cluster has settled.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use tempfile::TempDir;

use super::link_proxy::{LinkConditions, LinkProxy};
use super::network::{Network, NetworkKind};
use super::node::{NodeProcess, PORTS, TIMEOUT, data};
use crate::process::eventually;
use crate::server::forebay_binary;

/// The ports that get a link proxy, because nodes advertise them to peers and to cluster clients.
const PROXIED: [u16; 4] = [PORTS.resp, PORTS.direct, PORTS.peer, PORTS.raft];

/// Link proxies have the addresses that nodes from this number on would have.
const PROXIES_FROM: usize = 49;

/// Frontends have the addresses that nodes from this number on would have.
const FRONTENDS_FROM: usize = 39;

/// Options of a cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// The number of nodes at the start. The cluster forms when all of them have found each other.
    pub nodes: usize,
    /// Further command-line arguments of every node, such as `--min-acks 2`.
    pub args: Vec<String>,
    /// The text of every node's configuration file.
    pub config: Option<String>,
    pub network: NetworkKind,
    /// True if nodes reach each other through proxies, which can slow or cut the links (see
    /// [`Cluster::set_links`]). On the loopback interface only.
    pub has_link_proxies: bool,
    /// True if every node gets a `--join` flag for each other node that exists at the start.
    /// Otherwise the test must configure discovery.
    pub has_join_flags: bool,
    /// If false, the audit adds nothing to the queries that a test counts, unless `--audit-interval` turns it on.
    pub has_audit: bool,
    /// If false, the nodes have the settings [`PLAIN_CACHE`], unless the test chooses others. A
    /// preset replaces all but the first.
    pub has_defaults: bool,
}

/// The settings that hide the least: no snapshot or replica makes up for a lost write, and a client
/// is told of an unknown result.
const PLAIN_CACHE: [(&str, &str); 3] =
    [("FOREBAY_SAVE", "off"), ("FOREBAY_MIN_ACKS", "1"), ("FOREBAY_ON_UNSURE", "error")];

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            nodes: 3,
            args: Vec::new(),
            config: None,
            network: NetworkKind::Loopback,
            has_link_proxies: false,
            has_join_flags: true,
            has_audit: true,
            has_defaults: false,
        }
    }
}

impl ClusterOptions {
    /// Three nodes with these further arguments, separated by spaces.
    pub fn with(args: &str) -> Self {
        Self { args: args.split_whitespace().map(str::to_owned).collect(), ..Self::default() }
    }

    /// Three nodes with default settings.
    pub fn with_defaults() -> Self {
        Self { has_defaults: true, ..Self::default() }
    }

    fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        let has_preset = self.args.iter().chain(&self.config).any(|text| text.contains("single-server"));
        PLAIN_CACHE.into_iter().filter(move |(name, _)| !self.has_defaults && (!has_preset || *name == "FOREBAY_SAVE"))
    }

    /// Adds an origin and the groups that read through to it. The load timeout is long, because the
    /// database shares the machine with all nodes and clients. So a load that only waits for a
    /// processor does not count as an outage. With write-behind it is shorter, because each new owner
    /// holds its writes back for twice that time.
    pub fn in_front_of(mut self, url: &str, groups: &str) -> Self {
        let timeout = if groups.contains("behind") { "3s" } else { "10s" };
        self.args.extend(["--origin", url, "--origin-load-timeout", timeout].map(str::to_owned));
        self.config = Some(crate::groups::followed_only_on_request(groups));
        self.has_audit = false;
        self
    }
}

/// A cluster. If the test panics, the last lines of each node's output are printed on drop.
pub struct Cluster {
    pub nodes: Vec<NodeProcess>,
    /// Stateless frontends, which tests start one by one.
    pub frontends: Vec<NodeProcess>,
    pub network: Network,
    /// A proxy for each node, if `has_link_proxies` is set.
    link_proxies: Vec<LinkProxy>,
    options: ClusterOptions,
    directory: TempDir,
}

impl Cluster {
    /// Starts the nodes and waits until the cluster has settled.
    ///
    /// # Panics
    /// When the cluster does not settle.
    pub fn start(options: ClusterOptions) -> Self {
        let mut cluster = Self::prepare(options);
        cluster.nodes.iter_mut().for_each(NodeProcess::start);
        cluster.await_settled();
        cluster
    }

    /// Creates the nodes without starting them.
    pub fn prepare(options: ClusterOptions) -> Self {
        let is_possible = !options.has_link_proxies || options.network == NetworkKind::Loopback;
        assert!(is_possible, "link proxies need the loopback interface");
        let (network, directory) = (Network::take(options.network), TempDir::new().expect("a temporary directory"));
        let (nodes, frontends) = (Vec::new(), Vec::new());
        let mut cluster = Self { nodes, frontends, network, link_proxies: Vec::new(), options, directory };
        for _ in 0..cluster.options.nodes {
            cluster.prepare_node();
        }
        cluster
    }

    /// Starts one more node, which joins through the first ones, and waits until it is ready.
    /// Returns its number.
    pub fn add(&mut self) -> usize {
        let number = self.prepare_node();
        self.nodes[number].start();
        self.nodes[number].await_ready();
        number
    }

    /// Creates one more node without starting it. Returns its number.
    pub fn prepare_node(&mut self) -> usize {
        let number = self.nodes.len();
        let directory = self.directory.path().join(format!("node-{}", number + 1));
        fs::create_dir(&directory).expect("a directory for the node");
        let mut command = self.network.command(number, &forebay_binary());
        let arguments = self.arguments(number, &directory);
        command.args(arguments).current_dir(&directory).stdin(Stdio::null());
        command.envs((!self.options.has_audit).then_some(("FOREBAY_AUDIT_INTERVAL", "off")));
        command.envs(self.options.variables());
        command.envs(long_node_timeout().map(|timeout| ("FOREBAY_NODE_TIMEOUT", timeout)));
        let address = self.network.address(number);
        let advertised = self.advertised(number);
        if self.options.has_link_proxies {
            self.link_proxies.push(LinkProxy::between(advertised, address, &PROXIED, number as u64));
        }
        self.nodes.push(NodeProcess::new(number, address, advertised, command, directory));
        number
    }

    /// Creates a frontend without starting it. It gets a `--join` flag for each node in `seeds`.
    /// Returns its number among the frontends.
    pub fn prepare_frontend(&mut self, seeds: &[usize]) -> usize {
        let number = self.frontends.len();
        let directory = self.directory.path().join(format!("frontend-{}", number + 1));
        fs::create_dir(&directory).expect("a directory for the frontend");
        let place = number + FRONTENDS_FROM;
        let address = self.network.address(place);
        let mut command = self.network.command(place, &forebay_binary());
        command.args(["frontend", "--bind", &address.to_string()]).current_dir(&directory).stdin(Stdio::null());
        command.envs(self.options.variables().filter(|(name, _)| *name == "FOREBAY_ON_UNSURE"));
        for (flag, port) in [("--port", PORTS.resp), ("--http-port", PORTS.http), ("--metrics-port", PORTS.metrics)] {
            command.args([flag, &port.to_string()]);
        }
        for seed in seeds {
            command.args(["--join", &format!("{}:{}", self.advertised(*seed), PORTS.peer)]);
        }
        self.frontends.push(NodeProcess::new(place, address, address, command, directory));
        number
    }

    /// Starts a frontend with a `--join` flag for each node in `seeds`, and waits until it is
    /// ready. Returns its number among the frontends.
    pub fn add_frontend(&mut self, seeds: &[usize]) -> usize {
        let number = self.prepare_frontend(seeds);
        self.frontends[number].restart();
        number
    }

    fn arguments(&self, number: usize, directory: &Path) -> Vec<String> {
        let [address, advertised] =
            [self.network.address(number), self.advertised(number)].map(|host| host.to_string());
        let mut arguments = ["node", "--bind", &address, "--advertise", &advertised].map(str::to_owned).to_vec();
        arguments.extend(PORTS.arguments());
        arguments.extend(["--enable-debug-command", "yes", "--data-dir"].map(str::to_owned));
        arguments.push(data(directory).display().to_string());
        for seed in (0..self.options.nodes).filter(|seed| self.options.has_join_flags && *seed != number) {
            arguments.extend(["--join".to_owned(), format!("{}:{}", self.advertised(seed), PORTS.peer)]);
        }
        if number < self.options.nodes && self.options.nodes > 1 {
            arguments.extend(["--bootstrap-expect".to_owned(), self.options.nodes.to_string()]);
        }
        if !self.network.is_loopback() {
            arguments.push("--insecure".to_owned());
        }
        if let Some(text) = &self.options.config {
            let path = directory.join("forebay.toml");
            fs::write(&path, text).expect("the configuration file is written");
            arguments.extend(["--config".to_owned(), path.display().to_string()]);
        }
        arguments.extend(self.options.args.iter().cloned());
        arguments
    }

    /// The address that the node advertises to peers and to cluster clients.
    pub fn advertised(&self, number: usize) -> Ipv4Addr {
        self.network.address(if self.options.has_link_proxies { number + PROXIES_FROM } else { number })
    }

    /// Sets the conditions of the links to all nodes.
    ///
    /// # Panics
    /// When the cluster has no link proxies.
    pub fn set_links(&self, conditions: LinkConditions) {
        assert!(self.options.has_link_proxies, "the cluster has no link proxies");
        self.link_proxies.iter().for_each(|proxy| proxy.set(conditions));
    }

    /// Sets the conditions of the connections that other processes open to one node.
    ///
    /// # Panics
    /// When the cluster has no link proxies.
    pub fn set_links_to(&self, node: usize, conditions: LinkConditions) {
        self.link_proxies[node].set(conditions);
    }

    /// The address of each node for any Redis client (`--port`).
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(NodeProcess::address).collect()
    }

    /// The numbers of all nodes except one.
    pub fn others(&self, than: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| *node != than).collect()
    }

    /// The nodes whose processes run.
    pub fn running(&self) -> impl Iterator<Item = &NodeProcess> {
        self.nodes.iter().filter(|node| node.is_started())
    }

    /// Waits until all running nodes are ready and agree that every slot has its owner and its
    /// replicas.
    ///
    /// # Panics
    /// When a node does not become ready, or when they do not agree within the time limit. The
    /// message has the reason.
    pub fn await_settled(&self) {
        self.running().for_each(NodeProcess::await_ready);
        let members = self.running().count();
        self.await_settled_with(members);
    }

    /// Waits until all running nodes agree that `members` nodes own all slots and have all
    /// replicas.
    ///
    /// # Panics
    /// When they do not agree within the time limit. The message has the reason.
    pub fn await_settled_with(&self, members: usize) {
        self.await_settled_within(members, TIMEOUT);
    }

    /// As [`Self::await_settled_with`], with a time limit for changes that are slow by design.
    ///
    /// # Panics
    /// When they do not agree within `limit`. The message has the reason.
    pub fn await_settled_within(&self, members: usize, limit: Duration) {
        let copies = self.copies().min(members);
        let is_settled = eventually(limit, || self.is_settled_with(members));
        let reason = || self.running().find_map(|node| node.unsettled(members, copies)).unwrap_or_default();
        assert!(is_settled, "the cluster does not settle: {}", reason());
    }

    /// True if all running nodes agree that they own all slots and have all replicas.
    pub fn is_settled(&self) -> bool {
        self.is_settled_with(self.running().count())
    }

    fn is_settled_with(&self, members: usize) -> bool {
        let copies = self.copies().min(members);
        // INFO is asked first, because it costs the nodes much less than CLUSTER SLOTS.
        self.running().all(NodeProcess::has_no_moves)
            && self.running().all(|node| node.unsettled(members, copies).is_none())
    }

    /// Asserts that every running node serves keys of all nodes.
    ///
    /// # Panics
    /// When a node does not.
    pub fn assert_serves(&self) {
        self.running().for_each(NodeProcess::assert_serves);
    }

    /// The value of `--copies`, or its default.
    fn copies(&self) -> usize {
        let mut args = self.options.args.iter().skip_while(|arg| *arg != "--copies");
        args.nth(1).map_or(3, |copies| copies.parse().expect("a number of copies"))
    }

    /// Runs `forebay cluster …` against a node. Returns the output, as an error if the command
    /// failed.
    pub fn command(&mut self, node: usize, args: &[&str]) -> Result<String, String> {
        self.forebay(node, &[&["cluster"], args].concat())
    }

    /// Runs `forebay …` with `--node` for a node. Returns the output, as an error if the command
    /// failed.
    pub fn forebay(&mut self, node: usize, args: &[&str]) -> Result<String, String> {
        let peer = format!("{}:{}", self.network.address(node), PORTS.peer);
        self.run(&[args, &["--node", &peer]].concat())
    }

    /// Runs `forebay …` in the first node's network. Returns the output, as an error if the command
    /// failed.
    pub fn run(&mut self, args: &[&str]) -> Result<String, String> {
        let mut command = self.network.command(0, &forebay_binary());
        let done = command.args(args).stdin(Stdio::null()).output().expect("the binary can be run");
        let printed = [done.stdout, done.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
        if done.status.success() { Ok(printed) } else { Err(printed) }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            for node in self.nodes.iter().chain(&self.frontends) {
                eprintln!("---- the end of the output of {node} ----\n{}----", node.output_tail());
            }
        }
    }
}

/// The `--node-timeout` of a test that .config/nextest.toml runs side by side with others. A healthy node
/// can then get no CPU time for longer than the default, which would be a fault that the test has not caused.
fn long_node_timeout() -> Option<&'static str> {
    match std::env::var("NEXTEST_TEST_GROUP").ok()?.as_str() {
        "without-faults" => Some("10s"),
        // These tests wait that long for each node that they stop.
        "with-faults" => Some("4s"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::Connection;
    use crate::reply::Reply;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
    fn a_node_is_reached_through_its_link_proxy() {
        let options = ClusterOptions { nodes: 1, has_link_proxies: true, ..ClusterOptions::default() };
        let mut cluster = Cluster::prepare(options);
        cluster.nodes[0].restart();
        assert_ne!(cluster.nodes[0].host(), cluster.nodes[0].address().ip());
        let outside = (cluster.nodes[0].host(), PORTS.direct).into();
        let mut connection = Connection::open(outside).expect("the proxy accepts");
        cluster.set_links(LinkConditions { delay: Duration::from_millis(5), ..LinkConditions::default() });
        assert_eq!(connection.command("PING"), Reply::Simple(b"PONG".to_vec()));
        cluster.nodes[0].kill();
        assert!(connection.is_closed(), "the proxy keeps a connection to a dead node open");
        cluster.nodes[0].restart();
        let mut connection = Connection::open(outside).expect("the proxy accepts again");
        assert_eq!(connection.command("PING"), Reply::Simple(b"PONG".to_vec()));
    }
}
