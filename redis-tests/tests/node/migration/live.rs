//! Imports from a running redis-server.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{fs, thread};

use forebay_redis_tests::cluster::certificates::Authority;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::process::{ServerProcess, eventually, free_ports};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{RedisServer, forebay_command};
use forebay_redis_tests::sizes;
use forebay_redis_tests::stop_on_drop::StopOnDrop;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::data::{add_strings, assert_same, contents, fill, run_all};
use super::{fails, forebay, redis, succeeds, text, url};

/// The time limit of a step, and its increase for each key of the source.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
const PER_KEY: Duration = Duration::from_micros(200);

/// As at ElastiCache, these commands do not exist.
pub(super) const RESTRICTED: [&str; 9] =
    ["--rename-command", "CONFIG", "", "--rename-command", "PSYNC", "", "--rename-command", "SYNC", ""];
pub(super) const EVENTS: [&str; 2] = ["--notify-keyspace-events", "EA"];

/// Each `N` is one random number.
const WRITES: [&str; 10] = [
    "SET key:N changed",
    "DEL key:N",
    "SET new:N v PX 20",
    "EXPIRE key:N 1000000",
    "MOVE key:N 3",
    "INCR hot:counter",
    "HSET hot:hash f N|HINCRBY hot:hash n 1",
    "LPUSH hot:list N|LTRIM hot:list 0 20",
    "SET hot:from N|RENAME hot:from hot:to",
    "XADD hot:stream MAXLEN 20 * n N",
];

#[test]
fn an_import_under_writes_catches_up_and_ends_without_a_difference() {
    let (source, node) = (redis(&[&RESTRICTED[..], &EVENTS].concat()), forebay());
    follow_under_writes(&source, node.address(), sizes::filling());
}

/// Fills the source, imports it while a client writes, cuts over, and compares both sides.
pub(super) fn follow_under_writes(source: &RedisServer, target: SocketAddr, keys: usize) {
    let (mut old, mut new) = (source.connect(), Connection::open(target).expect("a connection"));
    fill(&mut old);
    add_strings(&mut old, keys);
    let (should_stop, began, limit) = (AtomicBool::new(false), Instant::now(), TIMEOUT + PER_KEY * keys as u32);
    let mut import = thread::scope(|scope| {
        let _stop = StopOnDrop::new(&should_stop);
        scope.spawn(|| write_until(&mut source.connect(), keys, &should_stop));
        let mut import = start(&[&url(source.address()), "--to", &url(target), "--follow", "--verify"]);
        await_output(&mut import, "caught up", limit);
        println!("{keys} keys: caught up after {:?}", began.elapsed());
        let count = new.command("GET hot:counter");
        assert!(eventually(TIMEOUT, || new.command("GET hot:counter") != count), "changes arrive");
        import
    });
    // These commands have no keyspace events.
    run_all(&mut old, "XACK stream workers 1-1|XREADGROUP GROUP workers ann STREAMS stream >");
    import.terminate();
    assert!(eventually(limit, || import.has_ended()), "{}", import.output());
    println!("ended after {:?}:\n{}", began.elapsed(), import.output());
    assert_eq!(import.exit_code(), Some(0));
    assert!(import.output().contains("verified: no difference") && import.output().contains("changes applied"));
    for pattern in ["[^kn]*", "key:?", "key:??", "key:1??"] {
        assert_same(&contents(&mut old, pattern), &contents(&mut new, pattern));
    }
}

#[test]
fn changes_that_cannot_be_followed_end_the_import_with_an_error() {
    let (source, hidden, node) = (redis(&[]), redis(&RESTRICTED), forebay());
    let (mut old, from, to) = (source.connect(), url(source.address()), url(node.address()));
    fails(&["import", &from, "--to", &to, "--follow"], &["does not publish all keyspace events"]);
    fails(&["import", &to, "--to", &to], &["the same server"]);
    run_all(&mut old, "CONFIG SET notify-keyspace-events KAm|MSET a 1 b 2");
    for (server, command, error) in [
        (&source, "CLIENT KILL TYPE pubsub", "the subscription to keyspace events is lost"),
        (&source, "FLUSHDB", "has run FLUSHALL, FLUSHDB or SWAPDB"),
        (&hidden, "SET a 1", "is written, but publishes no events"),
    ] {
        let mut import = start(&[&url(server.address()), "--to", &to, "--follow"]);
        await_output(&mut import, "caught up", TIMEOUT);
        run_all(&mut server.connect(), command);
        await_output(&mut import, error, TIMEOUT);
        assert!(import.ends() && import.exit_code() == Some(1));
    }
    fails(&["import", &from, "--to", &to, "--verify-only"], &["only in Forebay: 2"]);
    succeeds(&["import", &from, "--to", &to, "--prune", "--verify"], &["does not have: 2", "no difference"]);
}

#[test]
fn a_user_who_may_only_read_imports_over_tls_and_resumes() {
    let (authority, directory, [port]) =
        (Authority::generate(), tempfile::tempdir().expect("a directory"), free_ports());
    let ([certificate, key], port, ca_file) = (authority.sign(&["localhost"]), port.to_string(), authority.file());
    let tls = ["--tls-port", &port, "--tls-cert-file", text(&certificate), "--tls-key-file", text(&key)];
    let (source, node) = (redis(&[&tls[..], &["--tls-auth-clients", "no", "--databases", "32"]].concat()), forebay());
    let (mut old, to, record) = (source.connect(), url(node.address()), directory.path().join("record"));
    add_strings(&mut old, 3000);
    assert_eq!(old.command("ACL SETUSER reader on >p/w ~* +@read +info +select +function|dump"), Reply::ok());
    run_all(&mut old, "SELECT 20|SET a 1");
    let (from, wrong) =
        (format!("rediss://reader:p%2Fw@localhost:{port}"), format!("rediss://reader:guess@localhost:{port}"));
    fails(&["import", &from, "--to", &to], &["UnknownIssuer"]);
    assert!(!fails(&["import", &wrong, "--to", &to, "--ca-file", text(&ca_file)], &["WRONGPASS"]).contains("guess"));

    // The node has no database 20, so the first import ends after database 0.
    let import = ["import", &from, "--to", &to, "--ca-file", text(&ca_file), "--resume", text(&record), "--verify"];
    fails(&import, &["keys copied: 3000", "more --databases"]);
    old.command("MOVE a 5");
    let resumed = succeeds(&import, &["continuing", "keys verified: 3001", "no difference"]);
    assert!(!resumed.contains("keys copied: 3001") && !fs::exists(&record).expect("an answer"), "{resumed}");
}

#[test]
fn all_shards_of_a_cluster_are_imported_and_assessed() {
    let cluster = ["--cluster-enabled", "yes", "--cluster-node-timeout", "500"];
    let (shards, node) = ([0, 1].map(|_| redis(&[&cluster[..], &EVENTS].concat())), forebay());
    let mut clients = shards.each_ref().map(RedisServer::connect);
    run_all(&mut clients[0], "CLUSTER ADDSLOTSRANGE 0 4000 12000 16383|CLUSTER SET-CONFIG-EPOCH 1");
    run_all(&mut clients[1], "CLUSTER ADDSLOTSRANGE 4001 11999|CLUSTER SET-CONFIG-EPOCH 2");
    run_all(&mut clients[1], &format!("CLUSTER MEET 127.0.0.1 {}", shards[0].address().port()));
    for client in &mut clients {
        assert!(eventually(TIMEOUT, || client.command("CLUSTER INFO").words().contains("cluster_state:ok")));
    }
    // Each key is refused by one of the two shards.
    let mut set_all = |value: &str| {
        let requests: Vec<_> = (0..300).map(|n| vec!["SET".to_owned(), format!("key:{n}"), value.to_owned()]).collect();
        for client in &mut clients {
            client.pipeline(&requests).expect("replies");
        }
    };
    set_all("old");
    let (from, mut new) = (url(shards[1].address()), node.connect());
    let mut import = start(&[&from, "--to", &url(node.address()), "--follow", "--verify"]);
    await_output(&mut import, "caught up", TIMEOUT);
    set_all("new");
    import.terminate();
    await_output(&mut import, "keys verified: 300", TIMEOUT);
    assert!(import.ends() && import.exit_code() == Some(0), "{}", import.output());
    assert!((0..300).all(|n| new.command(&format!("GET key:{n}")) == Reply::bulk("new")));
    succeeds(&["check", "--from", &from], &["cluster mode, 2 shards, 300 keys", "--placement spread"]);
}

#[test]
fn the_check_names_missing_commands_and_settings() {
    let source = redis(&["--maxmemory-policy", "volatile-lru", "--timeout", "300"]);
    let (mut old, from) = (source.connect(), url(source.address()));
    run_all(&mut old, "MSET a 1 b 2|OBJECT ENCODING a|REPLICAOF NO ONE");
    let settings = ["--placement spread", "--maxmemory-policy volatile-lru", "--maxmemory 1", "--timeout '300'"];
    succeeds(&["check", "--from", &from], &settings);
    run_all(&mut old, "RENAME a c|MULTI|EXEC|MODULE LIST");
    run_all(&mut old, &format!("MIGRATE 127.0.0.1 {} missing 0 1000", source.address().port()));
    let printed = fails(&["check", "--from", &from], &["MIGRATE: Forebay lacks", "one owner: EXEC, RENAME\n"]);
    assert!(!printed.contains("MODULE"), "{printed}");
}

fn write_until(client: &mut Connection, keys: usize, should_stop: &AtomicBool) {
    let mut random = StdRng::seed_from_u64(sizes::seed());
    while !should_stop.load(Relaxed) {
        // Half of the writes go to the keys that the test compares itself.
        let range = if random.random() { 200 } else { keys };
        let number = random.random_range(0..range).to_string();
        let write = WRITES[random.random_range(0..WRITES.len())];
        run_all(client, &write.replace(":N", &format!(":{number}")).replace(" N", &format!(" {number}")));
    }
}

/// An import with `--follow` that has caught up.
pub(super) fn following(source: &RedisServer, target: SocketAddr) -> ServerProcess {
    let mut import = start(&[&format!("{}/0", url(source.address())), "--to", &url(target), "--follow"]);
    await_output(&mut import, "caught up", TIMEOUT);
    import
}

/// Signals the cut-over, unless the import has failed already, and checks its end.
#[track_caller]
pub(super) fn cut_over(mut import: ServerProcess, exit_code: i32, part: &str) -> String {
    if !import.has_ended() {
        import.terminate();
    }
    assert!(eventually(TIMEOUT, || import.has_ended()), "{}", import.output());
    assert!(import.exit_code() == Some(exit_code) && import.output().contains(part), "{part}: {}", import.output());
    import.output()
}

fn start(args: &[&str]) -> ServerProcess {
    let command = |_: &Path| {
        let mut command = forebay_command();
        command.arg("import").args(args);
        (command, ())
    };
    ServerProcess::start("forebay import", command, |()| true).expect("the import starts").0
}

fn await_output(import: &mut ServerProcess, part: &str, limit: Duration) {
    eventually(limit, || import.has_ended() || import.output().contains(part));
    assert!(import.output().contains(part), "{part:?} is not in: {}", import.output());
}
