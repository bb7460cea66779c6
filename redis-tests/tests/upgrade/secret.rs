//! A cluster without the cluster's secret is upgraded node by node.

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{forebay_binary, old_forebay_binary};

use crate::cluster::setup::secret::{SECRET, logged_in, restart_under_load};

/// Enough for every node to own some.
const KEYS: usize = 30;

#[test]
#[ignore = "long: run it by make test-upgrade"]
fn an_upgrade_brings_the_secret_to_a_cluster_under_load() {
    let mut cluster = Cluster::prepare(ClusterOptions::default());
    cluster.nodes.iter_mut().for_each(|node| node.set_program(&old_forebay_binary()));
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    restart_under_load(&mut cluster, &[[SECRET, "", "false"], [SECRET, "", ""]]);
    let refused = cluster.command(0, &["status"]).expect_err("the command has no secret");
    assert!(refused.contains("requires the cluster's secret"), "{refused}");
}

#[test]
#[ignore = "long: run it by make test-upgrade"]
fn a_cluster_with_only_a_password_gets_a_secret_and_is_then_upgraded() {
    let mut cluster = Cluster::prepare(ClusterOptions::with("--requirepass x"));
    cluster.prepare_frontend(&[0, 1]);
    cluster.frontends[0].set_env("FOREBAY_REQUIREPASS", "x");
    for process in cluster.nodes.iter_mut().chain(&mut cluster.frontends) {
        process.set_program(&old_forebay_binary());
        process.start();
    }
    await_settled_with_password(&cluster);
    let keys = || (0..KEYS).map(|key| format!("key:{key}"));
    logged_in(&cluster.nodes[0], "x").run_all(keys().map(|key| format!("SET {key} kept")));
    for program in [old_forebay_binary(), forebay_binary()] {
        for turn in 0..=cluster.nodes.len() {
            let process = cluster.nodes.iter_mut().chain(&mut cluster.frontends).nth(turn).expect("a process");
            process.terminate();
            assert!(process.await_end().success());
            process.set_program(&program);
            process.set_env("FOREBAY_CLUSTER_SECRET", SECRET);
            process.restart();
            await_settled_with_password(&cluster);
            let mut client = logged_in(&cluster.frontends[0], "x");
            keys().for_each(|key| assert_eq!(client.command(&format!("GET {key}")), Reply::bulk("kept"), "{key}"));
        }
    }
    cluster.command(0, &["status", "--requirepass", "x"]).expect_err("the secret is required now");
    cluster.command(0, &["finish-upgrade", "--cluster-secret", SECRET]).expect("all nodes are upgraded");
}

pub(super) fn await_settled_with_password(cluster: &Cluster) {
    cluster.nodes.iter().chain(&cluster.frontends).for_each(NodeProcess::await_ready);
    let is_settled = |node| logged_in(node, "x").info("cluster", "cluster_settled").as_deref() == Some("1");
    assert!(eventually(TIMEOUT, || cluster.nodes.iter().all(is_settled)), "the cluster does not settle");
}
