//! Links are cut or slow while clients read and write. No key ever has two owners, no write that
//! two nodes have acknowledged is lost, and at the end all replicas are equal. Partitions need root
//! (`src/cluster/network.rs`).

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use forebay_redis_tests::checker::consistency::{assert_consistent, options};
use forebay_redis_tests::checker::history::{Event, Outcome};
use forebay_redis_tests::checker::registers::Registers;
use forebay_redis_tests::cluster::link_proxy::LinkConditions;
use forebay_redis_tests::cluster::network::NetworkKind;
use forebay_redis_tests::cluster::node::{TIMEOUT, wait_until};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;

/// The number of clients whose reads and writes are recorded ([`Registers`]).
const WRITERS: usize = 12;

/// The number of writes to wait for before, during and after a fault.
const ENOUGH: u64 = 400;

// ---- partitions ---------------------------------------------------------------------------------

/// Tests the harness: a cut stops packets in the given direction.
#[test]
fn links_are_cut_and_healed() {
    let options = ClusterOptions { nodes: 1, network: NetworkKind::Namespaces, ..ClusterOptions::default() };
    let mut cluster = Cluster::prepare(options);
    cluster.prepare_node();
    cluster.nodes[0].start();
    cluster.nodes[0].await_ready();
    let host = cluster.nodes[0].host().to_string();
    assert!(reaches(&mut cluster, &host));
    cluster.network.cut(&[0], &[1]);
    assert!(!reaches(&mut cluster, &host), "the link is not cut");
    assert!(cluster.nodes[0].is_ready(), "the test must still reach the node");
    cluster.network.heal();
    assert!(reaches(&mut cluster, &host), "the link is not healed");
    cluster.network.cut_one_way(&[0], &[1]);
    assert!(!reaches(&mut cluster, &host), "replies arrive through a link that is cut one way");
}

/// True if the first node can be reached from the second node's namespace.
fn reaches(cluster: &mut Cluster, host: &str) -> bool {
    let mut command = cluster.network.command(1, Path::new("timeout"));
    let done = command.args(["2", "redis-cli", "-h", host, "PING"]).output().expect("redis-cli can be run");
    String::from_utf8_lossy(&done.stdout).contains("PONG")
}

#[test]
fn a_partition_loses_no_write_that_two_nodes_acknowledged() {
    let cluster = partitioned_cluster("--copies 3 --min-acks 2");
    for minority in 0..cluster.nodes.len().min(sizes::rounds()) {
        let mut registers = Registers::new(options(&format!("cut{minority}")));
        registers.add(WRITERS, &cluster.addresses());
        registers.add(3, &[cluster.nodes[minority].address()]);
        registers.await_writes(ENOUGH, TIMEOUT);
        let healed_at = Instant::now() + sizes::fault();
        cluster.network.cut(&[minority], &cluster.others(minority));
        registers.await_writes(ENOUGH, TIMEOUT);
        wait_until(healed_at);
        cluster.network.heal();
        cluster.await_settled();
        registers.await_writes(ENOUGH, TIMEOUT);
        assert_consistent(&cluster, registers);
    }
}

#[test]
fn an_owner_that_is_cut_off_lists_no_old_keys() {
    let cluster = partitioned_cluster("--placement together");
    assert_eq!(cluster.nodes[0].connect().command("SET old 1"), Reply::ok());
    let owner = cluster.owner_of("old");
    let rest = cluster.others(owner);
    cluster.network.cut(&[owner], &rest);
    assert!(eventually(TIMEOUT, || cluster.nodes[rest[0]].connect().command("DEL old") == Reply::Integer(1)));
    std::thread::scope(|scope| {
        for command in ["DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY"] {
            let mut client = cluster.nodes[owner].connect();
            scope.spawn(move || {
                let reply = client.command(command);
                assert!(reply.is_error("CLUSTERDOWN"), "{command}: {reply}");
            });
        }
    });
}

/// With `--min-acks 1` a write may be lost, but a key never has two owners. After the majority has
/// acknowledged a write of a key, the minority acknowledges no further write of this key. Soon it
/// acknowledges no write at all.
#[test]
fn a_minority_stops_accepting_writes_before_the_majority_takes_over() {
    let cluster = partitioned_cluster("--copies 3 --min-acks 1");
    let minority = usize::try_from(sizes::seed() % 3).expect("a small number");
    let rest: Vec<_> = cluster.others(minority);
    let rest_addresses: Vec<_> = rest.iter().map(|node| cluster.nodes[*node].address()).collect();
    let mut registers = Registers::new(options("fence"));
    registers.add(6, &rest_addresses);
    registers.add(6, &[cluster.nodes[minority].address()]);
    let is_of_minority = |event: &Event| (6..12).contains(&event.client);
    registers.await_writes(ENOUGH, TIMEOUT);
    let names = registers.names();
    let keys_of_minority = cluster.owned_of(minority, &names);

    let healed_at = Instant::now() + sizes::fault();
    cluster.network.cut(&[minority], &rest);
    // The links are cut one after the other. So the minority may have forwarded requests until now.
    let cut_at = registers.now();
    registers.await_writes(ENOUGH, TIMEOUT);
    // Each client of the minority waits for seconds in one call, and all of these may be reads.
    let write = format!("SET probe:{{{}}} 1", names[*keys_of_minority.first().expect("the minority owns a key")]);
    assert!(eventually(TIMEOUT, || cluster.nodes[rest[0]].connect().command(&write) == Reply::ok()));
    let refusal = cluster.nodes[minority].connect().command(&write);
    assert!(matches!(&refusal, Reply::Error(text) if text.starts_with(b"CLUSTERDOWN")), "{refusal}");
    wait_until(healed_at);
    let healing_at = registers.now();
    cluster.network.heal();
    cluster.await_settled();
    registers.await_writes(ENOUGH, TIMEOUT);
    let (history, _) = registers.end(cluster.nodes[0].address(), TIMEOUT);
    println!("partition with --min-acks 1: {history}");

    let during = |event: &&Event| event.began > cut_at && event.ended < healing_at && event.outcome == Outcome::Written;
    let last_of_minority =
        history.events.iter().filter(during).filter(|event| is_of_minority(event)).max_by_key(|e| e.ended);
    println!(
        "last acknowledgement by the minority: {:.2?} after the cut",
        last_of_minority.map(|last| last.ended - cut_at)
    );
    let mut taken_over: BTreeMap<u32, Duration> = BTreeMap::new();
    for event in history.events.iter().filter(during).filter(|event| !is_of_minority(event)) {
        let first = taken_over.entry(event.key).or_insert(event.ended);
        *first = event.ended.min(*first);
    }
    for event in history.events.iter().filter(during).filter(|event| is_of_minority(event)) {
        let first = taken_over.get(&event.key).copied().unwrap_or(Duration::MAX);
        assert!(
            event.began <= first,
            "two owners of key {}: the majority acknowledged a write at {first:.2?}, and the minority later:\n{event}",
            event.key
        );
    }
    let by_majority = keys_of_minority.iter().filter(|key| taken_over.contains_key(&(**key as u32))).count();
    println!("{by_majority} of {} keys of the minority were written by the majority", keys_of_minority.len());
    assert!(by_majority > 0, "the majority did not take over the minority's keys");
    cluster.await_equal_replicas(&names, TIMEOUT);
}

/// All packets to one node are dropped, while the packets that it sends arrive. The node must lose
/// its slots, although the others receive its heartbeats.
#[test]
#[ignore = "long: run it by make test-long"]
fn a_node_that_receives_nothing_loses_its_slots() {
    let cluster = partitioned_cluster("--copies 3 --min-acks 2");
    let deaf = usize::try_from(sizes::seed() % 3).expect("a small number");
    let registers = writers(&cluster, "deaf");
    let healed_at = Instant::now() + sizes::fault();
    cluster.network.cut_one_way(&cluster.others(deaf), &[deaf]);
    registers.await_writes(ENOUGH, TIMEOUT);
    wait_until(healed_at);
    cluster.network.heal();
    cluster.await_settled();
    registers.await_writes(ENOUGH, TIMEOUT);
    assert_consistent(&cluster, registers);
}

// ---- slow links ---------------------------------------------------------------------------------

/// On a slow network that loses packets, requests take longer but do not fail, slots keep their
/// owners, and the cluster survives the death of a node.
#[test]
#[ignore = "long: run it by make test-long"]
fn slow_and_lossy_links_fail_no_request() {
    let mut cluster =
        Cluster::start(ClusterOptions { has_link_proxies: true, ..ClusterOptions::with("--copies 3 --min-acks 2") });
    let owners = cluster.nodes[0].view();
    let registers = writers(&cluster, "slow");
    let [delay, jitter, pause] = [10, 10, 200].map(Duration::from_millis);
    cluster.set_links(LinkConditions {
        delay,
        jitter,
        lost_per_million: 5000,
        pause,
        is_cut: false,
        bytes_per_second: None,
    });
    registers.await_writes(ENOUGH, TIMEOUT);
    cluster.set_links(LinkConditions::default());
    registers.await_writes(ENOUGH, TIMEOUT);
    assert_eq!(cluster.nodes[0].view(), owners, "slots have moved");
    let history = assert_consistent(&cluster, registers);
    let failed = history.count(|outcome| matches!(outcome, Outcome::Refused(_) | Outcome::Unknown(_)));
    assert_eq!(failed, 0, "requests failed");

    let registers = writers(&cluster, "slow-and-killed");
    let slow = LinkConditions { delay, jitter, lost_per_million: 1000, pause, is_cut: false, bytes_per_second: None };
    cluster.set_links(slow);
    cluster.nodes[1].kill();
    registers.await_writes(ENOUGH, TIMEOUT);
    cluster.nodes[1].restart();
    cluster.await_settled();
    registers.await_writes(ENOUGH, TIMEOUT);
    cluster.set_links(LinkConditions::default());
    assert_consistent(&cluster, registers);
}

// ---- helpers ------------------------------------------------------------------------------------

/// Starts clients at all nodes and waits until they write.
fn writers(cluster: &Cluster, prefix: &str) -> Registers {
    let mut registers = Registers::new(options(prefix));
    registers.add(WRITERS, &cluster.addresses());
    registers.await_writes(ENOUGH, TIMEOUT);
    registers
}

fn partitioned_cluster(args: &str) -> Cluster {
    Cluster::start(ClusterOptions { network: NetworkKind::Namespaces, ..ClusterOptions::with(args) })
}
