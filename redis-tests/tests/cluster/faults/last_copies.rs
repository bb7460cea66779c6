//! A node that has the only copy of its slots hangs.

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

use crate::postgres::feeds::sync::SYNC;

const ITEMS: &str = "CREATE TABLE items (id int PRIMARY KEY, name text, note text);
    INSERT INTO items SELECT id, 'old', 'old' FROM generate_series(1, 30) AS id";

const GROUPS: &str = r#"
[[group]]
name = "item"
key = "item:{id}"
load = "SELECT name FROM items WHERE id = $1"
as = "string"
invalidated_by = "auto"
[[group]]
name = "first"
key = "first:{id}"
load = "SELECT min(name) FROM items WHERE id <> $1"
as = "string"
invalidated_by = "auto"
[[group]]
name = "note"
key = "note:{id}"
load = "SELECT note FROM items WHERE id = $1"
as = "string"
write = "behind"
save = "UPDATE items SET note = $2 WHERE id = $1"
"#;

fn write(node: &NodeProcess, keys: usize, value: &str) {
    node.connect().run_all((0..keys).map(|at| format!("SET key:{at} {value}")));
}

fn count(node: &NodeProcess, keys: usize, value: &str) -> usize {
    let replies = node.connect().run_all((0..keys).map(|at| format!("GET key:{at}")));
    replies.iter().filter(|reply| **reply == Reply::bulk(value)).count()
}

/// Pauses a node until the others have declared it down.
fn hang(cluster: &mut Cluster, node: usize) {
    cluster.nodes[node].pause();
    let address = format!("{}:", cluster.nodes[node].host());
    let is_down =
        |line: &str| line.contains(&address) && [" down ", " lost ", " drained "].iter().any(|it| line.contains(it));
    await_status(cluster, (node + 1) % 3, |status| status.lines().any(is_down));
}

fn await_status(cluster: &mut Cluster, node: usize, condition: impl Fn(&str) -> bool) {
    let is_met = eventually(TIMEOUT, || cluster.command(node, &["status"]).is_ok_and(|status| condition(&status)));
    assert!(is_met, "{:?}", cluster.command(node, &["status"]));
}

#[test]
fn a_node_that_hangs_while_it_fills_others_keeps_all_keys() {
    const KEYS: usize = 300_000;
    let mut cluster = Cluster::start(ClusterOptions { nodes: 1, ..ClusterOptions::with("--min-acks 2") });
    assert_eq!(cluster.nodes[0].connect().command(&format!("DEBUG POPULATE {KEYS}")), Reply::ok());
    let others = [cluster.prepare_node(), cluster.prepare_node()];
    // The two nodes first join, and then restart without their memory.
    for _round in 0..2 {
        others.iter().for_each(|node| cluster.nodes[*node].kill_if_running());
        others.iter().for_each(|node| cluster.nodes[*node].start());
        others.iter().for_each(|node| cluster.nodes[*node].await_ready());
        await_status(&mut cluster, 1, |status| status.matches(" voter ").count() == 2);
        hang(&mut cluster, 0);
        cluster.nodes[0].resume();
        cluster.await_settled();
        assert_eq!(cluster.nodes[1].connect().command("DBSIZE"), Reply::Integer(KEYS as i64));
    }
    cluster.nodes[1].await_words(&["which has their only copy"]);
}

#[test]
fn no_snapshot_replaces_the_memory_of_a_node_that_returns() {
    let mut cluster = Cluster::start(ClusterOptions::with("--copies 1 --save 1h"));
    write(&cluster.nodes[0], 3000, "saved");
    assert_eq!(cluster.nodes[0].connect().command("SAVE"), Reply::ok());
    write(&cluster.nodes[0], 3000, "newer");
    for node in [0, 1] {
        hang(&mut cluster, node);
        cluster.nodes[node].resume();
        cluster.await_settled();
    }
    assert_eq!(count(&cluster.nodes[2], 3000, "newer"), 3000);
    assert_eq!(cluster.nodes[2].counter("lost_slots"), 0);
    assert!(cluster.nodes[..2].iter().any(|node| node.output().contains("its process did not run")));
}

#[test]
fn waiting_slots_hold_up_neither_the_feed_nor_reads_of_rows() {
    let database = Database::start(ITEMS);
    let mut cluster = Cluster::start(ClusterOptions::with("--copies 1").in_front_of(&database.url(), GROUPS));
    cluster.await_feed("wal");
    let frontend = cluster.add_frontend(&[1]);
    let keys = Vec::from_iter((1..=30).flat_map(|id| [format!("item:{id}"), format!("first:{id}")]));
    let assert_rows = |node: &NodeProcess, name: &str| {
        let (mut client, expected) = (node.connect(), vec![Reply::bulk(name); keys.len()]);
        assert_eq!(client.run_all(keys.iter().map(|key| format!("GET {key}"))), expected);
        assert_eq!(client.command(&format!("MGET {}", keys.join(" "))).items(), Some(&expected[..]));
    };
    let (mut client, notes) = (cluster.nodes[1].connect(), Vec::from_iter((1..=30).map(|id| format!("note:{id}"))));
    let note = &notes[cluster.owned_of(0, &notes)[0]];
    assert_rows(&cluster.nodes[1], "old");
    assert_eq!(client.command(&format!("SET {note} pending")), Reply::ok());

    hang(&mut cluster, 0);
    database.sql("UPDATE items SET name = 'new'");
    client.await_reply(SYNC, &Reply::ok());
    assert_rows(&cluster.nodes[1], "new");
    assert_rows(&cluster.frontends[frontend], "new");
    assert!(client.command(&format!("GET {note}")).is_error("CLUSTERDOWN"));

    cluster.nodes[0].resume();
    cluster.await_settled();
    assert_rows(&cluster.nodes[0], "new");
    assert_eq!(client.command(&format!("GET {note}")), Reply::bulk("pending"));
    database.await_sql("SELECT count(*) FROM items WHERE note = 'pending'", "1");
}

#[test]
fn a_restart_or_the_time_limit_ends_the_wait_and_the_loss_is_reported() {
    for (wait, restarts) in [("1h", true), ("0s", false)] {
        let args = format!("--copies 1 --placement together --last-copy-wait {wait}");
        let mut cluster = Cluster::prepare(ClusterOptions::with(&args));
        cluster.nodes.iter_mut().for_each(NodeProcess::start);
        cluster.nodes.iter().for_each(NodeProcess::await_settled);
        await_status(&mut cluster, 0, |status| status.matches(" voter ").count() == 2);
        write(&cluster.nodes[0], 10, "lost");
        let owner = cluster.owner_of("key:0");
        cluster.nodes[owner].kill();
        if restarts {
            let other = &cluster.nodes[(owner + 1) % 3];
            assert!(eventually(TIMEOUT, || other.unreadiness().is_some_and(|why| why.contains("all slots wait"))));
            cluster.nodes[owner].restart();
        }
        let other = &cluster.nodes[(owner + 1) % 3];
        other.await_words(&["16384 slots have lost their last up-to-date copy"]);
        assert_eq!(count(other, 10, "lost"), 0);
        assert!(other.page("/metrics").contains("forebay_lost_slots 16384"));
        assert!(other.page("/api/console/overview").contains("16384 slots have lost"));
    }
}
