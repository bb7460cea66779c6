//! A cluster without the cluster's secret is upgraded node by node.

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::old_forebay_binary;

use crate::cluster::setup::secret::{SECRET, logged_in, restart, restart_under_load};

#[test]
#[ignore = "long: run it by make test-upgrade"]
fn an_upgrade_brings_the_secret_to_a_cluster_under_load() {
    let mut cluster = Cluster::prepare(ClusterOptions::default());
    cluster.nodes.iter_mut().for_each(|node| node.set_program(&old_forebay_binary()));
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    restart_under_load(&mut cluster, &[[SECRET, "", ""], [SECRET, "", "true"]]);
    let refused = cluster.command(0, &["status"]).expect_err("the command has no secret");
    assert!(refused.contains("requires the cluster's secret"), "{refused}");
}

#[test]
#[ignore = "long: run it by make test-upgrade"]
fn an_upgrade_keeps_flushes_working_in_a_cluster_with_a_password() {
    let mut cluster = Cluster::prepare(ClusterOptions::with("--requirepass x"));
    cluster.nodes.iter_mut().for_each(|node| node.set_program(&old_forebay_binary()));
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    let frontend = cluster.prepare_frontend(&[0, 1]);
    cluster.frontends[frontend].set_env("FOREBAY_REQUIREPASS", "x");
    cluster.frontends[frontend].restart();
    for upgraded in 0..cluster.nodes.len() {
        await_settled_with_password(&cluster);
        restart(&mut cluster.nodes[upgraded], ["", "", ""]);
        await_settled_with_password(&cluster);
        cluster.frontends[frontend].await_ready();
        for node in cluster.nodes.iter().chain(&cluster.frontends) {
            assert_eq!(logged_in(node, "x").command("FLUSHALL"), Reply::ok(), "{node} after step {upgraded}");
        }
    }
    cluster.command(0, &["rebalance"]).expect_err("all nodes ask for the password now");
}

fn await_settled_with_password(cluster: &Cluster) {
    cluster.nodes.iter().for_each(NodeProcess::await_ready);
    let is_settled = |node| logged_in(node, "x").info("cluster", "cluster_settled").as_deref() == Some("1");
    assert!(eventually(TIMEOUT, || cluster.nodes.iter().all(is_settled)), "the cluster does not settle");
}
