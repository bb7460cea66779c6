//! Reads hit outside transactions, and in READ COMMITTED ones until their first write or table
//! lock.

use forebay_redis_tests::learned::LEARNING_TIME;
use forebay_redis_tests::port::Stage;
use forebay_redis_tests::port::client::Request;
use forebay_redis_tests::process::eventually;

use super::{ITEMS, READ, RESTORE, WRITES};

#[test]
fn a_transaction_hits_until_it_writes_and_then_reads_its_own_write() {
    let stage = Stage::start(ITEMS);
    let (port, mut client) = (stage.port, stage.port.connect());
    let begins = ["BEGIN", "START TRANSACTION ISOLATION LEVEL READ COMMITTED", "begin; savepoint early"];
    for (write, begin) in WRITES.iter().zip(begins.iter().cycle()) {
        client.sql(begin);
        assert_eq!(port.await_hit(&mut client, READ).0.last(), Some(&(b'Z', b"T".to_vec())));
        client.sql(write);
        client.sql("SAVEPOINT late; ROLLBACK TO late");
        assert_eq!(port.assert_relayed(&mut client, READ).text(), "new", "{write}");
        client.sql("ROLLBACK");
        assert_eq!(port.await_hit(&mut client, READ).text(), "old");
    }
}

#[test]
fn a_table_lock_or_an_error_ends_the_hits_of_a_transaction() {
    let stage = Stage::start(ITEMS);
    let (port, mut client) = (stage.port, stage.port.connect());
    for (statement, answer) in [("LOCK TABLE items", "old"), ("SHOW no_such_setting", "25P02")] {
        port.await_hit(&mut client, READ);
        client.sql("BEGIN");
        client.attempt(statement);
        assert!(port.assert_relayed(&mut client, READ).text().starts_with(answer), "{statement}");
        client.sql("ROLLBACK");
    }
}

#[test]
fn a_stricter_transaction_keeps_its_snapshot() {
    let stage = Stage::start(ITEMS);
    let (port, mut client, mut writer) = (stage.port, stage.port.connect(), stage.port.connect());
    let strict_default = "SET default_transaction_isolation = serializable";
    for statements in [
        &["BEGIN ISOLATION LEVEL REPEATABLE READ"][..],
        &["START TRANSACTION READ ONLY, ISOLATION LEVEL SERIALIZABLE"],
        &["BEGIN", "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"],
        &["BEGIN", "SET transaction_isolation = 'repeatable read'"],
        &["BEGIN ISOLATION LEVEL REPEATABLE READ", "COMMIT AND CHAIN"],
        &["SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL REPEATABLE READ", "BEGIN"],
        // The session's facts are first needed in a transaction that does not have its default
        // level.
        &[strict_default, "BEGIN ISOLATION LEVEL READ COMMITTED", READ, READ, "COMMIT", "BEGIN"],
    ] {
        writer.sql(RESTORE);
        port.await_hit(&mut client, READ);
        for statement in statements {
            client.sql(statement);
        }
        assert_eq!(port.assert_relayed(&mut client, READ).text(), "old", "{statements:?}");
        writer.sql(WRITES[0]);
        assert_eq!(port.assert_relayed(&mut client, READ).text(), "old", "{statements:?}");
        client.sql("COMMIT; RESET ALL");
    }
}

#[test]
fn a_write_skew_fails_where_the_default_level_is_serializable() {
    let stage =
        Stage::start(&format!("{ITEMS} ALTER DATABASE postgres SET default_transaction_isolation = serializable"));
    let (mut clients, count) =
        ([stage.port.connect(), stage.port.connect()], "SELECT count(*) FROM items WHERE name = 'old'");
    for client in &mut clients {
        client.sql("BEGIN ISOLATION LEVEL READ COMMITTED");
        stage.port.await_hit(client, count);
        client.sql("COMMIT");
    }
    for (client, id) in clients.iter_mut().zip(1..) {
        assert_eq!((client.sql("BEGIN"), client.sql(count)).1, "5");
        client.sql(&format!("UPDATE items SET name = 'new' WHERE id = {id}"));
    }
    let [first, second] = clients.map(|mut client| client.attempt("COMMIT"));
    assert!(first.is_empty() && second.starts_with("40001"), "{first} {second}");
}

#[test]
fn postgres_begins_a_transaction_at_its_first_relayed_statement() {
    let stage = Stage::start(ITEMS);
    let (port, mut client, mut direct) = (stage.port, stage.port.connect(), stage.direct());
    let state = format!("SELECT state FROM pg_stat_activity WHERE pid = {}", client.sql("SELECT pg_backend_pid()"));
    port.await_hit(&mut client, READ);
    let extended = |sql| Request::extended(sql, &[], [0, 0]);
    for begin in [
        "BEGIN READ ONLY".into(),
        extended("START TRANSACTION READ ONLY"),
        Request::from("BEGIN READ ONLY").query(READ),
    ] {
        let is_deferred = || {
            client.sql("ROLLBACK");
            client.exchange(&begin);
            client.sql(READ);
            stage.database.sql(&state) == "idle"
        };
        assert!(eventually(LEARNING_TIME, is_deferred), "{begin:?}");
        direct.exchange(&begin);
        for request in [WRITES[0].into(), READ.into(), extended("COMMIT"), begin, extended("END"), "END".into()] {
            assert_eq!(client.exchange(&request), direct.exchange(&request), "{request:?}");
        }
    }
    assert_eq!(direct.sql(READ), "old");
}

#[test]
fn a_session_with_an_idle_timeout_begins_its_transactions_at_once() {
    let stage = Stage::start(ITEMS);
    let mut client = stage.port.connect();
    client.sql("SET idle_in_transaction_session_timeout = '1h'");
    let state = format!("SELECT state FROM pg_stat_activity WHERE pid = {}", client.sql("SELECT pg_backend_pid()"));
    stage.port.await_hit(&mut client, READ);
    client.sql("BEGIN");
    stage.database.await_sql(&state, "idle in transaction");
}

#[test]
fn a_hit_before_a_prepared_begin_takes_no_snapshot_in_the_transaction() {
    let stage = Stage::start(ITEMS);
    let mut client = stage.port.connect();
    let strict = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ";
    client.exchange(&Request::default().parse("begin", "BEGIN", &[]).parse("strict", strict, &[]).sync());
    stage.port.await_hit(&mut client, Request::extended(READ, &[], [0, 0]));
    for name in ["begin", "strict"] {
        assert_eq!(
            client.exchange(&Request::default().bind("", name, &[], [0, 0]).execute("", 0).sync()).error(),
            None
        );
    }
}
