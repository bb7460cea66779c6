//! Any sequence of messages gets the same bytes through the port as from Postgres.

use forebay_redis_tests::learned::LEARNING_TIME;
use forebay_redis_tests::port::Stage;
use forebay_redis_tests::port::client::{Client, Replies, Request};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::sizes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{ITEMS, READ, RESTORE};

const CONVERSATIONS: u64 = 40;
const REQUESTS: usize = 60;

const TENANT: &str = "CREATE SCHEMA tenant; CREATE VIEW tenant.items AS SELECT id, text 'tenant' AS name FROM items";

/// Each has one parameter.
const READS: [&str; 3] = [
    "SELECT name FROM items WHERE id = $1",
    "SELECT id, name FROM items WHERE id >= $1 ORDER BY id",
    "SELECT 6 / (id - 2), timestamptz '2024-01-01 00:00+00' FROM items WHERE id = $1",
];

const OTHERS: [&str; 21] = [
    "BEGIN",
    "BEGIN",
    "BEGIN ISOLATION LEVEL REPEATABLE READ",
    "COMMIT",
    "COMMIT",
    "ROLLBACK",
    "ROLLBACK",
    "SAVEPOINT one",
    "ROLLBACK TO one",
    "SET search_path = tenant, public",
    "SET LOCAL search_path = tenant, public",
    "RESET search_path",
    "SET TimeZone = 'Asia/Tokyo'",
    "RESET ALL",
    "DISCARD ALL",
    "DEALLOCATE first",
    "UPDATE public.items SET name = name || '+' WHERE id = 1",
    "SELECT rename_item(3, 'renamed')",
    "SELECT nonsense",
    "SET search_path = tenant, public; SELECT 1 / 0",
    "",
];

#[test]
fn random_conversations_equal_those_with_postgres() {
    let stage = Stage::start(&format!("{ITEMS}{TENANT}"));
    let mut admin = stage.port.connect();
    for number in 0..CONVERSATIONS {
        let (mut random, mut direct) = (StdRng::seed_from_u64(sizes::seed().wrapping_add(number)), stage.direct());
        let (mut requests, mut expected) = (Vec::new(), Vec::<Replies>::new());
        for _ in 0..REQUESTS {
            let has_failed = expected.last().is_some_and(|replies| replies.bodies(b'Z').last() == Some(b"E"));
            let request = request(&mut random, has_failed);
            expected.push(direct.exchange(&request));
            requests.push(request);
        }
        direct.sql("ROLLBACK");
        admin.sql(RESTORE);
        let mut client = stage.port.connect();
        for (at, expected) in expected.iter().enumerate() {
            assert_eq!(&client.exchange(&requests[at]), expected, "conversation {number}: {:#?}", &requests[..=at]);
        }
        client.sql("ROLLBACK");
        admin.sql(RESTORE);
    }
    println!("{} hits", stage.port.hits());
    assert!(stage.port.hits() > CONVERSATIONS, "only {} hits", stage.port.hits());
}

/// Mostly one read as drivers send it, and otherwise a pipeline of any messages. These can crash
/// Postgres in a transaction that `has_failed`, by running one of its portals.
fn request(random: &mut StdRng, has_failed: bool) -> Request {
    let rounds = if random.random_bool(0.9) { 1 } else { 3 };
    (0..rounds).fold(Request::default(), |request, round| {
        let (read, id) = (*READS.choose(random).unwrap(), *["1", "1", "2", "3", "x"].choose(random).unwrap());
        let (name, rows) = (*["", "", "first"].choose(random).unwrap(), *[0, 0, 1, 3].choose(random).unwrap());
        let (values, formats) = ([Some(id.as_bytes())], [0, random.random_range(0..2)]);
        match random.random_range(0..if has_failed || round > 0 { 8 } else { 10 }) {
            0 | 1 => request.query(&read.replace("$1", id)),
            2 | 3 => request.query(OTHERS.choose(random).unwrap()),
            4 | 5 => {
                request.parse("", read, &[]).bind("", "", &values, formats).describe(b'P', "").execute("", rows).sync()
            }
            6 => request.bind("", name, &values, formats).execute("", rows).sync(),
            7 => without_portal(request).parse(name, read, &[]).describe(b'S', name).sync(),
            _ => (0..random.random_range(1..4)).fold(request, |request, _| any_message(request, random)).sync(),
        }
    })
}

/// After a hit, the finished portal does not outlast its statement, as it would in Postgres.
fn without_portal(request: Request) -> Request {
    request.close(b'P', "")
}

fn any_message(request: Request, random: &mut StdRng) -> Request {
    let [name, portal] = [(); 2].map(|()| *["", "", "first"].choose(random).unwrap());
    let (kind, other) = (*b"SP".choose(random).unwrap(), *OTHERS.choose(random).unwrap());
    match random.random_range(0..8) {
        0 => without_portal(request).parse(name, READS.choose(random).unwrap(), &[]),
        1 => without_portal(request).parse(name, other, &[]).bind(portal, name, &[], [0, 0]).execute(portal, 0),
        2 => request.bind(portal, name, &[Some(b"1")], [0, 0]),
        3 => request.describe(kind, name),
        4 => without_portal(request).close(kind, name),
        5 => request.message(b'H', &[]),
        _ => request.execute(portal, random.random_range(0..3)),
    }
}

#[test]
fn a_read_hits_after_a_parse_without_a_sync() {
    let stage = Stage::start(ITEMS);
    let (mut client, mut direct) = (stage.port.connect(), stage.direct());
    let run = |client: &mut Client| {
        client.send(&Request::default().parse("", READS[0], &[]).describe(b'S', "").message(b'H', &[]).bytes);
        let described = [(); 3].map(|()| client.receive());
        (described, client.exchange(&Request::default().bind("", "", &[Some(b"1")], [0, 0]).execute("", 0).sync()))
    };
    let has_hits = || {
        assert_eq!(run(&mut client), run(&mut direct));
        stage.port.hits() > 3
    };
    assert!(eventually(LEARNING_TIME, has_hits));
    // Postgres has got the client's `Sync`, and so has released the lock of its `Parse`.
    direct.sql("BEGIN; LOCK items; COMMIT");
}

#[test]
fn copy_cursors_and_notices_are_relayed_and_hits_go_on_afterwards() {
    let stage = Stage::start(ITEMS);
    let copy_in = |request: Request, end: u8| {
        request.message(b'd', &[b"6\tcopied\n"]).message(end, &[if end == b'f' { b"no\0" } else { b"" }])
    };
    let extended =
        || Request::default().parse("", "COPY items FROM STDIN", &[]).bind("", "", &[], [0, 0]).execute("", 0);
    let requests = [
        copy_in("COPY items FROM STDIN".into(), b'f'),
        copy_in("COPY items FROM STDIN".into(), b'c'),
        copy_in("COPY items FROM STDIN".into(), b'c'),
        "COPY (SELECT * FROM items ORDER BY id) TO STDOUT; DELETE FROM items WHERE id = 6".into(),
        copy_in(extended(), b'c').sync(),
        "BEGIN; DECLARE all_items CURSOR FOR SELECT * FROM items ORDER BY id; FETCH 2 all_items".into(),
        "FETCH 2 all_items; COMMIT; DELETE FROM items WHERE id = 6".into(),
        "DO 'BEGIN RAISE NOTICE ''hello''; END'".into(),
    ];
    let mut client = stage.port.connect();
    let mut direct = stage.direct();
    let expected = Vec::from_iter(requests.iter().map(|request| direct.exchange(request)));
    for (request, expected) in requests.iter().zip(expected) {
        assert_eq!(client.exchange(request), expected, "{request:?}");
        assert_eq!(stage.port.await_hit(&mut client, READ).text(), "old");
    }
}

#[test]
fn a_cancel_request_ends_a_statement_and_a_load() {
    let stage = Stage::start(ITEMS);
    let (mut client, mut holder) = (stage.port.connect(), stage.direct());
    let assert_cancelled = |client: &mut Client, sql: &str, event: &str| {
        client.send(&Request::from(sql).bytes);
        stage
            .database
            .await_sql(&format!("SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = '{event}'"), "t");
        client.cancel();
        assert!(client.until_ready().text().starts_with("57014"));
    };
    assert_cancelled(&mut client, "SELECT pg_sleep(100)", "PgSleep");
    stage.port.await_hit(&mut client, READ);
    holder.sql("BEGIN; LOCK items");
    assert_cancelled(&mut client, "SELECT name FROM items WHERE id = 2", "relation");
    holder.sql("COMMIT");
    stage.port.await_hit(&mut client, READ);
}

#[test]
fn the_end_of_a_session_reaches_its_client_and_postgres() {
    let stage = Stage::start(ITEMS);
    let (mut client, mut other) = (stage.port.connect(), stage.port.connect());
    stage.database.sql(&format!("SELECT pg_terminate_backend({})", client.sql("SELECT pg_backend_pid()")));
    assert!(client.until_ready().text().starts_with("57P01"));
    assert_eq!(client.until_ready(), Replies::default());

    other.sql("BEGIN; LOCK items");
    drop(other);
    assert_eq!(stage.direct().sql(READ), "old");
}
