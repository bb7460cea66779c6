//! Clusters with append-only logs, whose nodes all lose their power.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::thread;

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::faulty_disk::{FaultyDisk, segments};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;

fn start_on(disk: &FaultyDisk, args: &str) -> Cluster {
    let mut cluster = Cluster::prepare(ClusterOptions::with(&format!("--appendonly yes {args}")));
    cluster.nodes.iter_mut().for_each(|node| node.use_disk(disk));
    start_all(&mut cluster);
    cluster
}

fn start_all(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
}

fn cut_power(cluster: &mut Cluster, disk: &FaultyDisk) {
    cluster.nodes.iter().for_each(NodeProcess::pause);
    for node in &mut cluster.nodes {
        node.kill();
        disk.cut_unsynced(&node.data());
    }
}

/// Appends numbers to two lists in transactions, until the connection ends.
fn push_numbers(mut client: Connection, writer: usize, acknowledged: &AtomicI64, is_over: &AtomicBool) {
    while !is_over.load(SeqCst) {
        let number = acknowledged.load(SeqCst) + 1;
        let lines = ["MULTI", &format!("RPUSH a{writer} {number}"), &format!("RPUSH b{writer} {number}"), "EXEC"];
        let requests = lines.map(|line| line.split(' ').map(str::to_owned).collect());
        if !client.pipeline(&requests).is_ok_and(|replies| replies[3].items().is_some()) {
            return;
        }
        acknowledged.store(number, SeqCst);
    }
}

#[test]
fn a_killed_owner_and_its_return_from_the_log_need_no_full_sync() {
    let options = ClusterOptions::with("--appendonly yes --placement together");
    let mut cluster = Cluster::start(ClusterOptions { nodes: 1, ..options });
    // The first replica gives each slot a new position, which this snapshot lacks.
    assert_eq!(cluster.nodes[0].connect().command("SAVE"), Reply::ok());
    cluster.add();
    cluster.add();
    cluster.await_settled();
    let owner = cluster.owner_of("key:0");
    let others = cluster.others(owner);
    let count = |cluster: &Cluster, name| others.iter().map(|node| cluster.nodes[*node].counter(name)).sum::<u64>();
    let mut client = cluster.nodes[owner].connect();
    client.run_all((0..300).map(|at| format!("SET key:{at} before")));
    assert_eq!(client.command("WAITAOF 1 2 0"), Reply::Array(vec![Reply::Integer(1), Reply::Integer(2)]));
    let full_syncs = count(&cluster, "slots_sent_whole");

    cluster.nodes[owner].kill();
    let mut client = cluster.nodes[others[0]].connect();
    (200..400).for_each(|at| client.await_reply(&format!("SET key:{at} after"), &Reply::ok()));
    cluster.nodes[owner].restart();
    cluster.await_settled();
    assert_eq!(count(&cluster, "slots_sent_whole"), full_syncs);
    assert!(count(&cluster, "slots_caught_up") > 0);

    let mut reader = cluster.nodes[owner].connect();
    assert_eq!(reader.command("READONLY"), Reply::ok());
    for at in 0..400 {
        assert_eq!(reader.command(&format!("GET key:{at}")), Reply::bulk(if at < 200 { "before" } else { "after" }));
    }
}

#[test]
fn waitaof_syncs_the_replicas_whose_logs_repair_a_damaged_one() {
    let disk = FaultyDisk::build();
    let mut cluster = start_on(&disk, "--appendfsync no");
    let mut client = cluster.nodes[0].connect();
    client.run_all((0..300).map(|at| format!("SET key:{at} value:{at}")));
    assert_eq!(client.command("WAITAOF 1 2 0"), Reply::Array(vec![Reply::Integer(1), Reply::Integer(2)]));
    cut_power(&mut cluster, &disk);
    for node in &cluster.nodes[..2] {
        let segment = segments(&node.data()).pop().unwrap();
        let mut content = fs::read(&segment).unwrap();
        let at = content.windows(6).position(|window| window == b"value:").unwrap();
        content[at] ^= 1;
        fs::write(segment, content).unwrap();
    }
    start_all(&mut cluster);
    cluster.nodes[0].await_words(&["the append-only log is damaged"]);
    assert_eq!(cluster.nodes[0].connect().command("DBSIZE"), Reply::Integer(300));

    // The repair has reached the first node's disk, too.
    cut_power(&mut cluster, &disk);
    for segment in cluster.nodes[1..].iter().flat_map(|node| segments(&node.data())) {
        fs::remove_file(segment).unwrap();
    }
    start_all(&mut cluster);
    assert_eq!(cluster.nodes[0].connect().command("DBSIZE"), Reply::Integer(300));
}

#[test]
fn the_log_is_switched_on_node_by_node_and_a_slot_above_its_buffer_waits_for_a_snapshot() {
    let (disk, value) = (FaultyDisk::build(), "v".repeat(100_000));
    let mut cluster = Cluster::start(ClusterOptions::with("--min-acks 2 --appendfsync always --maxmemory 128mb"));
    cluster.nodes[0].connect().run_all((0..60).map(|_| format!("RPUSH queue {value}")));
    // The first node comes twice, because its first start takes a snapshot in any case.
    for (count, node) in (1..).zip([0, 1, 2, 0]) {
        cluster.nodes[node].terminate();
        assert!(cluster.nodes[node].await_end().success());
        cluster.nodes[node].use_disk(&disk);
        cluster.nodes[node].set_env("FOREBAY_APPENDONLY", "yes");
        cluster.nodes[node].start();
        cluster.await_settled();
        let mut client = cluster.nodes[node].connect();
        client.run_all((0..30).map(|at| format!("INCR key:{at}")));
        assert_eq!(client.command("RPUSH queue small"), Reply::Integer(60 + count));
    }
    assert!(cluster.nodes[0].connect().figure("persistence", "aof_rewrites") > 0);
    cut_power(&mut cluster, &disk);
    start_all(&mut cluster);
    assert_eq!(cluster.nodes[1].connect().command("LLEN queue"), Reply::Integer(64));
    assert_eq!(cluster.nodes[1].connect().command("GET key:7"), Reply::bulk("4"));
}

mod alone {
    use super::*;

    #[test]
    fn power_failures_under_load_lose_no_acknowledged_write_and_tear_no_transaction() {
        let disk = FaultyDisk::build();
        let mut cluster =
            start_on(&disk, "--preset single-server --appendfsync always --auto-aof-rewrite-min-size 64kb");
        let acknowledged: [AtomicI64; 6] = Default::default();
        for _ in 0..sizes::kills() {
            let (is_over, before) = (AtomicBool::new(false), acknowledged.each_ref().map(|it| it.load(SeqCst)));
            thread::scope(|scope| {
                for (writer, acknowledged) in acknowledged.iter().enumerate() {
                    let (client, is_over) = (cluster.nodes[writer % 3].connect(), &is_over);
                    scope.spawn(move || push_numbers(client, writer, acknowledged, is_over));
                }
                let progress =
                    || acknowledged.iter().zip(before).map(|(now, before)| now.load(SeqCst) - before).sum::<i64>();
                let has_progress = eventually(TIMEOUT, || progress() >= 600);
                cut_power(&mut cluster, &disk);
                is_over.store(true, SeqCst);
                assert!(has_progress);
            });
            start_all(&mut cluster);
            let mut client = cluster.nodes[0].connect();
            for (writer, acknowledged) in acknowledged.iter().enumerate() {
                let [one, other] = ["a", "b"].map(|list| client.command(&format!("LRANGE {list}{writer} 0 -1")));
                let length = one.items().unwrap().len() as i64;
                assert_eq!(one, Reply::Array((1..=length).map(|number| Reply::bulk(&number.to_string())).collect()));
                assert_eq!(one, other);
                assert!(length >= acknowledged.swap(length, SeqCst), "writer {writer} has lost a write");
            }
        }
    }
}
