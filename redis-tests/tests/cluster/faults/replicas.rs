//! Replicas exist when they are promised: while a node is down, after all nodes have changed their
//! addresses, and during a rolling restart.

use std::fs;

use forebay_redis_tests::cluster::link_proxy::LinkConditions;
use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;

const KEYS: i64 = 60;

#[test]
fn no_write_is_acknowledged_with_one_copy_while_a_node_is_down() {
    let mut cluster = Cluster::start(ClusterOptions::with("--copies 2 --min-acks 2"));
    cluster.nodes[0].kill();
    let mut client = cluster.nodes[1].connect();
    assert!(eventually(TIMEOUT, || cluster
        .command(1, &["status"])
        .is_ok_and(|status| status.matches(" up ").count() == 2)));
    for key in 0..KEYS {
        client.await_reply(&format!("SET key:{key} value"), &Reply::ok());
    }
    // The first node returns without data. It is needed for the majority.
    cluster.nodes[2].kill();
    cluster.nodes[0].restart();
    let keys: Vec<_> = (0..KEYS).map(|key| format!("key:{key}")).collect();
    let exists = format!("EXISTS {}", keys.join(" "));
    let mut reply = Reply::NilBulk;
    assert!(eventually(TIMEOUT, || {
        reply = client.command(&exists);
        !reply.is_error("")
    }));
    assert_eq!(reply, Reply::Integer(KEYS));
}

/// The leader may lack writes that the other two nodes have acknowledged.
#[test]
fn a_leader_that_accepts_no_connections_takes_over_no_slots() {
    let cluster = Cluster::start(ClusterOptions { has_link_proxies: true, ..ClusterOptions::with("--min-acks 2") });
    let leads = |node: &usize| cluster.nodes[*node].info("cluster", "raft_role").is_some_and(|role| role == "leader");
    let leader = (0..3).find(leads).expect("a settled cluster has a leader");
    let others = cluster.others(leader);
    let key = (0..).map(|key| format!("key:{key}")).find(|key| cluster.owner_of(key) == others[0]).expect("a key");
    let mut client = cluster.nodes[others[0]].connect();
    cluster.set_links_to(leader, LinkConditions { is_cut: true, ..LinkConditions::default() });
    client.await_reply(&format!("SET {key} value"), &Reply::ok());
    assert!(eventually(TIMEOUT, || others.iter().any(leads)), "no other node becomes the leader");
    cluster.set_links(LinkConditions::default());
    client.await_reply(&format!("GET {key}"), &Reply::bulk("value"));
}

#[test]
fn a_write_is_refused_if_too_few_nodes_are_up_and_reads_go_on() {
    let mut cluster = Cluster::start(ClusterOptions::with("--min-acks 3"));
    let mut client = cluster.nodes[0].connect();
    assert_eq!(client.command("SET key old"), Reply::ok());
    cluster.nodes[2].terminate();
    cluster.nodes[2].await_end();
    assert!(eventually(TIMEOUT, || cluster.command(0, &["status"]).is_ok_and(|status| status.contains(" down "))));
    let refused = client.command("SET key new");
    assert!(refused.is_error("NOREPLICAS"), "{refused}");
    assert_eq!(client.command("FOREBAY.INVALIDATE other"), Reply::Integer(0));
    assert_eq!(client.command("GET key"), Reply::bulk("old"));
    cluster.nodes[2].restart();
    client.await_reply("SET key new", &Reply::ok());
}

#[test]
fn a_pair_accepts_writes_with_min_acks_3_and_names_its_risks() {
    let mut cluster = Cluster::start(ClusterOptions { nodes: 2, ..ClusterOptions::with("--min-acks 3") });
    assert_eq!(cluster.nodes[0].connect().command("SET key value"), Reply::ok());
    cluster.nodes[0].await_words(&["--min-acks is 3", "the cluster has two members"]);
    let status = cluster.command(1, &["status"]).expect("a status");
    assert!(status.contains("warning: the cluster has two members"), "{status}");
}

#[test]
fn slots_settle_after_all_nodes_restart_with_each_others_addresses() {
    let mut cluster = Cluster::start(ClusterOptions::default());
    for _ in 0..sizes::rounds() {
        cluster.nodes.iter_mut().for_each(NodeProcess::kill);
        let [first, second, third] = [0, 1, 2].map(|node| cluster.nodes[node].data());
        let aside = first.with_extension("aside");
        for (from, to) in [(&first, &aside), (&second, &first), (&third, &second), (&aside, &third)] {
            fs::rename(from, to).expect("a data directory can be moved");
        }
        cluster.nodes.iter_mut().for_each(NodeProcess::start);
        cluster.await_settled();
    }
}

/// The nodes are killed, so only their replicas have the keys.
#[test]
fn a_rolling_restart_that_waits_for_settled_loses_no_key() {
    let mut cluster = Cluster::start(ClusterOptions::with("--copies 2"));
    let mut client = cluster.nodes[0].connect();
    let keys: Vec<_> = (0..sizes::filling()).collect();
    for keys in keys.chunks(1_000) {
        let pairs: Vec<_> = keys.iter().map(|key| format!("key:{key} value")).collect();
        assert_eq!(client.command(&format!("MSET {}", pairs.join(" "))), Reply::ok());
    }
    assert_eq!(client.command("WAIT 1 30000"), Reply::Integer(1));
    for node in &mut cluster.nodes {
        node.kill();
        node.start();
        node.await_settled();
    }
    assert_eq!(cluster.nodes[0].connect().command("DBSIZE"), Reply::Integer(keys.len() as i64));
    println!("all {} keys have survived", keys.len());
}
