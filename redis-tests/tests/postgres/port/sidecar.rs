//! No statement through a sidecar depends on the nodes.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::Duration;

use forebay_redis_tests::database::Database;
use forebay_redis_tests::port::{Port, Sidecar, Stage};
use forebay_redis_tests::process::{eventually, send_signal};
use forebay_redis_tests::server::RedisServer;
use forebay_redis_tests::stop_on_drop::StopOnDrop;
use rustix::process::Signal;

use super::{ITEMS, READ, WRITES};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Writes and reads on three connections. Each read must return the connection's last write.
fn under_load(port: Port, work: impl FnOnce(&dyn Fn(u64))) {
    let (is_over, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        let _stop = StopOnDrop::new(&is_over);
        for id in 1..=3 {
            let (mut client, is_over, rounds) = (port.connect(), &is_over, &rounds);
            scope.spawn(move || {
                for round in (0..).take_while(|_| !is_over.load(Relaxed)) {
                    client.sql(&format!("UPDATE items SET name = '{round}' WHERE id = {id}"));
                    for _ in 0..3 {
                        assert_eq!(client.sql(&format!("SELECT name FROM items WHERE id = {id}")), round.to_string());
                    }
                    rounds.fetch_add(1, Relaxed);
                    // An unoptimized feed would not catch up with writers at full speed.
                    thread::sleep(Duration::from_millis(20));
                }
            });
        }
        work(&|more| {
            let goal = rounds.load(Relaxed) + more;
            assert!(eventually(TIMEOUT, || rounds.load(Relaxed) >= goal), "the statements are delayed");
        });
    });
}

#[test]
fn no_statement_fails_while_the_node_is_paused_or_killed() {
    let mut stage = Stage::at(Database::start_with(ITEMS, &[("wal_level", "logical")]), &["--queries"]);
    let sidecar = stage.sidecar();
    let (port, node) = (sidecar.port, stage.node.process());
    let await_hits = || {
        let before = port.hits();
        assert!(eventually(TIMEOUT, || port.hits() > before + 10), "the sidecar has no hits");
    };
    under_load(port, |await_rounds| {
        for signal in [Signal::STOP, Signal::KILL] {
            await_hits();
            send_signal(node.id(), signal).expect("the node runs");
            // If each commit waited for its second, these rounds would exceed the time limit.
            await_rounds(400);
            assert_eq!(port.figure("cache_up"), 0);
            let _killed = send_signal(node.id(), Signal::CONT);
        }
    });
}

#[test]
fn a_sidecar_without_usable_nodes_relays_everything_and_says_why() {
    let (stage, redis) = (Stage::at(Database::start(ITEMS), &[]), RedisServer::start(&[]).expect("redis-server"));
    for (cache, reason) in [
        ("redis://nodes.invalid".to_owned(), "cannot be resolved"),
        (format!("redis://{}", stage.node.address()), "--queries"),
        (format!("redis://nobody:word@{}", stage.node.address()), "WRONGPASS"),
        (format!("redis://{}", redis.address()), "before 0.16"),
    ] {
        let sidecar = Sidecar::start(&stage.database.url(), &["--cache", &cache]);
        under_load(sidecar.port, |await_rounds| await_rounds(60));
        assert_eq!(sidecar.port.hits(), 0);
        assert!(eventually(TIMEOUT, || sidecar.process.output().contains(reason)), "{cache}");
    }
}

#[test]
fn a_sidecar_needs_only_an_acl_user() {
    let stage = Stage::start(ITEMS);
    stage.node.connect().command("ACL SETUSER sidecar on >word +forebay.port +@connection");
    let origin = format!("postgres://127.0.0.1:{}/postgres", stage.database.port());
    let sidecar = Sidecar::start(&origin, &["--cache", &format!("redis://sidecar:word@{}", stage.node.address())]);
    assert_eq!(sidecar.port.await_hit(&mut sidecar.port.connect(), READ).text(), "old");
    let files = std::fs::read_dir(sidecar.process.directory()).expect("its directory").count();
    assert_eq!(files, 1, "it has more files than its output");
}

#[test]
fn after_sigterm_a_sidecar_outlasts_its_connections() {
    let stage = Stage::start(ITEMS);
    let mut sidecar = stage.sidecar();
    let mut client = sidecar.port.connect();
    sidecar.process.terminate();
    assert!(eventually(TIMEOUT, || sidecar.process.output().contains("exits after the last connection")));
    sidecar.port.connect().sql(WRITES[0]);
    assert_eq!(client.sql(READ), "new");
    drop(client);
    assert!(sidecar.process.ends());
    assert_eq!(sidecar.process.exit_code(), Some(0));
}

#[test]
fn after_sigterm_a_node_lets_a_transaction_commit() {
    let mut stage = Stage::start(ITEMS);
    let (mut idle, mut busy) = (stage.port.connect(), stage.port.connect());
    busy.sql(&format!("BEGIN; {}", WRITES[0]));
    stage.node.process().terminate();
    assert!(idle.until_ready().text().starts_with("57P01"));
    busy.sql("COMMIT");
    assert!(stage.node.process().ends());
    assert_eq!(stage.database.sql(READ), "new");
}
