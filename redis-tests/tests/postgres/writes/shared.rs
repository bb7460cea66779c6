//! Concurrent writes with `write = "through"` share transactions, and each keeps its own result.

use std::thread;
use std::time::Duration;

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

const TIMEOUT: Duration = Duration::from_secs(60);

/// An MSET makes this many writes at the same time.
const NOTES: u32 = 16;

/// `saves` counts the commits of a row, and `xid` shows its transaction.
const SCHEMA: &str = "
CREATE TABLE bodies (body text PRIMARY KEY);
INSERT INTO bodies VALUES ('old'), ('new'), ('bad'), ('slow'), ('copied');
CREATE TABLE notes (
    id int PRIMARY KEY,
    body text CHECK (body <> 'bad') REFERENCES bodies DEFERRABLE INITIALLY DEFERRED,
    saves int DEFAULT 0,
    xid xid8
);
INSERT INTO notes SELECT n, 'old' FROM generate_series(1, 16) n;
";

const GROUP: &str = r#"
[[group]]
name = "note"
key = "note:{id}"
load = "SELECT body FROM notes WHERE id = $1"
as = "string"
write = "through"
save = "UPDATE notes SET body = $2, saves = saves + 1, xid = pg_current_xact_id() WHERE id = $1"
invalidated_by = "auto"
"#;

const HAS_SHARED: &str = "SELECT count(DISTINCT xid) < count(xid) FROM notes";

/// With one connection, all writes of an MSET but the first must queue.
fn start(database: &Database, group: &str, args: &[&str]) -> Forebay {
    let server = Forebay::with_database(database, group, &[&["--origin-pool-size", "1"], args].concat());
    server.await_feed("wal");
    server
}

/// Sets all notes to `new`, but the last one to `last`.
fn set_notes(client: &mut Connection, last: &str) -> Reply {
    let pairs = (1..=NOTES).map(|id| format!("note:{id} {}", if id == NOTES { last } else { "new" }));
    client.command(&format!("MSET {}", Vec::from_iter(pairs).join(" ")))
}

/// Writes until some writes have shared a transaction, and resets the counts.
fn await_sharing(database: &Database, client: &mut Connection) {
    let has_shared = || set_notes(client, "new") == Reply::ok() && database.sql(HAS_SHARED) == "t";
    assert!(eventually(TIMEOUT, has_shared), "no writes have shared a transaction");
    database.sql("UPDATE notes SET saves = 0");
}

fn notes_of(client: &mut Connection) -> String {
    Vec::from_iter((1..=NOTES).map(|id| client.command(&format!("GET note:{id}")).words())).join("\n")
}

#[test]
fn values_of_a_shared_transaction_need_no_load_with_listed_and_derived_rules() {
    for rules in ["\"auto\"", "['notes(id)']"] {
        let database = Database::start(SCHEMA);
        let server = start(&database, &GROUP.replace("\"auto\"", rules), &[]);
        let mut client = server.connect();
        // A load needs a query only if the feed was faster than the write's reply, or has just begun.
        let is_cached = || {
            assert_eq!(set_notes(&mut client, "new"), Reply::ok());
            assert_eq!(client.command("FOREBAY.SYNC"), Reply::ok());
            database.reset_statistics();
            assert_eq!(notes_of(&mut client), ["new"; NOTES as usize].join("\n"));
            database.statement_count("SELECT body FROM notes") == 0 && database.sql(HAS_SHARED) == "t"
        };
        assert!(eventually(TIMEOUT, is_cached), "{rules}");
    }
}

#[test]
fn a_refused_write_fails_alone_also_at_the_commit() {
    let database = Database::start(SCHEMA);
    let server = start(&database, GROUP, &[]);
    let mut client = server.connect();
    for (body, constraint) in [("bad", "notes_body_check"), ("unknown", "notes_body_fkey")] {
        await_sharing(&database, &mut client);
        let reply = set_notes(&mut client, body);
        assert!(reply.words().contains(constraint), "{reply}");
        let saves = database.sql("SELECT count(*), saves FROM notes GROUP BY saves ORDER BY saves");
        assert_eq!(saves, "1|0\n15|1", "{body}");
    }
}

#[test]
fn a_locked_row_holds_up_no_other_write_and_causes_no_deadlock() {
    let database = Database::start(SCHEMA);
    let server = Forebay::with_database(&database, GROUP, &["--origin-load-timeout", "60s"]);
    server.await_feed("wal");
    let (mut client, mut application) = (server.connect(), Psql::open(&database.url()));
    await_sharing(&database, &mut client);
    application.run("BEGIN; SELECT FROM notes WHERE id = 16 FOR UPDATE").expect("the row is locked");
    thread::scope(|scope| {
        let writing = scope.spawn(|| set_notes(&mut client, "new"));
        database.await_sql("SELECT count(*) FROM notes WHERE saves = 1", "15");
        application.run("SELECT FROM notes FOR UPDATE; COMMIT").expect("the application is no victim of a deadlock");
        assert_eq!(writing.join().unwrap(), Reply::ok());
    });
    assert_eq!(database.sql("SELECT DISTINCT saves FROM notes"), "1");
}

#[test]
fn a_write_with_an_unknown_outcome_is_not_repeated() {
    let database = Database::start(SCHEMA);
    // The commit waits for the test, and no time limit of Postgres applies then.
    database.sql(
        "CREATE TABLE go ();
         CREATE FUNCTION dawdle() RETURNS trigger LANGUAGE plpgsql AS
             'BEGIN WHILE NOT EXISTS (SELECT FROM go) LOOP PERFORM pg_sleep(0.01); END LOOP; RETURN NULL; END';
         CREATE CONSTRAINT TRIGGER dawdle AFTER UPDATE ON notes DEFERRABLE INITIALLY DEFERRED
             FOR EACH ROW WHEN (NEW.body = 'slow') EXECUTE FUNCTION dawdle()",
    );
    let server = start(&database, GROUP, &[]);
    let mut client = server.connect();
    let has_shared_with_slow = || {
        await_sharing(&database, &mut client);
        let before = client.figure("forebay", "origin_writes_unsure");
        assert_ne!(set_notes(&mut client, "slow"), Reply::ok());
        let unsure = client.figure("forebay", "origin_writes_unsure") - before;
        database.sql("INSERT INTO go DEFAULT VALUES");
        database.sql("SELECT FROM notes FOR UPDATE; DELETE FROM go");
        assert_eq!(database.sql("SELECT max(saves) FROM notes"), "1");
        let shared = database.sql("SELECT count(*) FROM notes WHERE xid = (SELECT xid FROM notes WHERE id = 16)");
        unsure > 1 && shared == unsure.to_string()
    };
    assert!(eventually(TIMEOUT, has_shared_with_slow), "not all writes of the transaction were unsure");
}

/// The feed reports the trigger's change with the id of the changed key's own write.
#[test]
fn a_value_that_another_write_of_the_transaction_changes_is_not_cached() {
    let database = Database::start(SCHEMA);
    database.sql(
        "CREATE FUNCTION copy() RETURNS trigger LANGUAGE plpgsql AS
             'BEGIN UPDATE notes SET body = ''copied'' WHERE xid = NEW.xid AND id <> NEW.id; RETURN NULL; END';
         CREATE TRIGGER copy AFTER UPDATE OF saves ON notes FOR EACH ROW EXECUTE FUNCTION copy()",
    );
    let server = start(&database, GROUP, &[]);
    let mut client = server.connect();
    let has_copied = || {
        assert_eq!(set_notes(&mut client, "new"), Reply::ok());
        database.sql(HAS_SHARED) == "t"
    };
    assert!(eventually(TIMEOUT, has_copied), "no writes have shared a transaction");
    assert_eq!(client.command("FOREBAY.SYNC"), Reply::ok());
    let rows = database.sql("SELECT body FROM notes ORDER BY id");
    assert!(rows.contains("copied"));
    assert_eq!(notes_of(&mut client), rows);
}
