//! Processes of 0.4.1 are too old to run beside this release, which says so.

use forebay_redis_tests::cluster::node::NodeProcess;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{RELEASE_0_4, forebay_binary, old_forebay_binary, release_binary};

use super::rolling::{assert_kept, replace, write_kept};

const ADVICE: [&str; 2] = ["has version 0.4.1", "upgrade all nodes to version 0.9 or 0.14 first"];

#[test]
fn a_cluster_of_0_4_refuses_this_release_and_is_upgraded_by_way_of_a_later_one() {
    let mut cluster = start_outdated();
    write_kept(&cluster.nodes[0]);
    let frontend = cluster.prepare_frontend(&[1]);
    cluster.frontends[frontend].start();
    cluster.frontends[frontend].await_words(&ADVICE);

    let node = &mut cluster.nodes[0];
    node.terminate();
    assert!(node.await_end().success());
    node.set_program(&forebay_binary());
    assert_exits_with_advice(node);
    node.set_program(&release_binary(RELEASE_0_4));
    node.restart();
    cluster.await_settled();

    let newcomer = cluster.prepare_node();
    assert_exits_with_advice(&mut cluster.nodes[newcomer]);
    let status = cluster.command(0, &["status"]).expect("a status");
    assert!(!status.contains(&cluster.nodes[newcomer].host().to_string()), "the node has joined: {status}");

    // Without `finish-upgrade` between the two.
    for program in [old_forebay_binary(), forebay_binary()] {
        for node in 0..newcomer {
            replace(&mut cluster.nodes[node], &program);
            cluster.await_settled();
        }
    }
    assert_kept(&cluster.nodes[0]);
    cluster.frontends[frontend].assert_serves();
}

/// Such a frontend knows no users, so it would be a way around their rules.
#[test]
fn a_frontend_of_0_4_forwards_nothing_even_before_the_upgrade_is_finished() {
    let mut cluster = start_outdated();
    let frontend = cluster.prepare_frontend(&[0, 1]);
    cluster.frontends[frontend].set_program(&release_binary(RELEASE_0_4));
    cluster.frontends[frontend].restart();
    let mut client = cluster.frontends[frontend].connect();
    assert_eq!(client.command("SET k v"), Reply::ok());

    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    for node in &mut cluster.nodes {
        node.set_program(&forebay_binary());
        node.start();
    }
    cluster.await_settled();
    cluster.frontends[frontend].await_words(&["uses format 0.9", "this frontend has version 0.4"]);
    assert_eq!(cluster.nodes[0].connect().command("ACL SETUSER default -get"), Reply::ok());
    assert!(client.command("GET k").is_error("CLUSTERDOWN"));
}

fn start_outdated() -> Cluster {
    let mut cluster = Cluster::prepare(ClusterOptions::default());
    for node in &mut cluster.nodes {
        node.set_program(&release_binary(RELEASE_0_4));
        node.start();
    }
    cluster.await_settled();
    cluster
}

fn assert_exits_with_advice(node: &mut NodeProcess) {
    node.start();
    assert!(!node.await_end().success(), "{node} reports no error");
    node.await_words(&ADVICE);
}
