//! Processes of 0.14.0 are too old to run beside this release, which says so.

use std::path::Path;
use std::time::Duration;

use forebay_redis_tests::cluster::node::{NodeProcess, PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{RELEASE_0_14, forebay_binary, old_forebay_binary, release_binary};

use super::rolling::{assert_kept, replace, write_kept};

const ADVICE: [&str; 3] = ["has version 0.14.0", "upgrade all nodes to version 0.15 first", "their snapshots"];

#[test]
fn an_outdated_cluster_is_refused_until_it_has_finished_its_upgrade_to_the_last_release() {
    let mut cluster = start_outdated();
    write_kept(&cluster.nodes[0]);
    let frontend = cluster.prepare_frontend(&[1]);
    cluster.frontends[frontend].start();
    cluster.frontends[frontend].await_words(&ADVICE);

    let node = &mut cluster.nodes[0];
    node.terminate();
    assert!(node.await_end().success());
    node.set_program(&forebay_binary());
    assert_exits_with(node, &ADVICE);
    node.set_program(&release_binary(RELEASE_0_14));
    node.restart();
    cluster.await_settled();

    let newcomer = cluster.prepare_node();
    assert_exits_with(&mut cluster.nodes[newcomer], &ADVICE);
    let status = cluster.command(0, &["status"]).expect("a status");
    assert!(!status.contains(&cluster.nodes[newcomer].host().to_string()), "the node has joined: {status}");

    for node in 0..newcomer {
        replace(&mut cluster.nodes[node], &old_forebay_binary());
        cluster.await_settled();
    }
    let node = &mut cluster.nodes[0];
    node.terminate();
    assert!(node.await_end().success());
    node.set_program(&forebay_binary());
    assert_exits_with(node, &["has not finished its upgrade to version 0.15", "forebay cluster finish-upgrade"]);
    node.set_program(&old_forebay_binary());
    node.restart();
    cluster.await_settled();

    let seed = format!("{}:{}", cluster.nodes[1].host(), PORTS.peer);
    let check = |cluster: &mut Cluster| cluster.run(&["check", "--join", &seed, "--maxmemory", "1gb"]);
    let refusal = check(&mut cluster).expect_err("the upgrade is not finished");
    assert!(refusal.contains("finish-upgrade") && refusal.contains("answers OOM"), "{refusal}");
    cluster.command(0, &["finish-upgrade"]).expect("all nodes have the last release");
    check(&mut cluster).expect("only warnings remain");
    for node in 0..newcomer {
        replace(&mut cluster.nodes[node], &forebay_binary());
        cluster.await_settled();
    }
    assert_kept(&cluster.nodes[0]);
    cluster.frontends[frontend].assert_serves();
}

/// The member holds the feature level back, so the nodes of the later release keep to its formats.
#[test]
fn an_outdated_member_that_is_down_prevents_a_rolling_upgrade_but_not_a_restart_of_all_nodes() {
    let mut cluster = start_outdated();
    cluster.nodes[2].kill();
    restart_all(&mut cluster.nodes[..2], &old_forebay_binary());
    let node = &mut cluster.nodes[0];
    node.kill();
    node.set_program(&forebay_binary());
    assert_exits_with(node, &["upgrade or remove each older member", "has version 0.14.0"]);

    restart_all(&mut cluster.nodes[..2], &forebay_binary());
    assert_eq!(cluster.nodes[0].connect().command("XADD stream 1-1 field value"), Reply::bulk("1-1"));
    let needed = cluster.nodes[0].data().join("release");
    assert!(eventually(TIMEOUT, || std::fs::read_to_string(&needed).is_ok_and(|text| text == "0.15\n")));
}

#[test]
fn an_outdated_frontend_is_refused_and_is_no_way_around_a_new_rule() {
    let mut cluster = start_outdated();
    let frontend = cluster.prepare_frontend(&[0, 1]);
    cluster.frontends[frontend].set_program(&release_binary(RELEASE_0_14));
    cluster.frontends[frontend].restart();
    assert_eq!(cluster.frontends[frontend].connect().command("SET k v"), Reply::ok());

    restart_all(&mut cluster.nodes, &forebay_binary());
    cluster.await_settled();
    cluster.frontends[frontend].await_words(&["uses format 0.15", "this frontend has version 0.14"]);
    assert_eq!(cluster.nodes[0].connect().command("ACL SETUSER default -get"), Reply::ok());
    let mut client = Connection::open_within(cluster.frontends[frontend].address(), Duration::from_secs(2)).unwrap();
    let answer = client.call(&["GET", "k"]).ok().map(|raw| Reply::parse(&raw));
    assert!(answer.as_ref().is_none_or(|reply| reply.is_error("CLUSTERDOWN")), "{answer:?}");

    // The level has risen to that of the last release, so its nodes are admitted.
    replace(&mut cluster.nodes[0], &old_forebay_binary());
}

fn start_outdated() -> Cluster {
    let mut cluster = Cluster::prepare(ClusterOptions::with("--last-copy-wait 0s"));
    for node in &mut cluster.nodes {
        node.set_program(&release_binary(RELEASE_0_14));
        node.start();
    }
    cluster.await_settled();
    cluster
}

fn restart_all(nodes: &mut [NodeProcess], program: &Path) {
    nodes.iter_mut().for_each(NodeProcess::kill_if_running);
    for node in nodes.iter_mut() {
        node.set_program(program);
        node.start();
    }
    nodes.iter().for_each(NodeProcess::await_ready);
}

fn assert_exits_with(node: &mut NodeProcess, words: &[&str]) {
    node.start();
    assert!(!node.await_end().success(), "{node} reports no error");
    node.await_words(words);
}
