//! If a group has the setting `write`, clients' writes of its keys also go to the database. In a
//! cluster, these writes are linearizable while nodes die, and every acknowledged write reaches the
//! database.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::checker::consistency::options;
use forebay_redis_tests::checker::durability;
use forebay_redis_tests::checker::history::History;
use forebay_redis_tests::checker::linearizability;
use forebay_redis_tests::checker::registers::{RegisterOptions, Registers};
use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;
use forebay_redis_tests::small_disk::SmallDisk;
use forebay_redis_tests::stop_on_drop::StopOnDrop;

/// The number of clients whose reads and writes are recorded ([`Registers`]).
const WRITERS: usize = 6;

/// The number of writes to wait for before, during and after a fault.
const ENOUGH: u64 = 150;

const SCHEMA: &str = "
CREATE TABLE registers (id int PRIMARY KEY, value bigint NOT NULL);
CREATE TABLE counters (id int PRIMARY KEY, hits bigint NOT NULL, note text NOT NULL DEFAULT '');
INSERT INTO counters SELECT n, 0 FROM generate_series(1, 50) n;
CREATE TABLE scores (board int, player text, points int, PRIMARY KEY (board, player));
INSERT INTO scores SELECT 1, 'other ' || n, n FROM generate_series(1, 1000) n;
";

fn groups(strategy: &str) -> String {
    format!(
        r#"
[[group]]
name = "register"
key = "register:{{id}}"
load = "SELECT value FROM registers WHERE id = $1"
as = "string"
write = "{strategy}"
save = "INSERT INTO registers VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET value = excluded.value"
remove = "DELETE FROM registers WHERE id = $1"
invalidated_by = ["registers(id)"]

[[group]]
name = "counter"
key = "counter:{{id}}"
load = "SELECT hits, note FROM counters WHERE id = $1"
as = "hash"
write = "{strategy}"
save = """
UPDATE counters SET hits = coalesce(($2::jsonb ->> 'hits')::bigint, hits), note = coalesce($2::jsonb ->> 'note', note) WHERE id = $1
"""
invalidated_by = ["counters(id)"]

[[group]]
name = "total"
key = "total:{{id}}"
load = "SELECT hits FROM counters WHERE id = $1"
as = "string"
write = "{strategy}"
save = "UPDATE counters SET hits = $2 WHERE id = $1"
invalidated_by = ["counters(id)"]

[[group]]
name = "board"
key = "board:{{id}}"
load = "SELECT player, points FROM scores WHERE board = $1"
as = "zset"
write = "{strategy}"
save = """
INSERT INTO scores SELECT $1, key, value::int FROM jsonb_each_text($2)
ON CONFLICT (board, player) DO UPDATE SET points = excluded.points
"""
invalidated_by = ["scores(board)"]
"#
    )
}

/// Clients of all nodes raise scores of one leaderboard.
#[test]
fn a_leaderboard_is_the_same_in_all_replicas_and_in_the_database() {
    for strategy in ["through", "behind"] {
        let (database, cluster) = start(strategy);
        thread::scope(|scope| {
            for node in &cluster.nodes {
                let mut client = node.connect();
                scope.spawn(move || {
                    for count in 0..200 {
                        let reply = client.command(&format!("ZINCRBY board:1 1 player{}", count % 4));
                        assert!(matches!(reply, Reply::Bulk(_)), "{reply}");
                    }
                });
            }
        });
        await_written(&cluster);
        let each = (50 * cluster.nodes.len()).to_string();
        let sql = "SELECT string_agg(DISTINCT points::text, ' '), count(*) FROM scores WHERE player LIKE 'player%'";
        database.await_sql(sql, &format!("{each}|4"));
        for node in &cluster.nodes {
            let mut client = node.connect();
            assert_eq!(client.command("ZSCORE board:1 player3"), Reply::bulk(&each), "{strategy}, {node}");
            assert_eq!(client.command("ZCARD board:1"), Reply::Integer(1004), "{strategy}, {node}");
        }
        cluster.await_equal_replicas(&[], TIMEOUT);
    }
}

/// Clients of all nodes increment a counter, while the test changes the same row in the database
/// again and again. Each increment must start from the database's current row, even if the key is
/// not cached.
#[test]
fn increments_keep_concurrent_changes_of_the_same_row() {
    const CHANGES: usize = 30;
    // A field of a hash, and a string, both for the same column.
    let hash = ("counter:1", "HINCRBY counter:1 hits 1", "HGET counter:1 hits");
    let string = ("total:1", "INCR total:1", "GET total:1");
    for (strategy, (key, count, read)) in [("through", hash), ("around", hash), ("through", string), ("around", string)]
    {
        let (database, cluster) = start(strategy);
        let (should_stop, counted) = (AtomicBool::new(false), AtomicU64::new(0));
        thread::scope(|scope| {
            let _over = StopOnDrop::new(&should_stop);
            for node in &cluster.nodes {
                let mut client = node.connect();
                let (should_stop, counted) = (&should_stop, &counted);
                scope.spawn(move || {
                    while !should_stop.load(Relaxed) {
                        let reply = client.command(count);
                        assert!(matches!(reply, Reply::Integer(_)), "{reply}");
                        counted.fetch_add(1, Relaxed);
                        client.command(&format!("FOREBAY.INVALIDATE {key}"));
                    }
                });
            }
            for change in 1..=CHANGES {
                database.sql(&format!("UPDATE counters SET note = 'note {change}' WHERE id = 1"));
            }
        });
        let counted = counted.into_inner();
        println!("{count}, {strategy}: {CHANGES} changes by another client among {counted} increments");
        database.await_sql("SELECT hits, note FROM counters WHERE id = 1", &format!("{counted}|note {CHANGES}"));
        for node in &cluster.nodes {
            assert_eq!(node.connect().command(read), Reply::bulk(&counted.to_string()), "{node}");
        }
    }
}

mod faults {
    use super::*;

    /// All nodes are killed during a database outage. Their journals have the acknowledged writes.
    #[test]
    fn write_behind_resumes_after_all_nodes_were_killed() {
        let (mut database, mut cluster) = start("behind");
        let mut client = cluster.nodes[0].connect();
        let began = std::time::Instant::now();
        for id in 1..=50 {
            assert_eq!(client.command(&format!("HINCRBY counter:{id} hits {id}")), Reply::Integer(id));
        }
        println!("50 writes took {:.1?}", began.elapsed());
        database.await_sql("SELECT count(*) FROM counters WHERE hits = id", "50");
        await_written(&cluster);
        for id in 1..=50 {
            assert_eq!(client.command(&format!("HGET counter:{id} hits")), Reply::bulk(&id.to_string()));
        }
        database.stop();
        let began = std::time::Instant::now();
        for id in 1..=50 {
            assert_eq!(client.command(&format!("HSET counter:{id} note n{id}")), Reply::Integer(0));
            assert_eq!(client.command(&format!("SET register:{id} {id}")), Reply::ok());
        }
        println!("100 writes during the database outage took {:.1?}", began.elapsed());
        cluster.nodes.iter_mut().for_each(NodeProcess::kill);
        database.start_again();
        cluster.nodes.iter_mut().for_each(NodeProcess::start);
        cluster.await_settled();
        database.await_sql("SELECT count(*) FROM counters WHERE hits = id AND note = 'n' || id", "50");
        database.await_sql("SELECT count(*) FROM registers WHERE value = id", "50");
        for node in &cluster.nodes {
            let mut client = node.connect();
            assert_eq!(client.command("HGET counter:7 note"), Reply::bulk("n7"));
            assert_eq!(client.command("GET register:7"), Reply::bulk("7"));
        }
    }

    /// After all nodes were killed, only the owner's journal has a pending write. The node with the
    /// damaged log is removed and joins again. Its journal must not become obsolete in between.
    #[test]
    #[ignore = "long: run it by make test-long"]
    fn write_behind_resumes_from_the_journal_of_a_node_whose_raft_log_is_damaged() {
        let (mut database, mut cluster) = start("behind");
        set_all(&cluster.nodes[1], 100, 1);
        await_written(&cluster);
        database.stop();
        set_all(&cluster.nodes[1], 100, 2);
        cluster.nodes.iter_mut().for_each(NodeProcess::kill);
        std::fs::write(cluster.nodes[0].data().join("raft.redb"), "not a log").expect("the log is ours");
        database.start_again();
        // The other nodes take the slots over first, and then wait only for this node's journal.
        cluster.nodes[1..].iter_mut().for_each(NodeProcess::start);
        cluster.nodes[1..].iter().for_each(NodeProcess::await_ready);
        cluster.nodes[0].start();
        cluster.await_settled();
        database.await_sql("SELECT count(*) FROM registers WHERE value = 2", "100");
    }

    /// A node is shut down while its writes are pending. Other nodes write them to the database, but
    /// the journal of the first node still has their records. Later all nodes are restarted, and forget
    /// which records were already written to the database. The old records must not replace newer
    /// values.
    #[test]
    fn write_behind_never_repeats_a_replaced_write_after_restarts() {
        const KEYS: u32 = 1000;
        let (database, mut cluster) = start("behind");
        set_all(&cluster.nodes[1], KEYS, 1);
        restart_all(&mut cluster.nodes[..1]);
        cluster.await_settled();
        set_all(&cluster.nodes[1], KEYS, 2);
        database.await_sql("SELECT count(*) FROM registers WHERE value = 2", &KEYS.to_string());
        restart_all(&mut cluster.nodes);
        cluster.await_settled();
        await_written(&cluster);
        database.await_sql("SELECT count(*) FROM registers WHERE value = 2", &KEYS.to_string());
        let mut client = cluster.nodes[0].connect();
        for id in 1..=KEYS {
            assert_eq!(client.command(&format!("GET register:{id}")), Reply::bulk("2"), "register:{id}");
        }
    }

    /// A single node is killed directly after it has acknowledged increments, which may be only in its
    /// journal. After the restart, the next increment must start from their result.
    #[test]
    #[ignore = "long: run it by make test-long"]
    fn write_behind_increments_survive_crashes_of_a_single_node() {
        let database = Database::start(SCHEMA);
        let options = ClusterOptions { nodes: 1, ..ClusterOptions::default() };
        let mut cluster = Cluster::start(options.in_front_of(&database.url(), &groups("behind")));
        let mut counted = 0;
        for round in 0..5 {
            let mut client = cluster.nodes[0].connect();
            for _ in 0..100 {
                counted += 1;
                assert_eq!(client.command("HINCRBY counter:1 hits 1"), Reply::Integer(counted), "round {round}");
            }
            cluster.nodes[0].kill();
            cluster.nodes[0].restart();
        }
        database.await_sql("SELECT hits FROM counters WHERE id = 1", "500");
    }

    /// The journal's disk is full during a database outage. Writes that cannot be journaled are refused
    /// with the reason. Acknowledged writes are not lost, even if the node is killed before the
    /// database returns.
    #[test]
    fn write_behind_refuses_writes_on_a_full_disk_and_loses_none() {
        let mut database = Database::start(SCHEMA);
        let options = ClusterOptions { nodes: 1, ..ClusterOptions::default() };
        let mut cluster = Cluster::prepare(options.in_front_of(&database.url(), &groups("behind")));
        let disk = SmallDisk::mount(&cluster.nodes[0].data());
        cluster.nodes[0].start();
        cluster.await_settled();
        let mut client = cluster.nodes[0].connect();
        // The start of the feed writes to Raft's log, which is on the same disk.
        client.await_reply("FOREBAY.SYNC", &Reply::ok());
        assert_eq!(client.command("SET register:1 1"), Reply::ok());
        database.stop();
        disk.fill();
        let mut taken = 1;
        let refused = loop {
            match client.command(&format!("SET register:{id} {id}", id = taken + 1)) {
                reply if reply == Reply::ok() => taken += 1,
                reply => break reply,
            }
        };
        println!("{taken} writes are acknowledged, and then: {refused}");
        assert!(refused.is_error("ORIGINBEHIND") && refused.words().contains("No space left on device"), "{refused}");
        assert_eq!(client.command("GET register:1"), Reply::bulk("1"), "reads must still work");
        disk.empty();
        let next = taken + 2;
        let is_taken = || client.command(&format!("SET register:{next} {next}")) == Reply::ok();
        assert!(eventually(TIMEOUT, is_taken), "writes still fail although the disk has space");
        cluster.nodes[0].kill();
        database.start_again();
        cluster.nodes[0].restart();
        database.await_sql("SELECT count(*) FROM registers WHERE value = id", &(taken + 1).to_string());
        database.await_sql(&format!("SELECT count(*) FROM registers WHERE id = {}", taken + 1), "0");
    }
}

// ---- helpers ------------------------------------------------------------------------------------

fn start(strategy: &str) -> (Database, Cluster) {
    let database = Database::start(SCHEMA);
    let cluster = Cluster::start(ClusterOptions::default().in_front_of(&database.url(), &groups(strategy)));
    (database, cluster)
}

/// Sets the keys `register:1` and following to a value.
fn set_all(node: &NodeProcess, keys: u32, value: u32) {
    let mut client = node.connect();
    for id in 1..=keys {
        assert_eq!(client.command(&format!("SET register:{id} {value}")), Reply::ok(), "register:{id} at {node}");
    }
}

/// Shuts all these nodes down in an orderly way, one after the other, and starts them again.
fn restart_all(nodes: &mut [NodeProcess]) {
    for node in &mut *nodes {
        node.terminate();
        assert!(node.await_end().success(), "{node} does not shut down cleanly");
    }
    nodes.iter_mut().for_each(NodeProcess::start);
}

/// Waits until the database has all pending writes.
fn await_written(cluster: &Cluster) {
    let has_none = |node: &NodeProcess| node.info("forebay", "behind_pending_keys").as_deref() == Some("0");
    let is_written = eventually(TIMEOUT, || cluster.running().all(has_none));
    assert!(is_written, "some writes stay pending");
}

fn begin(cluster: &Cluster) -> Registers {
    println!("seed {}", sizes::seed());
    let mut registers = Registers::new(RegisterOptions { rest: Duration::from_millis(5), ..options("register") });
    registers.add(WRITERS, &cluster.addresses());
    registers.await_writes(ENOUGH, TIMEOUT);
    registers
}

fn assert_consistent(database: &Database, cluster: &Cluster, registers: Registers) {
    let names = registers.names();
    let node = cluster.running().next().expect("a node runs").address();
    let (history, finally) = registers.end(node, TIMEOUT);
    println!("{history}");
    assert_right(&history, &finally);
    for (key, value) in finally {
        let sql = format!("SELECT coalesce(max(value)::text, 'nothing') FROM registers WHERE id = {key}");
        database.await_sql(&sql, &value.map_or("nothing".to_owned(), |value| value.to_string()));
    }
    cluster.await_equal_replicas(&names, TIMEOUT);
}

fn assert_right(history: &History, finally: &[(u32, Option<u64>)]) {
    let losses = durability::losses(history, finally);
    assert!(losses.is_empty(), "{} keys lost an acknowledged write, first: {}", losses.len(), losses[0]);
    let violations = linearizability::violations(history);
    assert!(violations.is_empty(), "{} keys are not linearizable, first: {}", violations.len(), violations[0]);
}

mod checkers {
    use super::*;

    #[test]
    fn write_through_is_linearizable_while_nodes_die() {
        let (database, mut cluster) = start("through");
        let registers = begin(&cluster);
        for victim in 0..cluster.nodes.len() {
            cluster.nodes[victim].kill();
            registers.await_writes(ENOUGH, TIMEOUT);
            cluster.nodes[victim].restart();
            cluster.await_settled();
            registers.await_writes(ENOUGH, TIMEOUT);
        }
        assert_consistent(&database, &cluster, registers);
    }

    #[test]
    fn write_behind_loses_nothing_while_nodes_die() {
        let (mut database, mut cluster) = start("behind");
        let registers = begin(&cluster);
        for victim in 0..cluster.nodes.len() {
            cluster.nodes[victim].kill();
            registers.await_writes(ENOUGH, TIMEOUT);
            if victim == 1 {
                database.stop();
                registers.await_writes(ENOUGH, TIMEOUT);
                database.start_again();
            }
            cluster.nodes[victim].restart();
            cluster.await_settled();
            registers.await_writes(ENOUGH, TIMEOUT);
        }
        assert_consistent(&database, &cluster, registers);
    }
}

mod alone {
    use super::*;

    /// A node joins and shuts down cleanly, so slots move during the writes.
    #[test]
    fn write_through_is_linearizable_while_slots_move() {
        let (database, mut cluster) = start("through");
        let registers = begin(&cluster);
        let added = cluster.add();
        registers.await_writes(2 * ENOUGH, TIMEOUT);
        cluster.await_settled();
        cluster.nodes[added].terminate();
        registers.await_writes(2 * ENOUGH, TIMEOUT);
        cluster.nodes[added].await_end();
        assert_consistent(&database, &cluster, registers);
    }

    /// The first node keeps running, while the other nodes shut down and return, one after the other.
    /// Clients of the first node write many keys, and each node owns some of them. No reply may be an
    /// error, such as one that says that the result is unknown.
    #[test]
    fn write_through_has_no_errors_while_other_nodes_restart() {
        let (_database, mut cluster) = start("through");
        let (address, writes, should_stop) = (cluster.nodes[0].address(), AtomicU64::new(0), AtomicBool::new(false));
        let write = |first: u32| {
            let (mut client, mut slowest) = (Connection::open(address).expect("the node accepts"), Duration::ZERO);
            for id in (first..).step_by(WRITERS).take_while(|_| !should_stop.load(Relaxed)) {
                let began = Instant::now();
                assert_eq!(client.command(&format!("SET register:{id} {id}")), Reply::ok(), "register:{id}");
                slowest = slowest.max(began.elapsed());
                writes.fetch_add(1, Relaxed);
            }
            slowest
        };
        let write = &write;
        thread::scope(|scope| {
            let writers: Vec<_> = (1..=WRITERS as u32).map(|first| scope.spawn(move || write(first))).collect();
            let stop = StopOnDrop::new(&should_stop);
            for node in 1..cluster.nodes.len() {
                restart_all(&mut cluster.nodes[node..=node]);
                cluster.await_settled();
                let seen = writes.load(Relaxed);
                assert!(eventually(TIMEOUT, || writes.load(Relaxed) > seen + ENOUGH), "the writers are stuck");
            }
            drop(stop);
            let slowest = writers.into_iter().map(|writer| writer.join().expect("all writes succeed")).max();
            println!("{} writes, the slowest took {slowest:?}", writes.load(Relaxed));
        });
    }
}
