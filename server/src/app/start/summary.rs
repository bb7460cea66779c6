//! The lines that end a start: ready, the addresses, what is served, how changes arrive, and a
//! command to try.

use std::time::Duration;

use forebay_cluster::topology::address;
use forebay_feed::FeedState;
use forebay_origin::{Feed, Group, Shape};
use tracing::{info, warn};

use super::app::Ports;
use crate::app::config::{ClusterRole, Config};
use crate::core::identity::Preset;
use crate::node::Node;
use crate::observe::inspect::overview::lack_of_groups;

/// The interval of the checks for readiness. A lease or a feed begins without a notification.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The longest wait for the first attempt of the feeds, and for the nodes of `--bootstrap-expect`. A new
/// replication slot waits for all open transactions, but the node serves meanwhile.
const LONGEST_WAIT: Duration = Duration::from_secs(3);

/// The most names in one line. A database can have thousands of tables.
const NAMES_SHOWN: usize = 8;

/// Waits until the process is ready, and logs the summary.
pub(crate) async fn log_when_ready(node: &Node, config: &Config, ports: Ports) {
    until(|| node.is_ready() && has_agreed_groups(node)).await;
    let is_starting = |feed| feed_state(node, feed) == Some(FeedState::Starting);
    let have_tried =
        || !node.cache.served_groups().is_some_and(|it| it.iter().filter_map(Group::change_feed).any(is_starting));
    let have_joined = || node.topology.load().nodes().len() >= expected_nodes(config);
    let _late = tokio::time::timeout(LONGEST_WAIT, until(|| have_tried() && have_joined())).await;
    let served = node.cache.served_groups();
    let groups: Vec<&Group> = served.iter().flat_map(|groups| groups.iter()).collect();

    let summary = Summary { node, config, ports, groups };
    info!("Forebay {} is ready, as {}", env!("CARGO_PKG_VERSION"), summary.role());
    info!("{}", summary.addresses());
    summary.log_preset();
    info!("serving {}", summary.served());
    let feeds = [Some(Feed::Wal), Some(Feed::Notify), Some(Feed::Kafka), None];
    for line in feeds.into_iter().filter_map(|feed| summary.changes(feed)) {
        info!("{line}");
    }
    info!("try: {}", summary.command());
    if let Some(warning) = lack_of_groups(node).await {
        warn!("{warning}");
    }
}

struct Summary<'s> {
    node: &'s Node,
    config: &'s Config,
    ports: Ports,
    groups: Vec<&'s Group>,
}

impl Summary<'_> {
    fn role(&self) -> String {
        let expected = expected_nodes(self.config);
        match self.node.topology.load().nodes().len() {
            nodes if self.node.is_frontend() => format!("a frontend of a cluster of {nodes}"),
            nodes if nodes < expected => format!("a node of a cluster that has {nodes} of {expected} nodes"),
            1 => "a single node".to_owned(),
            nodes => format!("a node of a cluster of {nodes}"),
        }
    }

    fn log_preset(&self) {
        let is_alone = self.node.topology.load().is_alone();
        match (self.config.preset, self.node.is_single_server()) {
            (Preset::SingleServer, true) => info!("--preset single-server: clients see one Redis server"),
            (Preset::SingleServer, false) => warn!(
                "despite --preset single-server, this cluster spreads its keys, so commands with several keys can get \
                 CROSSSLOT: run `forebay cluster placement together`"
            ),
            (Preset::None, false) if !is_alone => {
                info!(
                    "each node owns a share of the keys; an application for one Redis server needs --preset single-server"
                );
            }
            (Preset::None, _) => {}
        }
    }

    fn host(&self) -> String {
        match (&self.config.identity.advertise, self.config.listeners.bind.main()) {
            (Some(host), _) => host.clone(),
            (None, all) if all.is_unspecified() => "localhost".to_owned(),
            (None, own) => own.to_string(),
        }
    }

    fn addresses(&self) -> String {
        let (redis, http) = if self.config.tls.is_some() { ("rediss", "https") } else { ("redis", "http") };
        let host = self.host();
        let mut parts = vec![format!("clients: {redis}://{}", address(&host, self.ports.open))];
        let postgres = self.config.postgres.as_ref().zip(self.ports.postgres);
        parts.extend(postgres.map(|(postgres, port)| match &postgres.socket {
            Some(directory) => format!("applications: psql -h {} -p {port}", directory.display()),
            None => format!("applications: postgres://{}", address("localhost", port)),
        }));
        let http_host = self.config.http_hosts.first().unwrap_or(&host);
        parts.extend(self.ports.http.map(|port| format!("console: {http}://{}/", address(http_host, port))));
        let topology = self.node.topology.load();
        let member = topology.here().filter(|_| self.ports.peer.is_some());
        parts.extend(member.map(|member| format!("more nodes: the same flags and --join {}", member.peer_address)));
        parts.join("  ")
    }

    fn served(&self) -> String {
        if self.node.is_frontend() {
            "all keys of the cluster; its nodes load them and follow their changes".to_owned()
        } else if self.node.cache.learns_queries() && self.groups.is_empty() {
            "the queries of applications; `forebay queries` lists them".to_owned()
        } else if self.groups.is_empty() {
            "as a plain cache; to load keys from a database, give --origin URL --tables all".to_owned()
        } else {
            format!("{} from the database", listed(&self.groups, |group| group.key.to_string()))
        }
    }

    /// The line about the groups with this feed, if there are any.
    fn changes(&self, feed: Option<Feed>) -> Option<String> {
        let groups: Vec<&Group> = self.groups.iter().copied().filter(|group| group.change_feed() == feed).collect();
        let source = match feed {
            Some(Feed::Wal) => "come from the write-ahead log",
            Some(Feed::Notify) => "come from triggers",
            Some(Feed::Kafka) => "come from Kafka",
            None => "are not followed: an entry stays until it expires or is removed",
        };
        let state = match feed.and_then(|feed| feed_state(self.node, feed)) {
            None | Some(FeedState::Following) => "",
            Some(FeedState::Paused) => ", but the feed is paused until `forebay feed resume`",
            Some(_) => ", but the feed does not run yet",
        };
        let names = listed(&groups, |group| group.name.clone());
        (!groups.is_empty()).then(|| format!("changes of {names} {source}{state}"))
    }

    fn command(&self) -> String {
        let tls = if self.config.tls.is_some() { " --tls" } else { "" };
        let password = if self.config.demands_login { " --askpass" } else { "" };
        let request = self.groups.iter().copied().find_map(sample_read).unwrap_or_else(|| "PING".to_owned());
        format!("redis-cli -h {} -p {}{tls}{password} {request}", self.host(), self.ports.open)
    }
}

fn expected_nodes(config: &Config) -> usize {
    if let ClusterRole::Member(cluster) = &config.role { cluster.bootstrap_expect } else { 1 }
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// False while a member has yet to take over the groups of its cluster.
fn has_agreed_groups(node: &Node) -> bool {
    let Some(member) = node.member() else { return true };
    member
        .membership
        .state()
        .borrow()
        .groups()
        .is_none_or(|agreed| agreed.version == node.cache.groups.agreed().version)
}

/// `None` if another node may be the feed leader.
fn feed_state(node: &Node, feed: Feed) -> Option<FeedState> {
    let state = node.cache.freshness.view_of(feed).map(|view| view.status().state);
    state.or(node.topology.load().is_alone().then_some(FeedState::Starting))
}

fn listed(groups: &[&Group], name: impl Fn(&Group) -> String) -> String {
    let shown = groups.iter().copied().take(NAMES_SHOWN).map(name).collect::<Vec<_>>().join(", ");
    match groups.len().saturating_sub(NAMES_SHOWN) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// A read of the key whose captures are 1. `None` if a shell would interpret the key, because users
/// paste the command.
fn sample_read(group: &Group) -> Option<String> {
    let key = String::from_utf8(group.key.key(&vec![&b"1"[..]; group.key.names().len()])?).ok()?;
    let is_plain = key.chars().all(|letter| letter.is_alphanumeric() || ":._-/".contains(letter));
    is_plain.then(|| match group.as_ {
        Shape::String | Shape::Json | Shape::JsonArray | Shape::Rows => format!("GET {key}"),
        Shape::Hash => format!("HGETALL {key}"),
        Shape::List => format!("LRANGE {key} 0 9"),
        Shape::Set => format!("SMEMBERS {key}"),
        Shape::SortedSet => format!("ZRANGE {key} 0 9"),
    })
}
