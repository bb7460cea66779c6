//! Nodes with certificates (mutual TLS): they form a normal cluster, refuse other peers, and both
//! sides log the reason.

use std::net::Ipv4Addr;

use forebay_redis_tests::cluster::certificates::Authority;
use forebay_redis_tests::cluster::network::socket;
use forebay_redis_tests::cluster::node::{NodeProcess, PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

#[test]
fn the_command_line_needs_a_certificate() {
    let authority = Authority::generate();
    let mut cluster = start(&authority);
    let printed =
        command(&mut cluster, &authority.arguments(&["operator.test"])).expect("the node accepts the certificate");
    assert!(printed.contains("all slots are in place"), "{printed}");
    let refused = command(&mut cluster, &[]).expect_err("the command has no certificate");
    assert!(refused.contains("--peer-tls-cert"), "{refused}");
    let unknown = Authority::generate();
    let stranger = unknown.arguments_trusting(&["operator.test"], &authority);
    let refused = command(&mut cluster, &stranger).expect_err("the node does not trust the command's authority");
    assert!(refused.contains("does not accept the certificate in --peer-tls-cert"), "{refused}");
    let doubtful = unknown.arguments(&["operator.test"]);
    let refused = command(&mut cluster, &doubtful).expect_err("the command does not trust the node's authority");
    assert!(refused.contains("certificate is not signed by the authority in --peer-tls-ca"), "{refused}");
}

/// The authority's signature is not enough: a node must present a certificate for the host that its
/// peers connect to.
#[test]
fn a_certificate_for_another_host_is_refused() {
    let authority = Authority::generate();
    let mut cluster = start(&authority);
    let misnamed = cluster.prepare_node();
    cluster.nodes[misnamed].add_args(&authority.arguments(&["somebody.else.test"]));
    cluster.nodes[misnamed].start();
    let host = cluster.nodes[misnamed].host().to_string();
    let is_refused = || {
        let mut others = cluster.nodes[..misnamed].iter();
        others.any(|node| node.output().contains("not valid for name") && node.output().contains(&host))
    };
    assert!(eventually(TIMEOUT, is_refused), "no node refuses the name:\n{}", cluster.nodes[0].output_tail());
    assert!(!cluster.nodes[misnamed].is_ready(), "the node joined the cluster");
}

/// The Raft port refuses connections without a certificate, too. `cluster status` always fails at
/// this port, so the test checks the reason.
#[test]
fn the_raft_port_needs_a_certificate() {
    let authority = Authority::generate();
    let mut cluster = start(&authority);
    let raft = socket(cluster.nodes[0].host(), PORTS.raft).to_string();
    let mut ask = |tls: &[String]| {
        let args = [&["cluster", "status", "--node", &raft].map(str::to_owned)[..], tls].concat();
        cluster.run(&args.iter().map(String::as_str).collect::<Vec<_>>()).expect_err("the Raft port has no status")
    };
    let let_in = ask(&authority.arguments(&["operator.test"]));
    assert!(!let_in.contains("--peer-tls"), "{let_in}");
    let refused = ask(&[]);
    assert!(refused.contains("--peer-tls-cert"), "{refused}");
    let unknown = Authority::generate();
    let refused = ask(&unknown.arguments_trusting(&["operator.test"], &authority));
    assert!(refused.contains("does not accept the certificate in --peer-tls-cert"), "{refused}");
}

#[test]
fn an_error_names_an_invalid_certificate_file() {
    let authority = Authority::generate();
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    let mut args = authority.arguments(&["forebay.test"]);
    // The certificate file in the place of the key file.
    args[3] = args[1].clone();
    cluster.nodes[0].add_args(&args);
    cluster.nodes[0].start();
    assert!(!cluster.nodes[0].await_end().success(), "the node runs without a key");
    cluster.nodes[0].await_words(&[&args[3], "cannot be used"]);
}

mod faults {
    use super::*;

    #[test]
    #[ignore = "long: run it by make test-long"]
    fn nodes_with_certificates_forward_and_replicate() {
        let authority = Authority::generate();
        let mut cluster = start(&authority);
        let keys: Vec<String> = (0..200).map(|n| format!("k:{n}")).collect();
        write(&cluster.nodes[0], &keys);
        read(&cluster.nodes[1], &keys);
        assert!(cluster.nodes[0].counter("forwarded_requests") > 0, "no request was forwarded");
        cluster.await_equal_replicas(&keys, TIMEOUT);

        cluster.nodes[2].kill();
        cluster.await_settled();
        read(&cluster.nodes[1], &keys);
        cluster.nodes[2].restart();
        cluster.await_settled();
        read(&cluster.nodes[2], &keys);
    }

    #[test]
    fn a_node_without_a_certificate_is_refused_and_both_sides_log_why() {
        let authority = Authority::generate();
        let mut cluster = start(&authority);
        let stranger = cluster.prepare_node();
        cluster.nodes[stranger].start();
        cluster.nodes[stranger].await_words(&["does not answer", "--peer-tls-cert"]);
        await_refusal(&cluster, "does not speak TLS");
        assert_serves_without(&mut cluster, stranger);
    }

    #[test]
    fn a_node_with_a_certificate_of_another_authority_is_refused_and_both_sides_log_why() {
        let authority = Authority::generate();
        let mut cluster = start(&authority);
        let stranger = cluster.prepare_node();
        let (unknown, host) = (Authority::generate(), cluster.nodes[stranger].host());
        cluster.nodes[stranger].add_args(&unknown.arguments_trusting(&[&host.to_string()], &authority));
        cluster.nodes[stranger].start();
        cluster.nodes[stranger].await_words(&["does not answer", "does not accept the certificate in --peer-tls-cert"]);
        await_refusal(&cluster, "certificate is not signed by the authority in --peer-tls-ca");
        assert_serves_without(&mut cluster, stranger);
    }

    /// All nodes have the same certificate. This is useful if a container service assigns the
    /// addresses, because they are unknown when the certificate is made.
    #[test]
    fn one_shared_certificate_name_is_valid_for_every_host() {
        let authority = Authority::generate();
        let mut shared = authority.arguments(&["forebay.test"]);
        shared.extend(["--peer-tls-name", "forebay.test"].map(str::to_owned));
        let mut cluster = Cluster::start(ClusterOptions { args: shared, ..ClusterOptions::default() });
        let keys: Vec<String> = (0..50).map(|n| format!("k:{n}")).collect();
        write(&cluster.nodes[0], &keys);
        read(&cluster.nodes[1], &keys);
        cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    }
}

// ---- helpers ------------------------------------------------------------------------------------

/// Three nodes, each with a certificate for its own address.
fn start(authority: &Authority) -> Cluster {
    let mut cluster = Cluster::prepare(ClusterOptions::default());
    for node in &mut cluster.nodes {
        let host: Ipv4Addr = node.host();
        node.add_args(&authority.arguments(&[&host.to_string()]));
        node.start();
    }
    cluster.await_settled();
    cluster
}

fn command(cluster: &mut Cluster, tls: &[String]) -> Result<String, String> {
    let args: Vec<&str> = std::iter::once("status").chain(tls.iter().map(String::as_str)).collect();
    cluster.command(0, &args)
}

/// Waits until a member logs the refused connection with this reason.
fn await_refusal(cluster: &Cluster, why: &str) {
    let refuses = |line: &str| line.contains("rejected a connection from 127.0.0.1") && line.contains(why);
    let is_printed = || cluster.nodes.iter().any(|node| node.output().lines().any(refuses));
    assert!(eventually(TIMEOUT, is_printed), "no node logs `{why}`:\n{}", cluster.nodes[0].output_tail());
}

/// Asserts that the node has not joined and that the cluster serves.
fn assert_serves_without(cluster: &mut Cluster, stranger: usize) {
    assert!(!cluster.nodes[stranger].is_ready(), "the node joined the cluster");
    let keys: Vec<String> = (0..50).map(|n| format!("k:{n}")).collect();
    write(&cluster.nodes[0], &keys);
    read(&cluster.nodes[1], &keys);
    cluster.nodes[stranger].kill();
    cluster.await_settled();
}

fn write(node: &NodeProcess, keys: &[String]) {
    let mut connection = node.connect();
    for key in keys {
        assert_eq!(
            connection.command(&format!("SET {key} of-{key}")),
            Reply::Simple(b"OK".to_vec()),
            "{key} at {node}"
        );
    }
}

fn read(node: &NodeProcess, keys: &[String]) {
    let mut connection = node.connect();
    for key in keys {
        let value = Reply::Bulk(format!("of-{key}").into_bytes());
        assert_eq!(connection.command(&format!("GET {key}")), value, "{key} at {node}");
    }
}
