//! The port answers the `Parse` and the `Describe` of a known read, so a request with only hits sends
//! Postgres nothing.

use forebay_redis_tests::learned::LEARNING_TIME;
use forebay_redis_tests::port::client::{Client, Replies, Request};
use forebay_redis_tests::port::{Port, Stage};
use forebay_redis_tests::process::eventually;

use super::ITEMS;

const SQL: &str = "SELECT * FROM items WHERE id = $1";
const LOCK: &str = "BEGIN; LOCK TABLE items";

fn prepare(name: &str) -> Request {
    Request::default().parse(name, SQL, &[]).describe(b'S', name).sync()
}

fn run(name: &str) -> Request {
    Request::default().bind("", name, &[Some(b"1")], [0, 0]).execute("", 0).sync()
}

/// A new connection, and the replies to its requests, of which Postgres has got none.
fn await_deferral(stage: &Stage, port: Port, requests: &[Request]) -> (Client, Vec<Replies>) {
    let mut found = None;
    let is_deferred = || {
        let mut client = port.connect();
        let state =
            format!("SELECT state_change FROM pg_stat_activity WHERE pid = {}", client.sql("SELECT pg_backend_pid()"));
        let before = stage.database.sql(&state);
        let replies = requests.iter().map(|request| client.exchange(request)).collect();
        found = Some((client, replies));
        stage.database.sql(&state) == before
    };
    assert!(eventually(LEARNING_TIME, is_deferred), "{requests:?}");
    found.expect("an attempt")
}

#[test]
fn each_way_to_prepare_a_hit_gets_postgres_replies_without_postgres() {
    let stage = Stage::start(ITEMS);
    let sidecar = stage.sidecar();
    let (new, one) = (Request::default, [Some(&[0, 0, 0, 1][..])]);
    let bound = |request: Request, name| request.bind("", name, &one, [1, 1]).execute("", 0).sync();
    let flushed = |name| new().parse(name, SQL, &[]).describe(b'S', name).message(b'H', &[]);
    for requests in [
        vec![prepare(""), run("")],
        vec!["BEGIN".into(), prepare("a"), bound(new(), "a"), new().close(b'S', "a").sync(), "COMMIT".into()],
        vec![new().parse("a", SQL, &[]).sync(), run("a"), run("a")],
        vec![bound(new().parse("a", SQL, &[23]), "a"), bound(new(), "a")],
        vec![bound(flushed("a"), "a")],
        vec![bound(flushed("").parse("", SQL, &[]), "")],
        vec![bound(new().parse("", SQL, &[]).describe(b'S', ""), "")],
    ] {
        for port in [stage.port, sidecar.port] {
            let ((mut client, replies), mut direct) = (await_deferral(&stage, port, &requests), stage.direct());
            assert_eq!(
                replies,
                Vec::from_iter(requests.iter().map(|request| direct.exchange(request))),
                "{requests:?}"
            );
            for later in [new().describe(b'S', "").sync(), "EXECUTE a(2)".into(), prepare("a"), "DEALLOCATE a".into()] {
                assert_eq!(client.exchange(&later), direct.exchange(&later), "{later:?} after {requests:?}");
            }
        }
    }
}

#[test]
fn a_statement_whose_description_has_changed_gets_postgres_error_and_no_rows() {
    let stage = Stage::start(ITEMS);
    for (name, migration) in [("a", "ALTER TABLE items ADD price int"), ("", "ALTER TABLE items DROP price")] {
        let ((mut client, _), mut direct) =
            (await_deferral(&stage, stage.port, &[prepare(name), run(name)]), stage.direct());
        direct.exchange(&prepare(name));
        let mut admin = stage.port.connect();
        admin.sql(migration);
        stage.port.await_hit(&mut admin, Request::extended(SQL, &[Some(b"1")], [0, 0]));
        let read = Request::default().bind("", name, &[Some(b"1")], [0, 0]).execute("", 0);
        let batch = read.parse("write", "DELETE FROM items", &[]).bind("", "write", &[], [0, 0]).execute("", 0).sync();
        for request in [run(name), Request::default().describe(b'S', name).sync(), batch] {
            let [own, expected] = [&mut client, &mut direct].map(|client| client.exchange(&request));
            assert_eq!((own.error(), own.bodies(b'D').count()), (expected.error(), 0), "{request:?}");
            assert!(own.error().is_some_and(|error| error.starts_with("0A000")));
        }
        for request in [Request::default().close(b'S', name).sync(), prepare(name), run(name)] {
            assert_eq!(client.exchange(&request), direct.exchange(&request));
        }
    }
}

#[test]
fn a_parse_after_a_migration_at_another_port_has_the_new_description() {
    let stage = Stage::start(ITEMS);
    let sidecar = stage.sidecar();
    for migration in
        ["ALTER TABLE items ADD price int", "ALTER TABLE items ALTER id TYPE bigint", "DROP TABLE items CASCADE"]
    {
        let (mut client, _) = await_deferral(&stage, sidecar.port, &[prepare(""), run("")]);
        stage.port.connect().sql(migration);
        assert_eq!(client.exchange(&prepare("")), stage.direct().exchange(&prepare("")), "{migration}");
    }
}

#[test]
fn a_cancelled_preparation_fails_only_its_own_statement() {
    let stage = Stage::start(ITEMS);
    let ((mut client, _), mut locker) = (await_deferral(&stage, stage.port, &[prepare("a"), run("a")]), stage.direct());
    locker.sql(LOCK);
    client.send(&Request::from("SELECT 7").bytes);
    stage.database.await_sql("SELECT count(*) FROM pg_locks WHERE NOT granted", "1");
    client.cancel();
    assert_eq!(client.until_ready().text(), "7");
    locker.sql("COMMIT");
    assert!(
        client
            .exchange(&Request::default().describe(b'S', "a").sync())
            .error()
            .is_some_and(|it| it.starts_with("0A000"))
    );
}
