//! A commit that has returned is visible through all ports, and time does not go back at a port.

use std::sync::Barrier;
use std::thread;

use forebay_redis_tests::database::Database;
use forebay_redis_tests::learned::LEARNING_TIME;
use forebay_redis_tests::port::client::Request;
use forebay_redis_tests::port::{Port, Stage};
use forebay_redis_tests::process::{eventually, free_ports, send_signal};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;
use rustix::process::Signal;

use super::{ITEMS, READ, RESTORE, WRITES};

/// Stops the process of Postgres that sends the feed its changes, until this is dropped.
struct StalledFeed(u32);

impl StalledFeed {
    fn at(database: &Database) -> StalledFeed {
        let sender = database.sql("SELECT active_pid FROM pg_replication_slots").parse().expect("one active slot");
        send_signal(sender, Signal::STOP).expect("the sender runs");
        StalledFeed(sender)
    }
}

impl Drop for StalledFeed {
    fn drop(&mut self) {
        let _ended_already = send_signal(self.0, Signal::CONT);
    }
}

#[test]
fn every_kind_of_commit_is_visible_at_another_port_although_the_feed_is_stalled() {
    let stage = Stage::start(ITEMS);
    let sidecar = stage.sidecar();
    let (mut writer, mut reader) = (stage.port.connect(), sidecar.port.connect());
    let copy = Request::from("DELETE FROM items WHERE id = 1; COPY items FROM STDIN");
    let others = [
        Request::extended(WRITES[0], &[], [0, 0]),
        Request::from("BEGIN").query(WRITES[2]).query("END"),
        Request::from("BEGIN").query(WRITES[0]).query("COMMIT AND CHAIN"),
        (&format!("{}; COMMIT; SELECT 1 / 0", WRITES[0])).into(),
        copy.message(b'd', &[b"1\tnew\n"]).message(b'c', &[]),
    ];
    for write in WRITES.map(Request::from).into_iter().chain(others) {
        writer.sql(&format!("COMMIT; {RESTORE}"));
        assert_eq!(sidecar.port.await_hit(&mut reader, READ).text(), "old");
        let _stalled = StalledFeed::at(&stage.database);
        writer.exchange(&write);
        assert_eq!(reader.sql(READ), "new", "{write:?}");
    }
}

#[test]
fn a_commit_behind_a_bulk_load_is_visible_to_redis_clients_and_costs_no_entry() {
    let groups = r#"[[group]]
        name = "item"
        key = "item:{id}"
        load = "SELECT name FROM items WHERE id = $1"
        as = "json"
        invalidated_by = "auto""#;
    let database = Database::start_with(&format!("{ITEMS} CREATE TABLE events (id int)"), &[("wal_level", "logical")]);
    let [number] = free_ports();
    let node =
        Forebay::with_database(&database, groups, &["--postgres-port", &number.to_string(), "--feed-down-ttl", "10m"]);
    let port = Port { number, metrics: node.ports().metrics };
    node.await_feed("wal");
    let (mut redis, mut writer, mut reader) = (node.connect(), port.connect(), port.connect());
    port.await_hit(&mut reader, READ);
    for key in ["item:1", "item:2"] {
        assert!(redis.command(&format!("GET {key}")).words().contains("old"));
    }

    let stalled = StalledFeed::at(&database);
    database.sql("INSERT INTO events SELECT generate_series(1, 1000000)");
    writer.sql(WRITES[0]);
    assert!(redis.command("GET item:1").words().contains("new"));
    assert_eq!(reader.sql(READ), "new");
    drop(stalled);

    assert_eq!(port.await_hit(&mut reader, READ).text(), "new");
    redis.await_reply("FOREBAY.SYNC", &Reply::ok());
    let loads = redis.figure("forebay", "loads");
    assert!(redis.command("GET item:2").words().contains("old"));
    assert_eq!(redis.figure("forebay", "loads"), loads);
}

#[test]
fn a_slow_load_runs_once_and_stops_neither_hits_nor_commits() {
    let stage = Stage::start(&format!("{ITEMS} CREATE TABLE reports (id int PRIMARY KEY, total int)"));
    let (sidecar, report) = (stage.sidecar(), |id: u32| format!("SELECT sum(total) FROM reports WHERE id = {id}"));
    let (port, mut client, mut holder) = (sidecar.port, sidecar.port.connect(), stage.direct());
    for sql in [&report(1), READ] {
        port.await_hit(&mut client, sql);
    }
    holder.sql("BEGIN; LOCK reports");
    stage.database.reset_statistics();
    let mut readers = [(); 8].map(|()| port.connect());
    for reader in &mut readers {
        reader.send(&Request::from(&report(2)).bytes);
    }
    let waiting =
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'relation' AND now() - query_start > '0.8 s'";
    stage.database.await_sql(waiting, "1");

    client.sql(WRITES[0]);
    assert_eq!(port.await_hit(&mut client, READ).text(), "new");
    holder.sql("COMMIT");
    for reader in &mut readers {
        assert_eq!(reader.until_ready().bodies(b'D').count(), 1);
    }
    assert_eq!((stage.database.statement_count("sum(total)"), port.figure("unconfirmed_commits_total")), (1, 0));
}

#[test]
fn a_read_after_any_sign_of_a_commit_sees_that_commit() {
    let stage = Stage::start(ITEMS);
    let (mut reader, mut observer, mut writer) = (stage.port.connect(), stage.port.connect(), stage.direct());
    for sign in [
        "LISTEN jobs",
        "SELECT name, random() FROM items WHERE id = 1",
        "SELECT name FROM items WHERE id = 1 FOR UPDATE",
        "SELECT pg_advisory_xact_lock(1)",
        "INSERT INTO items VALUES (6, 'twice')",
        // Its key is not cached yet, so the sign is a load.
        "SELECT name FROM items WHERE id = 6",
    ] {
        observer.sql(&format!("UNLISTEN *; DELETE FROM items WHERE id = 6; {RESTORE}"));
        assert_eq!(stage.port.await_hit(&mut reader, READ).text(), "old");
        let listens = sign.starts_with("LISTEN") && observer.sql(sign).is_empty();
        let _stalled = StalledFeed::at(&stage.database);
        writer.sql(&format!("{}; INSERT INTO items VALUES (6, 'job'); NOTIFY jobs", WRITES[0]));
        if listens {
            assert_eq!(observer.receive().map(|(tag, _)| tag), Some(b'A'));
        } else {
            observer.attempt(sign);
        }
        assert_eq!(reader.sql(READ), "new", "{sign}");
    }
}

#[test]
fn the_loser_of_get_or_create_finds_the_row_of_the_winner() {
    const RACES: i32 = 40;
    let stage = Stage::start(ITEMS);
    let (sidecar, start) = (stage.sidecar(), Barrier::new(2));
    thread::scope(|scope| {
        for port in [stage.port, sidecar.port] {
            let (mut client, start) = (port.connect(), &start);
            port.await_hit(&mut client, READ);
            scope.spawn(move || {
                let race = |id: i32| {
                    let get = format!("SELECT name FROM items WHERE id = {id}");
                    let before = client.sql(&get);
                    start.wait();
                    client.attempt(&format!("INSERT INTO items VALUES ({id}, 'created')"));
                    (before, client.sql(&get))
                };
                for outcome in Vec::from_iter((100..100 + RACES).map(race)) {
                    assert_eq!(outcome, (String::new(), "created".to_owned()));
                }
            });
        }
    });
    assert!(stage.port.hits().min(sidecar.port.hits()) > RACES as u64 / 2);
}

#[test]
fn hits_and_empty_transactions_are_no_signs() {
    const ROUNDS: u64 = 100;
    let stage = Stage::start(ITEMS);
    let mut client = stage.port.connect();
    stage.port.await_hit(&mut client, READ);
    for sql in [READ, "BEGIN", READ, "SHOW search_path", "COMMIT", "SELECT 1"].repeat(ROUNDS as usize) {
        client.sql(sql);
    }
    assert!(stage.port.hits() > ROUNDS && stage.port.figure("barriers_total") < ROUNDS / 2);
}

#[test]
fn a_port_stops_its_hits_while_it_gets_no_barrier() {
    let stage = Stage::start(ITEMS);
    let mut client = stage.port.connect();
    stage.port.await_hit(&mut client, READ);
    let _stalled = StalledFeed::at(&stage.database);
    stage.database.sql(WRITES[0]);
    assert!(eventually(LEARNING_TIME, || client.sql(READ) == "new"));
    assert!(stage.port.figure("late_reads_total") > 0);
}
