//! No value stays old in silence.

use std::thread;
use std::time::Duration;

use forebay_redis_tests::connection::encode;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

use super::{Guest, Stall, TIMEOUT, USERS, begin, group, names};

const AUTO: &str = "invalidated_by = 'auto'";

fn assert_suspended(guest: &mut Guest, reason: &str) {
    assert_eq!(guest.client.command("FOREBAY.SYNC 0"), Reply::ok());
    assert_eq!(guest.figure("suspended_groups"), 1, "{reason}");
    assert!(eventually(TIMEOUT, || guest.node.process().output().contains(reason)), "the log lacks: {reason}");
}

#[test]
fn the_meters_show_a_feed_that_reads_nothing() {
    let mut guest = Guest::start(USERS, &names("users", "wal"), &["--feed-down-ttl", "1m"]);
    guest.get("users:1");
    let stall = Stall::of_sender(&guest.database);
    guest.database.sql("UPDATE users SET name = 'Eva' WHERE id = 1");
    assert!(eventually(TIMEOUT, || guest.figure("feed_lag_ms") > 4000));
    drop(stall);
    guest.client.await_figure("freshness_samples_stale", 2);
    guest.client.await_figure("feed_lag_ms", 0);
}

#[test]
fn the_first_read_after_a_long_pause_is_not_old() {
    let mut guest = Guest::start(USERS, &names("users", "wal"), &["--feed-down-ttl", "5s"]);
    guest.get("users:1");
    let stall = Stall::of_sender(&guest.database);
    guest.node.process().pause();
    guest.database.sql("UPDATE users SET name = 'Eva'");
    // The pause is the fault: it lasts as long as the limit.
    thread::sleep(Duration::from_secs(5));
    guest.client.send(&encode(&["GET", "users:1"])).unwrap();
    guest.node.process().resume();
    assert_eq!(guest.client.read_raw().unwrap(), b"$3\r\nEva\r\n");
    guest.client.await_figure("unfollowed_groups", 1);
    drop(stall);
    guest.await_followed();
}

#[test]
fn an_unlogged_partition_is_not_followed_by_the_log() {
    let schema = "CREATE TABLE parted (id int PRIMARY KEY, name text) PARTITION BY LIST (id)";
    let mut guest = Guest::start(&format!("{USERS} {schema}"), &(names("users", "wal") + &names("parted", "wal")), &[]);
    guest.database.sql("CREATE UNLOGGED TABLE part PARTITION OF parted DEFAULT");
    assert_suspended(&mut guest, "`public.part` is not logged");
}

#[test]
fn only_functions_that_read_no_table_are_trusted() {
    let schema = format!(
        "{USERS} CREATE EXTENSION tablefunc; CREATE EXTENSION pg_trgm; CREATE TABLE attr AS SELECT 'a' AS value;
         CREATE VIEW pivot AS SELECT * FROM crosstab('SELECT value, value, value FROM attr') t(name text, value text);
         CREATE FUNCTION liar(text, text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT value FROM attr); END';
         CREATE FUNCTION wrapper(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN LIAR($1, $1); END';
         CREATE FUNCTION honest(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN substring($1 FROM 2); END';
         CREATE FUNCTION plain() RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT value FROM attr';
         CREATE OPERATOR ### (FUNCTION = liar, LEFTARG = text, RIGHTARG = text); CREATE AGGREGATE lies(text) (SFUNC = liar, STYPE = text)"
    );
    let of = |name: &str, value: &str| group(name, &format!("SELECT {value} FROM users WHERE id = $1"), AUTO);
    let trusted = of("honest", "honest(name)") + &of("similar", "name % 'Ann'") + &of("plain", "plain()");
    let mut guest = Guest::start(&schema, &trusted, &[]);
    guest.assert_change("plain:1", "UPDATE attr SET value = 'b'", "b");
    for (function, value) in [
        ("crosstab", "(SELECT value FROM pivot)"),
        ("liar", "name ### name"),
        ("wrapper", "wrapper(name)"),
        ("lies", "lies(name)"),
        ("schema_to_xml_and_xmlschema", "schema_to_xml_and_xmlschema('public', true, true, '')::text"),
    ] {
        guest.node.apply_groups(&(trusted.clone() + &of("blind", value)));
        assert_suspended(&mut guest, &format!("the function {function}()"));
    }
}

#[test]
fn a_virtual_column_can_be_the_key() {
    let database = Database::start(USERS);
    if database.try_sql("ALTER TABLE users ADD code int GENERATED ALWAYS AS (id * 10) VIRTUAL").is_err() {
        return println!("skipped: virtual columns need PostgreSQL 18");
    }
    let load = "SELECT name FROM users WHERE code = $1";
    let groups = group("auto", load, &format!("{AUTO}\nfeed = 'notify'"))
        + &group("list", load, "invalidated_by = ['users(code; name)']\nfeed = 'notify'");
    let mut guest = Guest::of(database, &groups, &[]);
    guest.assert_change("auto:10", "UPDATE users SET name = 'Eva'", "Eva");
    guest.assert_change("list:10", "UPDATE users SET name = 'Ida'", "Ida");
    guest.assert_change("auto:10", "UPDATE users SET id = 3 WHERE id = 1", "");
    guest.assert_change("list:30", "UPDATE users SET id = 4 WHERE id = 3", "");
}

#[test]
fn a_write_from_before_a_migration_takes_effect_beside_older_transactions() {
    let schema = format!(
        "{USERS} CREATE TABLE t (LIKE users INCLUDING ALL); INSERT INTO t TABLE users; CREATE VIEW v AS TABLE users"
    );
    let mut guest = Guest::start(&schema, &names("v", "wal"), &["--audit-interval", "off"]);
    let _older = ["SELECT pg_current_xact_id()", "INSERT INTO t VALUES (9)"].map(|sql| begin(&guest.database, sql));
    let mut writer = begin(&guest.database, "SAVEPOINT one; UPDATE t SET name = 'Eva' WHERE id = 1");
    guest.database.sql("CREATE OR REPLACE VIEW v AS TABLE t");
    guest.await_followed();
    assert_eq!(guest.get("v:1"), Reply::bulk("Ann"));
    writer.run("COMMIT");
    guest.client.await_reply("GET v:1", &Reply::bulk("Eva"));
}

#[test]
fn a_barrier_notices_that_a_name_means_another_table() {
    let schema = format!(
        "CREATE SCHEMA live; CREATE SCHEMA next; ALTER ROLE ALL SET search_path = early, live, public;
         SET search_path = live; {USERS} SET search_path = next; {USERS} UPDATE users SET name = 'Eva'"
    );
    for feed in ["wal", "notify"] {
        let rules = format!("invalidated_by = ['users(id)']\nfeed = '{feed}'");
        let mut guest = Guest::start(&schema, &group("users", "SELECT name FROM users WHERE id = $1", &rules), &[]);
        guest.await_followed();
        guest.assert_change("users:1", "ALTER SCHEMA live RENAME TO old; ALTER SCHEMA next RENAME TO live", "Eva");
        guest.await_followed();
        guest.assert_change("users:1", "ALTER SCHEMA old RENAME TO early", "Ann");
    }
}

mod waiting {
    use super::*;

    #[test]
    fn an_idle_database_gets_no_write_and_its_entries_stay() {
        let schema = format!("{USERS} CREATE TABLE notes AS TABLE users");
        let database = Database::start_with(&schema, &[("autovacuum", "off")]);
        let mut guest = Guest::of(database, &(names("users", "wal") + &names("notes", "notify")), &[]);
        let mut state = || {
            (
                guest.client.command("MGET users:1 notes:1"),
                guest.figure("loads"),
                guest.database.sql("SELECT pg_current_snapshot()"),
            )
        };
        let before = state();
        // Longer than the default limit on staleness.
        thread::sleep(Duration::from_secs(12));
        assert_eq!(state(), before);
    }
}
