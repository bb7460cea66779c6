//! Input beyond a limit gets a quick refusal, and streams of any size need little memory.

use std::io::Write;
use std::time::Duration;

use forebay_redis_tests::database::Database;
use forebay_redis_tests::port::client::{Client, Request};
use forebay_redis_tests::port::{Sidecar, Stage};
use forebay_redis_tests::sizes;

use super::{ITEMS, READ};

const GIGABYTE: usize = 1 << 30;

/// The most memory by which a sidecar may grow.
const GROWTH: u64 = 64 << 20;

/// Runs `work` on a connection through a sidecar, and asserts that the sidecar stays small.
fn assert_bounded(work: impl FnOnce(&mut Client)) {
    let stage = Stage::at(Database::start(ITEMS), &["--queries"]);
    let sidecar = stage.sidecar();
    let mut client = sidecar.port.connect();
    sidecar.port.await_hit(&mut client, READ);
    let before = sidecar.process.resident_bytes();
    work(&mut client);
    let growth = sidecar.process.peak_resident_bytes().saturating_sub(before);
    println!("the sidecar has grown by {} KB", growth >> 10);
    assert!(growth < GROWTH);
}

#[test]
fn a_length_beyond_its_limit_is_refused_before_the_message_has_arrived() {
    let stage = Stage::start(&format!("{ITEMS} CREATE ROLE asked LOGIN"));
    let assert_refused = |mut client: Client, bytes: &[u8], code: &str| {
        client.send(bytes);
        let replies = client.until_ready();
        assert!(replies.text().starts_with(&format!("{code} Forebay")) && client.receive().is_none(), "{replies:?}");
    };
    for first in [&10_001_u32.to_be_bytes()[..], &[0, 0, 0, 3], b"GET "] {
        assert_refused(Client::open(stage.port.number), first, "08P01");
    }
    assert_refused(Client::open(stage.port.number), &[0, 0, 0, 8, 0, 2, 0, 0], "0A000");
    for header in [b"Q\x40\0\0\x01", b"Q\0\0\0\x03", b"d\xff\xff\xff\xff"] {
        assert_refused(stage.port.connect(), header, "08P01");
    }
    stage.port.await_hit(&mut stage.port.connect(), READ);
}

#[test]
fn a_client_beyond_maxclients_is_refused_and_can_still_cancel() {
    let stage = Stage::start(ITEMS);
    let cache = format!("redis://{}", stage.node.address());
    let sidecar = Sidecar::start(&stage.database.url(), &["--cache", &cache, "--maxclients", "1"]);
    let mut client = sidecar.port.connect();
    assert!(Client::begin_login(sidecar.port.number, &[]).until_ready().text().starts_with("53300"));
    client.send(&Request::from("SELECT pg_sleep(100)").bytes);
    stage.database.await_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1");
    client.cancel();
    assert!(client.until_ready().text().starts_with("57014"));
}

#[test]
fn a_gigabyte_of_copy_or_rows_leaves_memory_bounded() {
    const ROW: usize = 1 << 20;
    assert_bounded(|client| {
        client.sql("CREATE TEMPORARY TABLE sink (line text)");
        client.send(&Request::from("COPY sink FROM STDIN WHERE false").bytes);
        let row = Request::default().message(b'd', &[&[b'x'; ROW], b"\n"]);
        (0..GIGABYTE / ROW).for_each(|_| client.send(&row.bytes));
        client.send(&Request::default().message(b'c', &[]).bytes);
        assert_eq!(client.until_ready().error(), None);

        let rows = format!("SELECT repeat(repeat('x', 1024), 131072) FROM generate_series(1, {})", GIGABYTE >> 27);
        client.send(&Request::from(&rows).bytes);
        let messages = std::iter::from_fn(|| client.receive().filter(|(tag, _)| *tag != b'Z'));
        assert!(messages.map(|(_, body)| body.len()).sum::<usize>() > GIGABYTE);
    });
}

#[test]
fn a_client_that_does_not_read_leaves_memory_bounded() {
    assert_bounded(|client| {
        let mut socket = client.socket();
        socket.set_write_timeout(Some(Duration::from_secs(1))).expect("a time limit");
        let reads = Request::from("SELECT repeat(name, 100000) FROM items").bytes.repeat(1000);
        // The replies to the requests that fit into the sockets would have many gigabytes.
        assert!((0..GIGABYTE / reads.len()).any(|_| socket.write_all(&reads).is_err()));
    });
}

#[test]
fn any_number_of_prepared_statements_leaves_memory_bounded() {
    const BATCH: usize = 1000;
    assert_bounded(|client| {
        for first in (0..sizes::prepared_statements()).step_by(BATCH) {
            let sql = |at| format!("SELECT id AS column_{at} FROM items");
            let batch =
                (first..first + BATCH).fold(Request::default(), |it, at| it.parse(&format!("s{at}"), &sql(at), &[]));
            assert_eq!(client.exchange(&batch.sync()).bodies(b'1').count(), BATCH);
            let read = Request::default().bind("", &format!("s{first}"), &[], [0, 0]).execute("", 1).sync();
            assert_eq!(client.exchange(&read).text(), "1");
            // Postgres would need 10 GB for a million of them. The port cannot see that they are
            // gone.
            client.sql("DO 'BEGIN EXECUTE ''DEALLOCATE ALL''; END'");
        }
    });
}
