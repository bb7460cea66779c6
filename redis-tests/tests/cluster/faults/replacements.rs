//! With `--remove-after`, nodes come and go without a command.

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

const KEYS: i64 = 500;

fn cluster_with_keys(args: &str) -> Cluster {
    let cluster = Cluster::start(ClusterOptions::with(args));
    cluster.nodes[0].connect().run_all((0..KEYS).map(|at| format!("SET key:{at} value")));
    cluster
}

/// The number of members in the node's metrics. It includes members that are down, lost or leaving.
fn members(node: &NodeProcess) -> usize {
    let page = node.page("/metrics");
    let counts = page.lines().filter(|line| line.starts_with("forebay_cluster_members{"));
    counts.map(|line| line.rsplit(' ').next().and_then(|count| count.parse::<usize>().ok()).expect("a count")).sum()
}

fn await_members(node: &NodeProcess, wanted: usize) {
    assert!(eventually(TIMEOUT, || members(node) == wanted), "{} members instead of {wanted}", members(node));
    assert_eq!(node.connect().command("DBSIZE"), Reply::Integer(KEYS));
}

#[test]
fn a_stopped_node_leaves_for_good_and_returns_as_a_new_member() {
    let mut cluster = cluster_with_keys("--preset single-server --remove-after 0s --save 1h");
    let added = cluster.add();
    cluster.nodes[added].await_settled();
    cluster.nodes[0].terminate();
    assert!(cluster.nodes[0].await_end().success());
    await_members(&cluster.nodes[added], 3);

    cluster.nodes[added].connect().command("SET key:0 newer");
    cluster.nodes[0].start();
    cluster.nodes[0].await_settled();
    await_members(&cluster.nodes[0], 4);
    assert_eq!(cluster.nodes[0].connect().command("GET key:0"), Reply::bulk("newer"));
}

#[test]
fn a_replacement_takes_the_place_of_a_dead_node() {
    let mut cluster = cluster_with_keys("--min-acks 2 --remove-after 0s");
    cluster.nodes[0].kill();
    let added = cluster.add();
    cluster.nodes[added].await_settled();
    await_members(&cluster.nodes[added], 3);
    assert!(!cluster.nodes[added].output().contains("stays a member"));
}

#[test]
fn a_dead_node_with_the_last_copy_of_slots_stays_a_member() {
    let mut cluster = cluster_with_keys("--copies 1 --last-copy-wait 0s --remove-after 0s");
    cluster.nodes[0].kill();
    cluster.nodes[1].await_words(&["slots have lost their last up-to-date copy"]);
    let added = cluster.add();
    cluster.nodes[added].await_settled();
    cluster.nodes[added].await_words(&["stays a member despite --remove-after"]);
    assert_eq!(members(&cluster.nodes[added]), 4);
}
