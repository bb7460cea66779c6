//! Large rows, batches, keys and errors, at a node with `--maxmemory 256mb` and a real memory cap.

use std::thread;
use std::time::Duration;

use forebay_redis_tests::connection::{Connection, encode};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::memory_cap::MemoryCap;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

const MIB: u64 = 1 << 20;

/// A quarter more than `maxmemory`.
const CAP: u64 = 320 * MIB;

/// The keys that are in the cache before a test's loads.
const CACHED: usize = 2_000;

const TIMEOUT: Duration = Duration::from_secs(60);

const TABLES: &str =
    "CREATE TABLE documents (id int PRIMARY KEY, body text); ALTER TABLE documents REPLICA IDENTITY FULL";

const GROUPS: &str = r#"
[[group]]
name = "row"
key = "row:{id}:{bytes}"
load = "SELECT repeat(repeat('x', 1000), $2 / 1000) WHERE $1 > 0"
as = "string"

[[group]]
name = "list"
key = "list:{rows}"
load = "SELECT repeat('x', 1000) FROM generate_series(1, $1::int)"
as = "list"

[[group]]
name = "inet"
key = "inet:{address}"
load = "SELECT $1::text::inet"
as = "string"
write = "around"
save = "SELECT $1::text, $2::inet"

[[group]]
name = "document"
key = "document:{id}"
load = "SELECT body FROM documents WHERE id = $1"
as = "string"
write = "through"
save = "INSERT INTO documents VALUES ($1, $2)"
remove = "DELETE FROM documents WHERE id = $1"
invalidated_by = ["documents(id)"]
"#;

/// The fields are dropped in this order.
struct Setup {
    _cap: Option<MemoryCap>,
    node: Forebay,
    database: Database,
}

impl Setup {
    fn start() -> Setup {
        let database = Database::start(TABLES);
        let args = ["--maxmemory", "256mb", "--origin-load-timeout", "60s", "--freshness-samples", "0"];
        let mut node = Forebay::with_database(&database, GROUPS, &args);
        let _cap = MemoryCap::impose(node.process().id(), CAP);
        if _cap.is_none() {
            println!("this user cannot create a control group, so only the measured memory is checked");
        }
        Setup { _cap, node, database }
    }

    /// Stores 32 MB of keys.
    fn with_cached_keys() -> Setup {
        let setup = Setup::start();
        let (mut client, value) = (setup.node.connect(), "x".repeat(16_000));
        for key in (0..CACHED).map(|number| format!("cached:{number}")) {
            client.call(&["SET", &key, &value]).expect("a reply");
        }
        setup
    }

    fn assert_unharmed(&mut self) {
        let exists: Vec<String> = (0..CACHED).map(|number| format!("cached:{number}")).collect();
        assert_eq!(self.node.connect().command(&format!("EXISTS {}", exists.join(" "))), Reply::Integer(CACHED as i64));
        let peak = self.node.process().peak_resident_bytes() - self.node.process().resident_code_bytes();
        println!("peak resident memory: {} MiB", peak / MIB);
        assert!(peak <= CAP, "{peak} bytes were resident");
    }

    /// Each key is asked by a client of its own, all at once. Returns the lengths of the values.
    fn get_together(&self, keys: impl Iterator<Item = String>) -> Vec<usize> {
        // The last client waits for all loads, which can take long on a busy machine.
        let connect = || Connection::open_within(self.node.address(), TIMEOUT).expect("the node listens");
        let mut clients: Vec<(Connection, String)> = keys.map(|key| (connect(), key)).collect();
        for (client, key) in &mut clients {
            client.send(&encode(&["GET", key])).expect("the node reads");
        }
        let read = |client: &mut Connection| match Reply::parse(&client.read_raw().expect("a reply")) {
            Reply::Bulk(value) => value.len(),
            other => panic!("{other:?}"),
        };
        thread::scope(|threads| {
            let readers: Vec<_> = clients.iter_mut().map(|(client, _)| threads.spawn(|| read(client))).collect();
            readers.into_iter().map(|reader| reader.join().expect("a client gets its value")).collect()
        })
    }
}

fn error(raw: &[u8]) -> String {
    assert!(raw.starts_with(b"-ORIGINERR "), "{}", String::from_utf8_lossy(&raw[..raw.len().min(200)]));
    String::from_utf8_lossy(raw).into_owned()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: the peak of resident memory")]
fn a_row_of_200_mb_and_a_list_of_500_mb_are_refused_before_they_are_in_memory() {
    let mut setup = Setup::with_cached_keys();
    let mut client = setup.node.connect();
    for request in [["GET", "row:1:200000000"], ["LLEN", "list:500000"]] {
        let refusal = error(&client.call(&request).expect("a reply"));
        assert!(refusal.contains("more than 16777216 bytes") && refusal.contains("--origin-max-value"), "{refusal}");
    }
    let peak = setup.node.process().peak_resident_bytes() - setup.node.process().resident_code_bytes();
    assert!(peak < 128 * MIB, "{peak} bytes were resident");
    assert_eq!(client.command("LLEN list:10000"), Reply::Integer(10_000));
    assert_eq!(client.command("CONFIG SET maxmemory 128mb"), Reply::ok());
    assert!(error(&client.call(&["LLEN", "list:10001"]).expect("a reply")).contains("more than 8388608 bytes"));
    setup.assert_unharmed();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: the peak of resident memory")]
fn five_hundred_rows_of_1_mb_are_loaded_in_batches_that_fit() {
    let mut setup = Setup::with_cached_keys();
    assert_eq!(setup.get_together((1..=500).map(|id| format!("row:{id}:1000000"))), [1_000_000; 500]);
    setup.assert_unharmed();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: the peak of resident memory")]
fn a_pipeline_of_large_rows_displaces_no_key_and_a_row_that_is_read_again_is_stored() {
    let mut setup = Setup::with_cached_keys();
    let requests: Vec<Vec<String>> = (1..=300).map(|id| vec!["STRLEN".into(), format!("row:{id}:1000000")]).collect();
    let mut client = setup.node.connect();
    assert_eq!(client.pipeline(&requests).expect("the replies"), vec![Reply::Integer(1_000_000); 300]);
    setup.assert_unharmed();
    let before = client.figure("forebay", "loads");
    for _ in 0..5 {
        assert_eq!(client.command("STRLEN row:999:1000000"), Reply::Integer(1_000_000));
    }
    assert!(client.figure("forebay", "loads") - before <= 2);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: the peak of resident memory")]
fn one_request_cannot_load_more_than_half_of_the_memory() {
    let mut setup = Setup::with_cached_keys();
    let keys = (1..=500).map(|id| format!("row:{id}:1000000"));
    let request: Vec<String> = std::iter::once("MGET".to_owned()).chain(keys).collect();
    let mut client = setup.node.connect();
    assert!(error(&client.call(&request).expect("a reply")).contains("ask for fewer keys"));
    client.await_figure("origin_waiting_loads", 0);
    setup.assert_unharmed();
}

#[test]
fn memory_returns_after_large_loads_writes_and_changes() {
    let setup = Setup::start();
    setup.node.await_feed("wal");
    let mut client = setup.node.connect();
    let empty = client.figure("memory", "used_memory");
    assert_eq!(setup.get_together((1..=16).map(|id| format!("row:{id}:12000000"))), [12_000_000; 16]);
    assert_eq!(
        Reply::parse(&client.call(&["SET", "document:1", &"x".repeat(12_000_000)]).expect("a reply")),
        Reply::ok()
    );
    setup.database.sql("UPDATE documents SET body = 'short'");
    client.await_reply("STRLEN document:1", &Reply::Integer(5));
    assert_eq!(client.command("FLUSHALL"), Reply::ok());
    let mut grown = || client.figure("memory", "used_memory").saturating_sub(empty);
    let has_returned = eventually(TIMEOUT, || grown() < 4 * MIB);
    println!("the empty cache uses {} KiB more than at its start", grown() >> 10);
    assert!(has_returned);
}

#[test]
fn an_error_that_quotes_5_mb_is_cut_in_the_reply_and_in_the_log() {
    let mut setup = Setup::start();
    let (mut client, long) = (setup.node.connect(), "x".repeat(5_000_000));
    let key = format!("inet:{long}");
    for request in [&["GET", &key][..], &["SET", "inet:1", &long], &["SET", &format!("document:{long}"), "v"]] {
        let reply = client.call(request).expect("a reply");
        assert!(reply.starts_with(b"-") && reply.len() < 1_200, "{} bytes for {}", reply.len(), request[0]);
        assert!(String::from_utf8_lossy(&reply).contains(" more bytes … xxx"));
    }
    assert!(eventually(TIMEOUT, || setup.node.process().output().contains("invalid input syntax")));
    assert!(setup.node.process().output().lines().all(|line| line.len() < 2_000));
}
