//! Nodes that are short of memory compress their loaded rows, and clients notice no difference.

use std::ops::Range;
use std::time::Duration;

use forebay_redis_tests::cluster::node::NodeProcess;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Their JSON takes one and a half times [`MAXMEMORY`].
const ROWS: usize = 16_000;
const MAXMEMORY: &str = "40mb";

/// The keys of one MGET.
const BATCH: usize = 50;

const GROUPS: &str = r#"
[[group]]
name = "order"
key = "order:{id}"
load = "SELECT * FROM orders WHERE id = $1"
as = "json"
invalidated_by = ["orders(id)"]
"#;

fn database() -> Database {
    Database::start(&format!(
        "CREATE TABLE orders AS SELECT id, md5(id::text) AS token,
             (SELECT json_agg(json_build_object('product_number', id % 97 + line, 'quantity', line % 3,
                 'warehouse', 'central distribution', 'is_gift_wrapped', false))::text
              FROM generate_series(1, 32) AS line) AS lines
         FROM generate_series(0, {ROWS} - 1) AS id;
         ALTER TABLE orders ADD PRIMARY KEY (id)"
    ))
}

/// The values of all keys, as the database has them.
fn expected(database: &Database) -> Vec<String> {
    database.sql("SELECT row_to_json(orders) FROM orders ORDER BY id").lines().map(str::to_owned).collect()
}

#[track_caller]
fn check(client: &mut Connection, expected: &[String], ids: Range<usize>) {
    for ids in Vec::from_iter(ids).chunks(BATCH) {
        let keys: String = ids.iter().map(|id| format!(" order:{id}")).collect();
        let values = ids.iter().map(|id| Reply::bulk(&expected[*id])).collect();
        let reply = client.command(&format!("MGET{keys}"));
        assert!(reply == Reply::Array(values), "from order:{} on: {:.300}", ids[0], reply.to_string());
    }
}

fn compressed_entries(client: &mut Connection) -> usize {
    client.figure("memory", "compressed_entries") as usize
}

fn memory_usage(client: &mut Connection, id: usize) -> usize {
    let Reply::Integer(bytes) = client.command(&format!("MEMORY USAGE order:{id}")) else { panic!("no order:{id}") };
    bytes as usize
}

#[test]
fn rows_are_compressed_instead_of_evicted_and_hot_ones_stay_plain() {
    let database = database();
    let expected = expected(&database);
    let node = Forebay::with_database(&database, GROUPS, &["--maxmemory", MAXMEMORY]);
    let client = &mut node.connect();
    check(client, &expected, 0..ROWS / 8);
    assert_eq!(client.figure("memory", "compression_dictionaries"), 0, "memory is not short yet");

    let are_all_cached = || {
        check(client, &expected, 0..ROWS);
        client.command("DBSIZE") == Reply::Integer(ROWS as i64)
    };
    assert!(eventually(TIMEOUT, are_all_cached), "{}", client.command("INFO memory").words());
    assert!(client.figure("memory", "mem_compression_dictionaries") > 0);

    let is_compressed = |client: &mut Connection, id: usize| memory_usage(client, id) < expected[id].len();
    let id = (0..ROWS).find(|id| is_compressed(client, *id)).expect("most rows are compressed");
    assert_eq!(client.command(&format!("STRLEN order:{id}")), Reply::Integer(expected[id].len() as i64));
    assert_eq!(client.command(&format!("GETRANGE order:{id} 3 40")), Reply::bulk(&expected[id][3..=40]));
    let is_plain = || {
        check(client, &expected, id..id + 1);
        !is_compressed(client, id)
    };
    assert!(eventually(TIMEOUT, is_plain));

    assert_eq!(client.command("FLUSHALL"), Reply::ok());
    assert!(eventually(TIMEOUT, || client.figure("memory", "compression_dictionaries") == 0));
}

/// Reads all rows at the node, until each running node has compressed many of them.
fn fill(cluster: &Cluster, at: &NodeProcess, expected: &[String]) {
    let mut client = at.connect();
    let are_compressed = || {
        check(&mut client, expected, 0..ROWS);
        cluster.running().all(|node| compressed_entries(&mut node.connect()) > ROWS / 4)
    };
    assert!(eventually(TIMEOUT, are_compressed));
}

#[test]
fn every_row_reads_back_unchanged_across_migrations_failovers_and_full_memory() {
    let database = database();
    let options = ClusterOptions::with(&format!("--maxmemory {MAXMEMORY} --copies 3"));
    let mut cluster = Cluster::start(options.in_front_of(&database.url(), GROUPS));
    let mut random = StdRng::seed_from_u64(92);
    let changes = [
        "UPDATE orders SET token = md5(token) WHERE id % 50 = 0",
        "ALTER TABLE orders ALTER lines TYPE text USING translate(lines, 'aeiou', 'UOIEA')",
    ];
    for change in changes {
        fill(&cluster, &cluster.nodes[random.random_range(0..3)], &expected(&database));
        database.sql(change);
        assert_eq!(cluster.nodes[0].connect().command("FOREBAY.SYNC 60000"), Reply::ok());
        let expected = expected(&database);
        let victim = random.random_range(0..3);
        fill(&cluster, &cluster.nodes[victim], &expected);

        cluster.nodes[victim].kill();
        let mut survivor = cluster.nodes[(victim + 1) % 3].connect();
        assert!(eventually(TIMEOUT, || matches!(survivor.command("DBSIZE"), Reply::Integer(_))));
        check(&mut survivor, &expected, 0..ROWS);
        // The node gets its rows from replicas with other dictionaries.
        cluster.nodes[victim].restart();
        cluster.await_settled();
        check(&mut cluster.nodes[victim].connect(), &expected, 0..ROWS);
    }
}
