//! Nodes join, leave and restart while clients read and write. No request fails, and few keys are
//! loaded again. Further tests kill nodes, and check what the cluster keeps.
//!
//! The tests assert counts, and only print durations, because those depend on the machine.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::checker::linearizability;
use forebay_redis_tests::checker::registers::{RegisterOptions, Registers};
use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::cluster::origin::{GROUPS, Interval, OriginDatabase, Table};
use forebay_redis_tests::cluster::redirected_client::RedirectedClient;
use forebay_redis_tests::cluster::view::View;
use forebay_redis_tests::load::{Load, LoadOptions, Report};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;
use forebay_redis_tests::stop_on_drop::StopOnDrop;

/// Time limit until the cluster has replaced a node that will never return.
const REMOVED_WITHIN: Duration = Duration::from_secs(180);

/// The ttl of prices in [`GROUPS`], with its jitter.
const LONGEST_TTL: Duration = Duration::from_secs(6);

#[test]
#[ignore = "long: run it by make test-long"]
fn a_join_and_a_drain_fail_no_request() {
    let options = load_options();
    let origin = OriginDatabase::start(&options);
    let mut cluster = Cluster::start(ClusterOptions::default().in_front_of(&origin.database.url(), GROUPS));
    origin.warm(&mut cluster.nodes[0].connect());
    fill(&cluster.nodes[0]);
    let products = Load::start(&options, &cluster.addresses());
    let prices = Load::start(&price_options(), &cluster.addresses());
    let mut watches = [origin.watch(Table::Lasting, &products), origin.watch(Table::Expiring, &prices)];
    let mut look = |when: &str| {
        products.await_right(sizes::answers(), TIMEOUT);
        prices.await_right(sizes::answers(), TIMEOUT);
        let intervals = watches.each_mut().map(|watch| watch.interval());
        println!("{when}:\n    products {}\n    prices   {}", intervals[0], intervals[1]);
        intervals
    };
    // The rate of queries is steady only after the first prices have expired.
    thread::sleep(LONGEST_TTL);
    look("warm-up");
    thread::sleep(LONGEST_TTL);
    let before = look("before the join");

    let (began, owned) = (Instant::now(), owners(&cluster.nodes[0]));
    let joined = cluster.add();
    cluster.await_settled();
    println!("a fourth node joined: settled after {:.1?}", began.elapsed());
    moved_to(&cluster.nodes[joined], &owned, &owners(&cluster.nodes[0]));
    compare(&before, &look("while it joined"));

    let began = Instant::now();
    let id = id_of(&cluster.nodes[1]);
    cluster.command(0, &["drain", &id]).unwrap_or_else(|words| panic!("drain: {words}"));
    cluster.await_settled_with(3);
    println!("{} is drained: settled after {:.1?}", cluster.nodes[1], began.elapsed());
    let drained = cluster.nodes[1].host().to_string();
    assert!(!owners(&cluster.nodes[0]).contains(&drained), "the drained node still owns slots");
    compare(&before, &look("while it was drained"));

    cluster.nodes[1].terminate();
    assert!(cluster.nodes[1].await_end().success(), "the node does not shut down cleanly");
    look("after its end");
    finish("a fourth node joined, the second was drained and stopped; products", products);
    finish("prices", prices);
}

/// Asserts that a join has moved slots to the new node, and only few slots between the other nodes.
fn moved_to(node: &NodeProcess, before: &[String], after: &[String]) {
    let host = node.host().to_string();
    let moved = before.iter().zip(after).filter(|(old, new)| old != new).count();
    let to_it = after.iter().filter(|owner| **owner == host).count();
    println!("    {moved} slots of {} moved, {to_it} of them to {node}", after.len());
    assert!(to_it > 0, "the new node owns nothing");
    assert!(moved - to_it <= after.len() / 50, "{} slots moved between the other nodes", moved - to_it);
}

fn compare(before: &[Interval; 2], during: &[Interval; 2]) {
    assert!(before[0].hit_ratio() - during[0].hit_ratio() < 0.01, "the hit ratio dipped by 1 point or more");
    let growth = during[1].queries_per_second() / before[1].queries_per_second();
    assert!(growth <= 1.2, "{growth:.2} times as many queries as before");
}

#[test]
fn a_cluster_recovers_after_all_nodes_were_killed() {
    let mut cluster = Cluster::start(ClusterOptions::default());
    let before = owners(&cluster.nodes[0]);
    let ids: Vec<String> = cluster.nodes.iter().map(id_of).collect();
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    assert_eq!(cluster.nodes.iter().map(id_of).collect::<Vec<_>>(), ids, "nodes have changed their ids");
    let changed = before.iter().zip(&owners(&cluster.nodes[0])).filter(|(old, new)| old != new).count();
    assert_eq!(changed, 0, "slots have changed their owner");
    assert_eq!(cluster.nodes[0].connect().command("SET k v"), Reply::Simple(b"OK".to_vec()));
    assert_eq!(cluster.nodes[1].connect().command("GET k"), Reply::Bulk(b"v".to_vec()));
}

#[test]
fn applied_groups_survive_the_death_of_all_nodes() {
    let options = load_options();
    let origin = OriginDatabase::start(&options);
    let mut cluster = Cluster::start(ClusterOptions::default().in_front_of(&origin.database.url(), ""));
    let file = cluster.nodes[0].data().with_file_name("groups.toml");
    fs::write(&file, forebay_redis_tests::groups::followed_only_on_request(GROUPS)).expect("the file is written");
    let path = file.display().to_string();
    cluster.forebay(0, &["groups", "apply", &path]).unwrap_or_else(|words| panic!("apply: {words}"));
    let reads =
        |node: &NodeProcess| node.connect().command("GET product:7") == Reply::Bulk(b"value of product:7".to_vec());
    let all_read = |cluster: &Cluster| eventually(TIMEOUT, || cluster.nodes.iter().all(reads));
    assert!(all_read(&cluster), "a node does not use the group");
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    assert!(all_read(&cluster), "a node has lost the group");
    let listed = cluster.forebay(1, &["groups", "list"]).unwrap_or_else(|words| panic!("list: {words}"));
    assert!(listed.contains("product"), "{listed}");
}

#[test]
fn a_node_that_lost_its_disk_rejoins_with_a_new_id() {
    let mut cluster = Cluster::start(ClusterOptions::default());
    let mut connection = cluster.nodes[0].connect();
    for n in 0..200 {
        assert_eq!(connection.command(&format!("SET k:{n} {n}")), Reply::Simple(b"OK".to_vec()));
    }
    assert_eq!(connection.command("WAIT 2 20000"), Reply::Integer(2), "the writes are not replicated");
    let id = id_of(&cluster.nodes[2]);
    cluster.nodes[2].kill();
    cluster.nodes[2].wipe();
    cluster.nodes[2].restart();
    cluster.await_settled_within(3, REMOVED_WITHIN);
    assert_ne!(id_of(&cluster.nodes[2]), id, "the node kept its id without its disk");
    for node in &cluster.nodes {
        let mut connection = node.connect();
        for n in 0..200 {
            assert_eq!(
                connection.command(&format!("GET k:{n}")),
                Reply::Bulk(n.to_string().into_bytes()),
                "k:{n} at {node}"
            );
        }
    }
    let names: Vec<String> = (0..200).map(|n| format!("k:{n}")).collect();
    cluster.await_equal_replicas(&names, TIMEOUT);
}

/// `forebay cluster status` lists each node. `remove` removes a node as soon as the cluster has
/// declared it dead.
#[test]
fn cluster_remove_removes_a_dead_node() {
    let mut cluster = Cluster::start(ClusterOptions { nodes: 4, ..ClusterOptions::default() });
    let ids: Vec<String> = cluster.nodes.iter().map(id_of).collect();
    let status = cluster.command(1, &["status"]).unwrap_or_else(|words| panic!("status: {words}"));
    assert!(ids.iter().all(|id| status.contains(id)), "{ids:?} in:\n{status}");
    cluster.nodes[3].kill();
    let refusal = cluster.command(0, &["remove", &ids[0]]).expect_err("a running node is not removed");
    assert!(refusal.contains("still holds slots"), "{refusal}");
    let warns = |status: String| status.contains("is down, so slots may lack a copy");
    assert!(eventually(TIMEOUT, || cluster.command(0, &["status"]).is_ok_and(warns)), "the status has no warning");
    let is_removed = eventually(TIMEOUT, || match cluster.command(0, &["remove", &ids[3]]) {
        Ok(_) => true,
        Err(words) => {
            assert!(words.contains("still holds slots"), "remove: {words}");
            false
        }
    });
    assert!(is_removed, "the node is not removed");
    cluster.await_settled_with(3);
    let status = cluster.command(1, &["status"]).unwrap_or_else(|words| panic!("status: {words}"));
    assert!(!status.contains(&ids[3]), "the removed node is still listed:\n{status}");
    assert!(cluster.command(0, &["drain", "nobody"]).is_err(), "draining an unknown node succeeds");
}

// ---- helpers ------------------------------------------------------------------------------------

/// Clients that repeat a request after the node has closed the connection, as common libraries do.
/// A tenth of their requests increment counters, which show whether a request was executed twice.
fn load_options() -> LoadOptions {
    LoadOptions {
        clients: sizes::clients(),
        keys: sizes::keys(),
        count_share: 0.1,
        retries_closed: true,
        seed: sizes::seed(),
        ..LoadOptions::default()
    }
}

/// Reads a small number of keys, so that each is read many times within its ttl.
fn price_options() -> LoadOptions {
    let options = load_options();
    LoadOptions {
        reads: "price".to_owned(),
        keys: options.keys.min(2000),
        write_share: 0.0,
        count_share: 0.0,
        ..options
    }
}

/// Writes many small keys, a thousand in each pipeline.
fn fill(node: &NodeProcess) {
    let mut connection = node.connect();
    let numbers: Vec<usize> = (0..sizes::filling()).collect();
    for some in numbers.chunks(1000) {
        let request: String = some.iter().map(|n| format!("SET filling:{n} {n}\r\n")).collect();
        connection.send(request.as_bytes()).expect("the node reads");
        for n in some {
            assert_eq!(connection.read_raw().expect("a reply"), b"+OK\r\n", "filling:{n}");
        }
    }
}

/// Stops the load and asserts that no request has failed.
fn finish(what: &str, load: Load) {
    let report: Report = load.end();
    println!("{what}: {report}");
    assert!(report.wrong().is_empty(), "{:?}", report.wrong());
    assert_eq!(report.failed(), 0, "requests failed: {:?}", report.kinds());
}

/// The owner of each slot.
fn owners(node: &NodeProcess) -> Vec<String> {
    let view: View = node.view().expect("a view");
    let owned = |range: &forebay_redis_tests::cluster::view::Range| {
        let owner = range.hosts.first().cloned().unwrap_or_default();
        (range.first..=range.last).map(move |slot| (slot, owner.clone()))
    };
    let by_slot: BTreeMap<usize, String> = view.ranges.iter().flat_map(owned).collect();
    by_slot.into_values().collect()
}

fn id_of(node: &NodeProcess) -> String {
    let reply = node.connect().command("CLUSTER MYID");
    String::from_utf8_lossy(reply.text().unwrap_or_else(|| panic!("CLUSTER MYID: {reply}"))).into_owned()
}

mod alone {
    use super::*;

    /// While a slot moves, it never has two owners at the same time, and all clients soon reach the new
    /// owner.
    #[test]
    fn writes_are_linearizable_while_slots_move() {
        let mut cluster = Cluster::start(ClusterOptions::with("--copies 2 --min-acks 2"));
        let mut registers = Registers::new(RegisterOptions { seed: sizes::seed(), ..RegisterOptions::default() });
        registers.add(12, &cluster.addresses());
        registers.await_writes(400, TIMEOUT);
        let joined = cluster.add();
        registers.add(4, &[cluster.nodes[joined].address()]);
        cluster.await_settled();
        registers.await_writes(400, TIMEOUT);
        let id = id_of(&cluster.nodes[0]);
        cluster.command(1, &["drain", &id]).unwrap_or_else(|words| panic!("drain: {words}"));
        cluster.await_settled_with(3);
        registers.await_writes(400, TIMEOUT);
        let names = registers.names();
        let (history, _) = registers.end(cluster.nodes[joined].address(), TIMEOUT);
        println!("{history}");
        let violations = linearizability::violations(&history);
        assert!(violations.is_empty(), "{} keys are not linearizable, first: {}", violations.len(), violations[0]);
        cluster.await_equal_replicas(&names, TIMEOUT);
    }

    #[test]
    fn a_rolling_restart_fails_no_request() {
        let options = load_options();
        let origin = OriginDatabase::start(&options);
        let mut cluster = Cluster::start(ClusterOptions::default().in_front_of(&origin.database.url(), GROUPS));
        origin.warm(&mut cluster.nodes[0].connect());
        let before = owners(&cluster.nodes[0]);
        let load = Load::start(&options, &cluster.addresses());
        let mut watch = origin.watch(Table::Lasting, &load);
        load.await_right(sizes::answers(), TIMEOUT);
        println!("before: {}", watch.interval());
        for node in 0..cluster.nodes.len() {
            let began = Instant::now();
            cluster.nodes[node].terminate();
            assert!(cluster.nodes[node].await_end().success(), "{} does not shut down cleanly", cluster.nodes[node]);
            let ended = began.elapsed();
            load.await_right(sizes::answers() / 2, TIMEOUT);
            cluster.nodes[node].restart();
            cluster.await_settled();
            load.await_right(sizes::answers() / 2, TIMEOUT);
            println!("{}: stopped after {ended:.1?}; {}", cluster.nodes[node], watch.interval());
        }
        let changed = before.iter().zip(&owners(&cluster.nodes[0])).filter(|(old, new)| old != new).count();
        assert_eq!(changed, 0, "slots have changed their owner");
        finish("rolling restart", load);
    }

    /// While a slot moves, its old and its new owner may redirect a client to each other. Libraries
    /// give up after a few redirects. Each client has its own counters, so the test also notices a lost
    /// or repeated increment.
    #[test]
    fn cluster_clients_need_few_redirects_while_nodes_end_and_return() {
        const COUNTERS: usize = 100;
        let mut cluster = Cluster::start(ClusterOptions::default());
        let nodes: Vec<SocketAddr> = cluster.nodes.iter().map(NodeProcess::direct).collect();
        let (is_over, calls) = (AtomicBool::new(false), AtomicU64::new(0));
        let run = |client: usize| {
            let mut connection = RedirectedClient::new(nodes.clone(), TIMEOUT);
            let (mut counts, mut failures) = ([0; COUNTERS], Vec::new());
            for at in (0..COUNTERS).cycle().take_while(|_| !is_over.load(Relaxed)) {
                let key = format!("counter:{client}:{at}");
                counts[at] += 1;
                match connection.call(&key, &["INCR", &key]) {
                    Ok(Reply::Integer(count)) if count == counts[at] => drop(calls.fetch_add(1, Relaxed)),
                    Ok(other) => failures.push(format!("{key} is {other} instead of {}", counts[at])),
                    Err(words) => failures.push(words),
                }
                thread::sleep(Duration::from_millis(2));
            }
            failures
        };
        thread::scope(|scope| {
            let clients: Vec<_> = (0..sizes::clients()).map(|client| scope.spawn(move || run(client))).collect();
            let _over = StopOnDrop::new(&is_over);
            let await_calls = || {
                let enough = calls.load(Relaxed) + sizes::answers();
                assert!(eventually(TIMEOUT, || calls.load(Relaxed) >= enough), "the clients get no replies");
            };
            for round in 0..sizes::returns() {
                await_calls();
                let node = &mut cluster.nodes[round % nodes.len()];
                node.terminate();
                assert!(node.await_end().success(), "{node} does not shut down cleanly");
                await_calls();
                node.restart();
                cluster.await_settled();
            }
            is_over.store(true, Relaxed);
            let failures: Vec<String> =
                clients.into_iter().flat_map(|client| client.join().expect("no panic")).collect();
            println!("{} calls, {} failures", calls.load(Relaxed), failures.len());
            assert!(failures.is_empty(), "{}", failures.iter().take(10).cloned().collect::<Vec<_>>().join("\n"));
        });
    }

    #[test]
    fn a_second_signal_ends_a_node_that_cannot_hand_over_its_slots() {
        let mut cluster = Cluster::start(ClusterOptions { nodes: 2, ..ClusterOptions::default() });
        // The second node is paused, so that the first one is still trying to hand over its slots when
        // it gets the second signal.
        cluster.nodes[1].pause();
        cluster.nodes[0].terminate();
        cluster.nodes[0].await_words(&["received a signal"]);
        cluster.nodes[0].terminate();
        let exit = cluster.nodes[0].await_end();
        assert!(exit.success(), "{exit}:\n{}", cluster.nodes[0].output_tail());
    }
}
