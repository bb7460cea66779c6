//! Ordinary stops lose no key: deployments, and restarts while the disks are full.

use forebay_redis_tests::cluster::link_proxy::LinkConditions;
use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::disk_node::is_root;
use forebay_redis_tests::faulty_disk::FaultyDisk;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::small_disk::SmallDisk;

const KEYS: i64 = 4000;

/// At this rate, the keys take more than ten seconds.
const BYTES_PER_SECOND: u32 = 400_000;

fn add_keys(cluster: &Cluster) {
    let value = "v".repeat(1000);
    cluster.nodes[0].connect().run_all((0..KEYS).map(|at| format!("SET key:{at} {value}")));
}

/// Starts three more nodes, and stops the first three. Returns true if these exit with 0.
fn replace_all_nodes(args: &str) -> (Cluster, bool) {
    let mut cluster = Cluster::start(ClusterOptions { has_link_proxies: true, ..ClusterOptions::with(args) });
    add_keys(&cluster);
    for _ in 0..3 {
        cluster.add();
    }
    cluster.nodes[3..].iter().for_each(NodeProcess::await_settled);
    cluster.set_links(LinkConditions { bytes_per_second: Some(BYTES_PER_SECOND), ..LinkConditions::default() });
    cluster.nodes[..3].iter().for_each(NodeProcess::terminate);
    let succeeded = cluster.nodes[..3].iter_mut().map(NodeProcess::await_end).filter(|end| end.success()).count();
    cluster.set_links(LinkConditions::default());
    (cluster, succeeded == 3)
}

#[test]
fn a_deployment_that_replaces_all_nodes_at_once_keeps_the_keys_and_tolerates_a_failure() {
    let (mut cluster, has_succeeded) = replace_all_nodes("--preset single-server --grace 50s");
    assert!(has_succeeded);
    cluster.nodes[3].kill();
    cluster.nodes[4].connect().await_reply("DBSIZE", &Reply::Integer(KEYS));
}

#[test]
fn a_node_that_loses_keys_at_its_stop_exits_with_an_error() {
    let (cluster, has_succeeded) = replace_all_nodes("--preset single-server --grace 1s");
    assert!(!has_succeeded);
    assert!(cluster.nodes[..3].iter().any(|node| node.output().contains("slots are lost, because no node that stays")));
}

#[test]
fn a_node_with_the_only_copy_of_its_slots_hands_them_over() {
    let mut cluster = Cluster::start(ClusterOptions::with("--copies 1"));
    add_keys(&cluster);
    cluster.nodes[0].terminate();
    assert!(cluster.nodes[0].await_end().success());
    assert_eq!(cluster.nodes[1].connect().command("DBSIZE"), Reply::Integer(KEYS));
    cluster.nodes[0].start();
    cluster.await_settled();
    assert_eq!(cluster.nodes[0].connect().command("DBSIZE"), Reply::Integer(KEYS));
}

#[test]
fn raft_has_room_for_a_restart_of_the_owner_while_all_disks_are_full() {
    if !is_root() {
        return println!("skipped: only root can mount a small disk");
    }
    let mut cluster = Cluster::prepare(ClusterOptions::with("--preset single-server"));
    let disks: Vec<_> = cluster.nodes.iter().map(|node| SmallDisk::mount(&node.data())).collect();
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    add_keys(&cluster);
    disks.iter().for_each(SmallDisk::fill);
    cluster.nodes[0].await_words(&["the disk of the data directory is nearly full"]);
    assert!(cluster.nodes[0].page("/metrics").contains("\nforebay_disk_free_bytes 0\n"));
    let owner = cluster.owner_of("key");
    cluster.nodes[owner].terminate();
    assert!(cluster.nodes[owner].await_end().success());
    cluster.nodes[owner].start();
    cluster.await_settled();
    assert_eq!(cluster.nodes[owner].connect().command("DBSIZE"), Reply::Integer(KEYS));
}

/// A file system that copies on write has no reserve.
#[test]
fn nodes_that_cannot_write_their_raft_logs_keep_their_keys() {
    let (mut cluster, disks) =
        (Cluster::prepare(ClusterOptions::with("--min-acks 2")), [(); 3].map(|()| FaultyDisk::build()));
    for (node, disk) in cluster.nodes.iter_mut().zip(&disks) {
        node.use_disk(disk);
        node.start();
    }
    cluster.await_settled();
    add_keys(&cluster);
    cluster.nodes.iter().zip(&disks).for_each(|(node, disk)| disk.fill(&node.data().join("raft.redb")));
    cluster.nodes[0].kill();
    let is_stuck =
        |node: &NodeProcess| node.output().contains("this node keeps its keys, but cannot follow its cluster");
    assert!(eventually(TIMEOUT, || cluster.nodes[1..].iter().any(is_stuck)));
    disks.iter().for_each(FaultyDisk::repair);
    cluster.nodes[0].start();
    cluster.await_settled();
    assert_eq!(cluster.nodes[0].connect().command("DBSIZE"), Reply::Integer(KEYS));
}
