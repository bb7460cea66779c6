//! Nodes are killed and paused while clients read and write. No write that two nodes have
//! acknowledged is lost, no client reads stale values, and errors end soon.
//!
//! The tests assert counts, and only print durations, because those depend on the machine.

use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::checker::consistency::{assert_consistent, options};
use forebay_redis_tests::checker::counters::{Counter, Counters};
use forebay_redis_tests::checker::registers::{RegisterOptions, Registers};
use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT, wait_until};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::cluster::origin::{GROUPS, OriginDatabase, Table};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::load::{Load, LoadOptions, value_of};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;

/// The number of clients whose reads and writes are recorded ([`Registers`]).
const WRITERS: usize = 12;

/// The number of writes to wait for before, during and after a fault.
const ENOUGH: u64 = 400;

// ---- death --------------------------------------------------------------------------------------

/// Uses the default settings and measures the effect on clients.
#[test]
#[ignore = "long: run it by make test-long"]
fn after_a_kill_errors_end_soon() {
    let options =
        LoadOptions { clients: sizes::clients(), keys: sizes::keys(), seed: sizes::seed(), ..LoadOptions::default() };
    let origin = OriginDatabase::start(&options);
    let mut cluster = Cluster::start(ClusterOptions::default().in_front_of(&origin.database.url(), GROUPS));
    origin.warm(&mut cluster.nodes[0].connect());
    for round in 0..sizes::rounds() {
        for victim in 0..cluster.nodes.len() {
            let load = Load::start(&options, &cluster.addresses());
            let mut watch = origin.watch(Table::Lasting, &load);
            load.await_right(sizes::answers(), TIMEOUT);
            let before = watch.interval();
            let role = cluster.nodes[victim].info("cluster", "raft_role").unwrap_or_default();
            let fault = load.now();
            cluster.nodes[victim].kill();
            load.await_calm(sizes::answers(), TIMEOUT);
            let during = watch.interval();
            cluster.nodes[victim].restart();
            cluster.await_settled();
            load.await_right(sizes::answers(), TIMEOUT);
            let after = watch.interval();
            let report = load.end();
            println!(
                "round {round}: {} ({role}) is killed {fault:.1?} after the start: {report}",
                cluster.nodes[victim]
            );
            let (ended, slowest) = (report.errors_ended_after(fault), report.slowest(fault, fault + TIMEOUT));
            println!("    errors ended after {ended:.2?}, slowest reply {slowest:.2?}");
            println!("    before: {before}\n    during: {during}\n    after:  {after}");
            assert!(report.wrong().is_empty(), "{:?}", report.wrong());
            assert!(report.failed_share_of_a_minute() <= 0.001, "more than 0.1 % of a minute's requests failed");
            assert!(before.hit_ratio() - during.hit_ratio() < 0.01, "the hit ratio dipped by 1 point or more");
        }
    }
}

/// Two of three nodes die, and return two seconds later. Requests that arrive meanwhile wait until
/// the nodes are back, and then succeed.
#[test]
fn requests_wait_while_most_nodes_restart() {
    const KEYS: usize = 60;
    let mut cluster = Cluster::start(ClusterOptions::default());
    let address = cluster.nodes[0].address();
    let run = |command: &str| {
        let reply = Connection::open(address).expect("the node accepts").command(command);
        (Instant::now(), reply)
    };
    let write = |key: usize| run(&format!("SET waiting:{key} {key}"));
    (0..KEYS).for_each(|key| assert_eq!(write(key).1, Reply::ok()));
    cluster.nodes[1..].iter_mut().for_each(NodeProcess::kill);
    let killed = Instant::now();
    thread::scope(|scope| {
        let waiting: Vec<_> = (0..KEYS).map(|key| scope.spawn(move || write(key))).collect();
        let flush = scope.spawn(|| run("FLUSHALL"));
        wait_until(killed + Duration::from_secs(2));
        cluster.nodes[1..].iter_mut().for_each(NodeProcess::start);
        let mut last = killed;
        for request in waiting {
            let (at, reply) = request.join().expect("a reply");
            assert_eq!(reply, Reply::ok());
            last = last.max(at);
        }
        // FLUSHALL has run on one node. So it either waits for the others, or its result is unsure.
        let (_, flushed) = flush.join().expect("a reply");
        let is_unsure = matches!(&flushed, Reply::Error(error) if error.starts_with(b"UNSURE"));
        assert!(flushed == Reply::ok() || is_unsure, "{flushed}");
        let all_work = || (0..KEYS).all(|key| write(key).1 == Reply::ok());
        assert!(eventually(TIMEOUT, all_work), "new requests are not answered");
        println!("the last waiting request ended {:.2?} after the nodes died", last - killed);
        println!("new requests were answered again {:.2?} after they died", killed.elapsed());
    });
}

/// The owner hangs with the requests unanswered, until the others declare it down.
#[test]
fn unknown_result_is_an_error_or_a_reset_by_choice() {
    let mut cluster = Cluster::prepare(ClusterOptions::default());
    cluster.nodes.iter_mut().for_each(|node| node.add_args(&["--on-unsure", "disconnect"]));
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.nodes.iter().for_each(NodeProcess::await_ready);
    cluster.await_settled();
    let owner = cluster.owner_of("n");
    cluster.add_frontend(&[0, 1, 2]);
    let mut clients = [&cluster.nodes[cluster.others(owner)[0]], &cluster.frontends[0]].map(NodeProcess::connect);
    for client in &mut clients {
        assert_eq!(client.command("SET n 1"), Reply::ok());
        assert!(client.command("LLEN n").is_error("WRONGTYPE"));
    }
    cluster.nodes[owner].pause();
    clients.iter_mut().for_each(|client| client.begin("INCR n"));
    let [resetting, replying] = &mut clients;
    assert!(replying.next_reply().is_error("UNSURE"));
    assert!(resetting.is_closed() && !resetting.ended_between_replies());
}

#[test]
fn a_killed_node_loses_no_write_that_two_nodes_acknowledged() {
    let mut cluster = Cluster::start(ClusterOptions::with("--copies 3 --min-acks 2"));
    for round in 0..sizes::rounds() {
        let mut registers = Registers::new(options(&format!("kill{round}")));
        registers.add(WRITERS, &cluster.addresses());
        registers.await_writes(ENOUGH, TIMEOUT);
        for victim in 0..cluster.nodes.len() {
            cluster.nodes[victim].kill();
            registers.await_writes(ENOUGH, TIMEOUT);
            cluster.nodes[victim].restart();
            cluster.await_settled();
            registers.await_writes(ENOUGH, TIMEOUT);
        }
        assert_consistent(&cluster, registers);
    }
}

/// With `--min-acks 1`, a node may die before it has sent its latest writes to a replica. So the
/// test accepts lost increments, and prints their number. But no counter may be too high.
#[test]
fn increments_are_not_repeated_when_nodes_die() {
    count_under_kills(1);
}

#[test]
fn acknowledged_increments_count_once_when_nodes_die() {
    count_under_kills(2);
}

fn count_under_kills(min_acks: u32) {
    let mut cluster = Cluster::start(ClusterOptions::with(&format!("--copies 3 --min-acks {min_acks}")));
    let counters = Counters::start(sizes::clients(), &cluster.addresses(), TIMEOUT);
    for kill in 0..sizes::kills() {
        counters.await_increments(sizes::answers() / 4, TIMEOUT);
        let victim = kill % cluster.nodes.len();
        counters.kill(&mut cluster.nodes[victim]);
        counters.await_increments(sizes::answers() / 4, TIMEOUT);
        cluster.nodes[victim].restart();
        cluster.await_settled();
    }
    let counters = counters.end();
    let mut client = cluster.nodes[0].connect();
    let (mut lost, mut wrong) = (0, Vec::new());
    for counter in &counters {
        let value: u64 = client.command(&format!("GET {}", counter.name)).words().parse().expect("a number");
        lost += counter.acknowledged.saturating_sub(value);
        if !counter.allows(value) && (min_acks > 1 || value > counter.acknowledged) {
            wrong.push(format!("{counter}, but the value is {value}"));
        }
    }
    let sum = |of: fn(&Counter) -> u64| counters.iter().map(of).sum::<u64>();
    let (acknowledged, unsure) = (sum(|counter| counter.acknowledged), sum(|counter| counter.unsure));
    println!("--min-acks {min_acks}: {acknowledged} increments acknowledged, {unsure} unsure, {lost} lost");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let closed: Vec<_> = counters.iter().flat_map(|counter| &counter.closed_by_living_nodes).collect();
    assert!(closed.is_empty(), "living nodes have closed connections: {closed:?}");
}

/// The Raft leader is killed. All clients are connected to the other nodes and use keys that these
/// nodes own, so none of their requests fails.
#[test]
fn the_death_of_the_raft_leader_fails_no_request_to_other_owners() {
    let mut cluster = Cluster::start(ClusterOptions::default());
    let leader = leader(&cluster);
    let others: Vec<usize> = (0..cluster.nodes.len()).filter(|node| *node != leader).collect();
    let loads: Vec<Load> = others
        .iter()
        .map(|owner| {
            let tag = tag_owned_by(&cluster, *owner);
            let options = LoadOptions {
                clients: 4,
                reads: format!("{{{tag}}}read"),
                writes: format!("{{{tag}}}written"),
                keys: 50,
                seed: sizes::seed(),
                ..LoadOptions::default()
            };
            write_all(&cluster.nodes[*owner], &options);
            let addresses: Vec<_> = others.iter().map(|node| cluster.nodes[*node].address()).collect();
            Load::start(&options, &addresses)
        })
        .collect();
    loads.iter().for_each(|load| load.await_right(sizes::answers() / 2, TIMEOUT));
    let fault = loads[0].now();
    cluster.nodes[leader].kill();
    loads.iter().for_each(|load| load.await_right(sizes::answers(), TIMEOUT));
    for (owner, load) in others.iter().zip(loads) {
        let report = load.end();
        let slowest = report.slowest(fault, fault + TIMEOUT);
        println!("keys of {}: slowest reply after the leader's death {slowest:.2?}; {report}", cluster.nodes[*owner]);
        assert_eq!(report.failed(), 0, "requests failed that did not need the dead node");
    }
}

// ---- pauses -------------------------------------------------------------------------------------

/// A node is paused until the others declare it down. When it continues, it must not serve keys
/// that other nodes own now.
#[test]
fn after_a_pause_a_node_loses_no_write_and_serves_no_stale_value() {
    let cluster = Cluster::start(ClusterOptions::with("--copies 3 --min-acks 2"));
    for round in 0..sizes::rounds() {
        let sleeper = &cluster.nodes[round % cluster.nodes.len()];
        let mut registers =
            Registers::new(RegisterOptions { timeout: sizes::fault() * 3, ..options(&format!("sleep{round}")) });
        let others: Vec<_> =
            cluster.nodes.iter().filter(|node| node.number() != sleeper.number()).map(NodeProcess::address).collect();
        registers.add(WRITERS, &others);
        registers.add(2, &[sleeper.address()]);
        registers.await_writes(ENOUGH, TIMEOUT);
        let awake = Instant::now() + sizes::fault();
        sleeper.pause();
        registers.await_writes(ENOUGH, TIMEOUT);
        // These clients connect to the paused node after others have written. A reply from its old
        // data would be stale.
        registers.add(4, &[sleeper.address()]);
        registers.add(4, &[sleeper.direct()]);
        wait_until(awake);
        sleeper.resume();
        registers.await_writes(ENOUGH, TIMEOUT);
        cluster.await_settled();
        registers.await_writes(ENOUGH, TIMEOUT);
        assert_consistent(&cluster, registers);
    }
}

// ---- helpers ------------------------------------------------------------------------------------

fn leader(cluster: &Cluster) -> usize {
    let mut leader = None;
    let is_known = eventually(TIMEOUT, || {
        let is_leader = |node: &NodeProcess| node.info("cluster", "raft_role").is_some_and(|role| role == "leader");
        leader = cluster.nodes.iter().position(is_leader);
        leader.is_some()
    });
    assert!(is_known, "no node reports the Raft role leader");
    leader.expect("it is known")
}

/// A hash tag whose slot belongs to the node.
fn tag_owned_by(cluster: &Cluster, owner: usize) -> String {
    let names: Vec<String> = (0..1000).map(|n| n.to_string()).collect();
    let owned = cluster.owned_of(owner, &names);
    names[*owned.first().expect("it owns some of a thousand")].clone()
}

fn write_all(node: &NodeProcess, options: &LoadOptions) {
    let mut connection = node.connect();
    for number in 0..options.keys {
        let key = format!("{}:{number}", options.reads);
        let raw = connection.call(&["SET", &key, &value_of(&key)]).expect("a reply");
        assert_eq!(raw, b"+OK\r\n", "{key}");
    }
}
