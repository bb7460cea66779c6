//! Commands that need several nodes, also while nodes join, leave and die.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::stop_on_drop::StopOnDrop;

/// The number of keys that exist throughout a scan, and how many of them share a slot.
const KEYS: usize = 2_000;
const IN_ONE_SLOT: usize = 300;

/// Cursors must be smaller, because clients in JavaScript keep numbers as IEEE 754 doubles. Many
/// integers above this one have no exact double.
const LARGEST_INTEGER: u64 = 1 << 53;

/// Either the old or the new owner of a moving slot must remove its keys.
#[test]
fn flushall_empties_slots_that_are_moving() {
    let mut cluster = Cluster::start(ClusterOptions::default());
    let mut client = cluster.nodes[0].connect();
    let keys: String = (0..KEYS).map(|n| format!("SET key:{n} x\r\n")).collect();
    let mut empty = || {
        client.send(keys.as_bytes()).expect("the node reads");
        (0..KEYS).for_each(|_| assert_eq!(client.read_raw().expect("a reply"), b"+OK\r\n"));
        assert_eq!(client.command("FLUSHALL"), Reply::ok());
        assert_eq!(client.command("DBSIZE"), Reply::Integer(0), "keys are left");
    };
    empty();
    for _ in 0..3 {
        cluster.add();
        let mut rounds = 0;
        while !cluster.is_settled() {
            empty();
            rounds += 1;
        }
        println!("FLUSHALL ran {rounds} times while a node joined");
    }
}

/// With one copy, the former owner of a slot drops its keys. With three, it keeps them as a replica.
#[test]
fn keys_of_moving_slots_are_listed_and_counted_once() {
    for copies in [1, 3] {
        let mut cluster = Cluster::start(ClusterOptions::with(&format!("--copies {copies}")));
        let mut client = cluster.nodes[0].connect();
        let keys: String = (0..KEYS).map(|n| format!("SET key:{n} x\r\n")).collect();
        client.send(keys.as_bytes()).expect("the node reads");
        (0..KEYS).for_each(|_| assert_eq!(client.read_raw().expect("a reply"), b"+OK\r\n"));
        let (clients, is_done) = ([0, 1].map(|node| cluster.nodes[node].connect()), &AtomicBool::new(false));
        thread::scope(|scope| {
            for client in clients {
                scope.spawn(move || count_until(client, is_done));
            }
            let _stop = StopOnDrop::new(is_done);
            let added = cluster.add();
            cluster.await_settled();
            let id = cluster.nodes[added].connect().command("CLUSTER MYID").words();
            cluster.command(0, &["drain", &id]).expect("the node is drained");
            cluster.await_settled_with(3);
        });
    }
}

/// Checks again and again that DBSIZE, KEYS and SCAN each find [`KEYS`] keys.
fn count_until(mut client: Connection, is_done: &AtomicBool) {
    while !is_done.load(Relaxed) {
        assert_eq!(client.command("DBSIZE"), Reply::Integer(KEYS as i64));
        assert_eq!(client.command("KEYS *").items().map(<[Reply]>::len), Some(KEYS), "KEYS");
        let scanned = client.command("SCAN 0 COUNT 100000");
        assert_eq!(scanned.items().and_then(|items| items[1].items()).map(<[Reply]>::len), Some(KEYS), "SCAN");
    }
}

/// The expected replies are those of redis-server 7.0.15.
#[test]
fn errors_match_redis_server_although_several_nodes_own_keys() {
    let cluster = Cluster::start(ClusterOptions::default());
    let mut client = cluster.nodes[0].connect();
    let missing = Reply::Error(b"ERR wrong number of arguments for 'mset' command".to_vec());
    assert_eq!(client.command("MSET a 1 b 2 c"), missing);
    for line in ["SCAN \"\"", "SCAN -0", "SCAN +0"] {
        assert_eq!(client.command(line), Reply::Array(vec![Reply::bulk("0"), Reply::Array(Vec::new())]), "{line}");
    }
    for (line, error) in [
        ("SCAN x", "ERR invalid cursor"),
        ("SCAN 0 COUNT 0", "ERR syntax error"),
        ("SCAN 0 COUNT x", "ERR value is not an integer or out of range"),
        ("SCAN 0 MATCH", "ERR syntax error"),
    ] {
        assert_eq!(client.command(line), Reply::Error(error.into()), "{line}");
    }
    assert!(client.command("FOREBAY.SCAN 0 0 0 1").is_error("ERR"), "only nodes may send this command");
    assert!(client.command("FUNCTION HELP").items().is_some());
    // Some clients check the server's mode when they receive MOVED.
    let mut direct = Connection::open(cluster.nodes[0].direct()).expect("the cluster port accepts");
    for (connection, mode, is_enabled) in [(&mut client, "standalone", "no"), (&mut direct, "cluster", "yes")] {
        assert!(connection.command("INFO server").words().contains(&format!("redis_mode:{mode}\r\n")));
        let config = connection.command("CONFIG GET cluster-enabled");
        assert_eq!(config, Reply::Array(vec![Reply::bulk("cluster-enabled"), Reply::bulk(is_enabled)]));
        let hello = connection.command("HELLO 2").items().expect("a reply with fields").to_vec();
        assert!(hello.contains(&Reply::bulk(mode)), "{hello:?}");
    }
}

/// After READONLY, a node answers reads from its own replicas. A key that is missing there is
/// loaded only once, by its owner.
#[test]
fn readonly_read_of_a_missing_key_is_loaded_by_its_owner() {
    const ROWS: usize = 60;
    let (database, cluster) = in_front_of_things(ROWS);
    let mut client = cluster.nodes[0].connect();
    assert_eq!(client.command("READONLY"), Reply::ok());
    for _ in 0..2 {
        for id in 1..=ROWS {
            assert_eq!(client.command(&format!("GET thing:{id}")), Reply::bulk(&format!("thing {id}")));
        }
    }
    assert_eq!(client.command("GET thing:0"), Reply::NilBulk);
    assert_eq!(database.loaded_rows("FROM things"), ROWS as u64);
}

/// A pipeline has three requests for one owner: a GET that waits for a slow load, a SET, and
/// another GET. The owner must run them in this order. The pipeline also has two MGETs for another
/// owner, with so many keys that the node splits the pipeline into two batches. So it forwards the
/// last GET later than the first GET and the SET. Even then, the last GET must not overtake them.
#[test]
fn an_owner_runs_the_requests_of_a_pipeline_in_order() {
    let (_database, cluster) = in_front_of_things(200);
    let names: Vec<String> = (0..1_000).map(|n| format!("key:{n}")).collect();
    let things: Vec<String> = (1..=200).map(|id| format!("slow:{id}")).collect();
    let [first, second] =
        [1, 2].map(|node| cluster.owned_of(node, &names).into_iter().map(|at| &names[at][..]).collect::<Vec<_>>());
    let slow: Vec<&str> = cluster.owned_of(2, &things).into_iter().map(|at| &things[at][..]).collect();
    let mut client = cluster.nodes[0].connect();
    for (round, slow) in slow.iter().take(5).enumerate() {
        let key = second[round];
        assert_eq!(client.command(&format!("SET {key} before")), Reply::ok());
        let pipeline = format!(
            "MGET {}\r\nGET {slow}\r\nSET {key} after\r\nMGET {}\r\nGET {key}\r\n",
            first[..30].join(" "),
            first[..40].join(" ")
        );
        client.send(pipeline.as_bytes()).expect("the node reads");
        let replies: Vec<Reply> = (0..5).map(|_| Reply::parse(&client.read_raw().expect("a reply"))).collect();
        assert_eq!(replies[2], Reply::ok());
        assert_eq!(replies[4], Reply::bulk("after"), "round {round}");
    }
}

mod faults {
    use super::*;

    #[test]
    fn a_scan_lists_every_key_while_nodes_die_and_restart() {
        let mut cluster = Cluster::start(ClusterOptions { nodes: 4, ..ClusterOptions::default() });
        let names = fill(&cluster);
        let mut scan = Scan::begin(&cluster);
        for victim in 1..4 {
            scan.continue_until(names.len() * (2 * victim - 1) / 8);
            cluster.nodes[victim].kill();
            scan.continue_until(names.len() * victim / 4);
            cluster.nodes[victim].restart();
            cluster.await_settled();
        }
        let mut scan_while_leaving = Scan::begin(&cluster);
        scan_while_leaving.continue_until(names.len() / 4);
        cluster.nodes[1].terminate();
        assert!(cluster.nodes[1].await_end().success());
        for (scan, name) in [(scan, "kills"), (scan_while_leaving, "a drain")] {
            let seen = scan.finish();
            // On a slow machine, all replicas of a slot may be declared dead, and then its keys are
            // lost.
            let mut client = cluster.nodes[0].connect();
            let mut is_there = |name: &String| client.command(&format!("EXISTS {name}")) == Reply::Integer(1);
            let there: Vec<_> = names.iter().filter(|name| is_there(name)).collect();
            assert!(there.len() > KEYS / 2, "{name}: only {} keys are left", there.len());
            let missing: Vec<_> = there.iter().filter(|name| !seen.contains(**name)).collect();
            assert!(missing.is_empty(), "{name}: {} of {} are missing: {} …", missing.len(), there.len(), missing[0]);
        }
    }

    #[test]
    fn commands_on_all_keys_wait_for_the_new_owner_after_a_death() {
        let mut cluster = Cluster::start(ClusterOptions::default());
        let names = fill(&cluster);
        let expected = Reply::Integer(names.len() as i64);
        let mut client = cluster.nodes[0].connect();
        assert_eq!(client.command("DBSIZE"), expected);
        let owners = |seen: &BTreeSet<String>| {
            let seen: Vec<String> = seen.iter().cloned().collect();
            (0..3).filter(|node| !cluster.owned_of(*node, &seen).is_empty()).count()
        };
        let picked: BTreeSet<String> = (0..200).map(|_| client.command("RANDOMKEY").words()).collect();
        assert_eq!(owners(&picked), 3, "RANDOMKEY returns keys of all nodes");
        for line in ["DBSIZE", "KEYS *", "SCAN 0 COUNT 100000", "RANDOMKEY"] {
            cluster.nodes[2].kill();
            let reply = client.command(line);
            match line {
                "DBSIZE" => assert_eq!(reply, expected),
                "KEYS *" => assert_eq!(reply.items().map(<[Reply]>::len), Some(names.len())),
                "RANDOMKEY" => assert!(names.contains(&reply.words()), "{reply}"),
                _ => {
                    assert_eq!(reply.items().and_then(|items| items[1].items()).map(<[Reply]>::len), Some(names.len()))
                }
            }
            cluster.nodes[2].restart();
            cluster.await_settled();
        }
    }

    #[test]
    fn wait_does_not_count_replicas_of_a_dead_owner() {
        let mut cluster = Cluster::start(ClusterOptions::default());
        let names = fill(&cluster);
        let [theirs, others] = [2, 1].map(|node| names[cluster.owned_of(node, &names)[0]].clone());
        let mut client = cluster.nodes[0].connect();
        assert_eq!(client.command(&format!("SET {theirs} x")), Reply::ok());
        assert_eq!(client.command(&format!("SET {others} x")), Reply::ok());
        assert_eq!(client.command("WAIT 2 30000"), Reply::Integer(2));
        cluster.nodes[2].kill();
        // The owner is dead, so it is unknown which replicas had its last write.
        assert_eq!(client.command("WAIT 1 1000"), Reply::Integer(0));
        assert_eq!(client.command(&format!("SET {theirs} y")), Reply::ok());
        assert_eq!(client.command("WAIT 1 30000"), Reply::Integer(1), "the new owner replicates the write");
        // WAIT also covers a command that is split over several owners.
        assert_eq!(client.command(&format!("MSET {theirs} z {others} z")), Reply::ok());
        assert_eq!(client.command("WAIT 1 30000"), Reply::Integer(1));
    }
}

/// A scan in small steps over one connection.
struct Scan {
    client: Connection,
    cursor: u64,
    seen: BTreeSet<String>,
}

impl Scan {
    fn begin(cluster: &Cluster) -> Scan {
        Scan { client: cluster.nodes[0].connect(), cursor: 0, seen: BTreeSet::new() }
    }

    /// Continues until this many keys have been seen.
    fn continue_until(&mut self, keys: usize) {
        while self.seen.len() < keys {
            assert!(self.step(), "the scan ends with {} keys", self.seen.len());
        }
    }

    fn finish(mut self) -> BTreeSet<String> {
        while self.step() {}
        self.seen
    }

    /// Returns false at the end of the scan.
    fn step(&mut self) -> bool {
        let reply = self.client.command(&format!("SCAN {} COUNT 10", self.cursor));
        let items = reply.items().unwrap_or_else(|| panic!("{reply}"));
        self.seen.extend(items[1].items().expect("keys").iter().map(Reply::words));
        self.cursor = items[0].words().parse().expect("a cursor");
        assert!(self.cursor < LARGEST_INTEGER, "{}", self.cursor);
        self.cursor != 0
    }
}

/// Writes keys and waits until both replicas of each slot have them.
fn fill(cluster: &Cluster) -> Vec<String> {
    let names: Vec<String> = (0..KEYS - IN_ONE_SLOT)
        .map(|n| format!("key:{n}"))
        .chain((0..IN_ONE_SLOT).map(|n| format!("{{one}}:{n}")))
        .collect();
    let mut client = cluster.nodes[0].connect();
    for name in &names {
        assert_eq!(client.command(&format!("SET {name} x")), Reply::ok());
    }
    assert_eq!(client.command("WAIT 2 60000"), Reply::Integer(2));
    names
}

/// Starts three nodes in front of a table with this many rows. Keys with the prefix `slow` take
/// longer to load.
fn in_front_of_things(rows: usize) -> (Database, Cluster) {
    const GROUPS: &str = r#"
[[group]]
name = "thing"
key = "thing:{id}"
load = "SELECT name FROM things WHERE id = $1"
as = "string"

[[group]]
name = "slow"
key = "slow:{id}"
load = "SELECT name FROM things, pg_sleep(0.3) WHERE id = $1"
as = "string"
"#;
    let database = Database::start(&format!(
        "CREATE TABLE things (id int PRIMARY KEY, name text NOT NULL); \
         INSERT INTO things SELECT n, 'thing ' || n FROM generate_series(1, {rows}) n;"
    ));
    let cluster = Cluster::start(ClusterOptions::default().in_front_of(&database.url(), GROUPS));
    (database, cluster)
}
