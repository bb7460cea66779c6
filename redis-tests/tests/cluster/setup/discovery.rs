//! Nodes that discover each other by DNS, with a real DNS server that the tests change and stop.

use forebay_redis_tests::cluster::dns::NameServer;
use forebay_redis_tests::cluster::node::{NodeProcess, PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::process::eventually;

/// The name with the addresses of all nodes.
const NAME: &str = "forebay.test";
/// The DNS server listens at the address of this node number, because the tests start no node with
/// it.
const SERVER: usize = 60;

#[test]
fn a_cluster_forms_and_a_new_node_joins_by_dns_addresses() {
    let (mut cluster, mut dns) = prepare(3, NAME);
    (0..3).for_each(|node| dns.add_address(NAME, cluster.nodes[node].host()));
    dns.start();
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    cluster.assert_serves();
    for node in &cluster.nodes {
        node.await_words(&["is ready, as a node of a cluster"]);
    }

    let fourth = prepare_node(&mut cluster, &dns, NAME);
    dns.add_address(NAME, cluster.nodes[fourth].host());
    cluster.nodes[fourth].start();
    cluster.await_settled();
    cluster.assert_serves();
}

#[test]
fn nodes_discover_each_other_by_srv_records_with_ports() {
    let service = "_peer._tcp.forebay.test";
    let (mut cluster, mut dns) = prepare(3, service);
    for (number, node) in cluster.nodes.iter().enumerate() {
        let host = format!("node-{number}.test");
        dns.add_address(&host, node.host());
        dns.add_service(service, &host, PORTS.peer);
    }
    let unused_port = 9;
    dns.add_service(service, "node-0.test", unused_port);
    dns.start();
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    cluster.nodes[1].await_words(&[&format!("{}:{unused_port} does not answer", cluster.nodes[0].host())]);
    cluster.assert_serves();
}

/// The node logs the unknown name once and not at every retry. Another node still joins by
/// `--join`.
#[test]
fn an_unknown_dns_name_is_logged_once_and_join_still_works() {
    let (mut cluster, mut dns) = prepare(2, "unknown.test");
    dns.start();
    cluster.nodes[0].start();
    await_unreadiness(&cluster.nodes[0], &["dns:unknown.test", "there is no such name"]);
    dns.await_queries("unknown.test", 8);
    let warnings = cluster.nodes[0].output().lines().filter(|line| line.contains("WARN cluster:")).count();
    assert_eq!(warnings, 1, "warnings in:\n{}", cluster.nodes[0].output());

    let first = format!("{}:{}", cluster.nodes[0].host(), PORTS.peer);
    cluster.nodes[1].add_args(&["--join", &first]);
    cluster.nodes[1].start();
    cluster.await_settled();
}

/// Other nodes may be registered at any moment. If each node formed a cluster when it found only
/// itself, there would be several clusters.
#[test]
#[ignore = "long: run it by make test-long"]
fn a_node_that_discovers_only_itself_waits_and_joins_a_later_cluster() {
    let (mut cluster, mut dns) = prepare(2, NAME);
    dns.start();
    let lone = prepare_node(&mut cluster, &dns, NAME);
    dns.add_address(NAME, cluster.nodes[lone].host());
    cluster.nodes[lone].start();
    cluster.nodes[lone].await_words(&[&format!("{NAME} resolves to {}", cluster.nodes[lone].host())]);
    dns.await_queries(NAME, 8);
    await_unreadiness(&cluster.nodes[lone], &["waiting for a cluster", "--bootstrap-expect"]);

    (0..2).for_each(|node| dns.add_address(NAME, cluster.nodes[node].host()));
    (0..2).for_each(|node| cluster.nodes[node].start());
    cluster.await_settled();
}

mod faults {
    use super::*;

    #[test]
    fn during_a_dns_outage_only_new_nodes_wait() {
        let (mut cluster, mut dns) = prepare(3, NAME);
        (0..3).for_each(|node| dns.add_address(NAME, cluster.nodes[node].host()));
        dns.start();
        cluster.nodes.iter_mut().for_each(NodeProcess::start);
        cluster.await_settled();

        dns.stop();
        cluster.assert_serves();
        // A restarted node finds its cluster without DNS, because it has stored the other nodes'
        // addresses.
        cluster.nodes[1].kill();
        cluster.nodes[1].restart();
        cluster.await_settled();
        let fourth = prepare_node(&mut cluster, &dns, NAME);
        cluster.nodes[fourth].start();
        await_unreadiness(&cluster.nodes[fourth], &["dns:forebay.test cannot be resolved"]);
        cluster.nodes[..fourth].iter().for_each(NodeProcess::assert_serves);

        dns.start();
        cluster.await_settled();
        cluster.nodes[fourth].await_words(&["dns:forebay.test resolves to"]);
        cluster.assert_serves();
    }
}

// ---- helpers ------------------------------------------------------------------------------------

/// Nodes that discover each other by `name`, and their DNS server. None is started yet.
fn prepare(nodes: usize, name: &str) -> (Cluster, NameServer) {
    let mut cluster = Cluster::prepare(ClusterOptions { nodes, has_join_flags: false, ..ClusterOptions::default() });
    let dns = NameServer::at(cluster.network.address(SERVER));
    cluster.nodes.iter_mut().for_each(|node| discover(node, &dns, name));
    (cluster, dns)
}

/// Creates one more node and returns its number.
fn prepare_node(cluster: &mut Cluster, dns: &NameServer, name: &str) -> usize {
    let number = cluster.prepare_node();
    discover(&mut cluster.nodes[number], dns, name);
    number
}

fn discover(node: &mut NodeProcess, dns: &NameServer, name: &str) {
    node.add_args(&["--discover", &format!("dns:{name}"), "--dns-server", &dns.socket().to_string()]);
}

fn await_unreadiness(node: &NodeProcess, words: &[&str]) {
    let mut said = None;
    let says = eventually(TIMEOUT, || {
        said = node.unreadiness();
        said.as_ref().is_some_and(|said| words.iter().all(|word| said.contains(word)))
    });
    assert!(says, "/ready of {node} replies {said:?} without {words:?}:\n{}", node.output_tail());
}
