//! Tasks of a cluster's nodes panic.

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::near_cache::NearCache;
use forebay_redis_tests::panics::ALWAYS;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::products;
use forebay_redis_tests::reply::Reply;

use crate::postgres::feeds::sync::SYNC;
use crate::postgres::panics::VALUES;

/// The tasks after whose failure a node exits.
const ESSENTIAL: [&str; 4] = ["cluster-state", "handovers", "membership", "replicas"];

/// The names that do not fail at once: fail points, and a task that has done its work.
const IDLE: [&str; 6] = ["feed-event", "journal", "save", "write-batch", "write-result", "feed-leftovers"];

#[test]
fn an_event_that_panics_at_every_feed_leader_stops_no_node() {
    let (database, mut cluster) = start();
    for round in 0..2 {
        for node in cluster.running() {
            node.connect().inject_panics("feed-event", ALWAYS);
        }
        database.sql(&format!("UPDATE products SET name = 'round {round}'"));
        await_fresh(&database, &cluster);
        assert!(cluster.running().any(|node| node.connect().failures_of("feed") >= 2), "the event was not repeated");
        let leader = feed_leader(&cluster);
        assert!(cluster.nodes.iter_mut().all(|node| !node.has_ended()));
        cluster.nodes[leader].terminate();
        assert!(cluster.nodes[leader].await_end().success());
        cluster.nodes[leader].restart();
        cluster.await_settled();
        await_fresh(&database, &cluster);
    }
}

#[test]
fn every_task_that_is_not_essential_starts_again() {
    let (database, mut cluster) = start();
    cluster.assert_serves();
    let leader = feed_leader(&cluster);
    let mut client = cluster.nodes[leader].connect();
    let listed = client.command("DEBUG FAIL ? 1").words();
    let tasks = listed.split_once("the tasks are ").expect("a list").1.split(", ");
    let tasks: Vec<_> = tasks.filter(|task| !ESSENTIAL.contains(task) && !IDLE.contains(task)).collect();
    assert!(tasks.len() > 30, "{tasks:?}");
    for task in tasks {
        client.inject_panics(task, 1);
        assert!(eventually(TIMEOUT, || client.failures_of(task) == 1), "{task} does not fail");
    }

    database.sql("UPDATE products SET name = 'new'");
    await_fresh(&database, &cluster);
    cluster.await_settled();
    cluster.assert_serves();
    cluster.await_equal_replicas(&(0..50).map(|n| format!("k:{n}")).collect::<Vec<_>>(), TIMEOUT);
    // A restart needs most of the tasks.
    let other = cluster.others(leader)[0];
    cluster.nodes[other].kill();
    cluster.nodes[other].restart();
    cluster.await_settled();
    assert_eq!(client.command("GET k:7"), Reply::bulk("7"));
}

#[test]
fn clients_learn_that_a_failed_task_may_have_lost_their_messages() {
    let cluster = without_backtraces(ClusterOptions { nodes: 2, ..ClusterOptions::with("--copies 1") });
    let owner = cluster.owner_of("k");
    let (mut writer, other) = (cluster.nodes[owner].connect(), &cluster.nodes[1 - owner]);

    let mut cache = NearCache::open(other.address(), "");
    for (times, value) in [(ALWAYS, "one"), (0, "two")] {
        cache.get("k");
        other.connect().inject_panics("tracking", times);
        assert_eq!(writer.command(&format!("SET k {value}")), Reply::ok());
        let is_new = || {
            cache.apply_invalidations();
            cache.get("k") == Reply::bulk(value)
        };
        assert!(eventually(TIMEOUT, is_new), "the client keeps an old value");
    }

    let mut subscriber = other.connect().subscribed("SUBSCRIBE news");
    other.connect().inject_panics("pubsub", 1);
    assert!(subscriber.is_closed());
    let mut subscriber = other.connect().subscribed("SUBSCRIBE news");
    writer.command("PUBLISH news again");
    assert_eq!(subscriber.next_message(), "news again");
}

/// Three nodes whose entries do not expire during a test.
fn start() -> (Database, Cluster) {
    let database = Database::start(&products::table(20));
    let options =
        ClusterOptions::with("--feed-down-ttl 1h").in_front_of(&database.url(), &products::invalidated_group(""));
    let cluster = without_backtraces(options);
    await_fresh(&database, &cluster);
    (database, cluster)
}

/// The first backtrace can stall a node for longer than its lease.
fn without_backtraces(options: ClusterOptions) -> Cluster {
    let mut cluster = Cluster::prepare(options);
    for node in &mut cluster.nodes {
        node.set_env("RUST_BACKTRACE", "0");
        node.start();
    }
    cluster.await_settled();
    cluster
}

/// Waits until the feed works, and all nodes have the database's values.
fn await_fresh(database: &Database, cluster: &Cluster) {
    for node in cluster.running() {
        let mut client = node.connect();
        client.await_reply(SYNC, &Reply::ok());
        client.await_figure("unfollowed_groups", 0);
        database.await_same_values(&mut client, VALUES);
    }
}

fn feed_leader(cluster: &Cluster) -> usize {
    cluster.await_feed("wal");
    cluster.running().find(|node| node.info("forebay", "feed_wal").is_some()).expect("a feed leader").number()
}
