//! The feed starts and stays in a busy database.

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::forebay_command;

use super::{Guest, TIMEOUT, USERS, begin, group, names};

#[test]
fn the_slot_waits_for_a_long_transaction_and_names_its_session() {
    let database = Database::start(USERS);
    let open = begin(&database, "SET application_name = 'report'; SELECT pg_current_xact_id()");
    let mut guest = Guest::starting(database, &names("users", "wal"), &[]);
    guest.await_log("application 'report'");
    let waiting =
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'transactionid' AND now() - query_start > '6s'";
    guest.database.await_sql(waiting, "1");
    drop(open);
    guest.await_followed();
    guest.assert_change("users:1", "UPDATE users SET name = 'Eva'", "Eva");
}

#[test]
fn autovacuum_gives_way_to_the_feed() {
    let schema = "CREATE TABLE busy (id int PRIMARY KEY, name text) WITH (autovacuum_vacuum_cost_delay = 100,
        autovacuum_vacuum_cost_limit = 1, fillfactor = 10); INSERT INTO busy SELECT generate_series(2, 50000)";
    for feed in ["wal", "notify"] {
        let database = Database::start_with(schema, &[("autovacuum", "on"), ("autovacuum_naptime", "1")]);
        database.await_sql("SELECT count(*) FROM pg_stat_activity WHERE query ~ '^autovacuum.*busy'", "1");
        Guest::of(database, &names("busy", feed), &[]).assert_change(
            "busy:1",
            "INSERT INTO busy VALUES (1, 'Ann')",
            "Ann",
        );
    }
}

#[test]
fn idle_session_timeout_ends_no_connection() {
    let schema = format!("{USERS} CREATE TABLE notes (LIKE users); ALTER ROLE ALL SET idle_session_timeout = '2s'");
    let mut guest = Guest::start(&schema, &(names("users", "wal") + &names("notes", "notify")), &["--tables", "all"]);
    guest.assert_change("users:1", "UPDATE users SET name = 'Eva'", "Eva");
    let gaps = guest.figure("feed_notify_gaps");
    let idle =
        "SELECT count(*) > 0 FROM pg_stat_activity WHERE application_name = 'forebay' AND now() - state_change > '4s'";
    guest.database.await_sql(idle, "t");
    guest.assert_change("notes:1", "INSERT INTO notes TABLE users", "Eva");
    assert_eq!(guest.database.sql("SELECT sum(sessions_fatal) FROM pg_stat_database"), "0");
    assert_eq!(guest.figure("feed_notify_gaps"), gaps);
}

#[test]
fn a_feed_leader_ends_the_sessions_of_earlier_terms_and_no_others() {
    let database = Database::start(USERS);
    let [mut former, mut later, mut other] =
        ["forebay feed 0", "forebay feed 99999999999999999", "forebay feed reader"]
            .map(|name| begin(&database, &format!("SET application_name = '{name}'")));
    let _guest = Guest::of(database, &names("users", "notify"), &[]);
    assert_eq!(
        [&mut former, &mut later, &mut other].map(|session| session.run("SELECT").is_some()),
        [false, true, true]
    );
}

#[test]
fn a_feed_leader_of_another_database_displaces_none() {
    let database = Database::start(USERS);
    let mut other = Psql::open(&database.url());
    other.run("\\connect template1\nSET application_name = 'forebay feed 99999999999999999'").expect("it connects");
    database.await_sql("SELECT datname FROM pg_stat_activity WHERE application_name ~ '^forebay feed'", "template1");
    Guest::of(database, &names("users", "wal"), &[]).assert_change("users:1", "UPDATE users SET name = 'Eva'", "Eva");
}

#[test]
fn the_primary_answers_where_a_replica_cannot() {
    let database = Database::start(&format!("{USERS} CREATE UNLOGGED TABLE scratch AS TABLE users"));
    let replica = database.standby();
    replica.sql("SELECT pg_wal_replay_pause()");
    replica.await_sql("SELECT pg_get_wal_replay_pause_state()", "paused");
    database.sql("ALTER TABLE users ADD nick text DEFAULT 'Ann'; CREATE TABLE notes AS TABLE users");
    let mut guest =
        Guest::starting(database, &group("plain", "SELECT $1::text", ""), &["--origin-replica", &replica.url()]);
    let tables = [("users", "nick"), ("notes", "name"), ("scratch", "name")];
    guest.node.apply_groups(
        &tables
            .map(|(table, column)| group(table, &format!("SELECT {column} FROM {table} WHERE id = $1"), ""))
            .concat(),
    );
    for (table, _) in tables {
        assert_eq!(guest.get(&format!("{table}:1")), Reply::bulk("Ann"));
        assert!(guest.client.command(&format!("MGET {table}:2 {table}:3")).items().is_some());
    }
}

#[test]
fn a_table_is_served_with_its_heirs() {
    let mut guest = Guest::start(USERS, "", &["--tables", "all"]);
    guest.get("users:3");
    guest.database.sql(
        "CREATE TABLE part () INHERITS (users); CREATE TABLE sub () INHERITS (part); INSERT INTO sub VALUES (3, 'Cy')",
    );
    guest.node.await_feed("notify");
    guest.await_followed();
    assert_eq!(guest.get("users:1"), Reply::bulk(r#"{"id":1,"name":"Ann"}"#));
    guest.assert_change("users:3", "UPDATE sub SET name = 'Di'", r#"{"id":3,"name":"Di"}"#);
    guest.assert_change("users:3", "DELETE FROM users", "");
}

/// TimescaleDB has this layout: the chunks of a hypertable are heirs in a schema of the extension.
#[test]
fn the_tables_of_an_extension_are_left_out() {
    let schema = format!(
        "{USERS} CREATE EXTENSION citext; CREATE SCHEMA internal; ALTER EXTENSION citext ADD SCHEMA internal;
         CREATE TABLE metrics (id int PRIMARY KEY); CREATE TABLE internal.chunk (PRIMARY KEY (id)) INHERITS (metrics)"
    );
    let guest = Guest::start(&schema, "", &["--tables", "all", "--feed", "notify"]);
    assert_eq!(guest.database.sql("SELECT DISTINCT tgrelid::regclass FROM pg_trigger"), "users");
}

#[test]
fn a_slot_outlasts_its_node_only_while_the_database_limits_it() {
    let mut guest =
        Guest::of(Database::start_with(USERS, &[("max_slot_wal_keep_size", "-1")]), "", &["--tables", "all"]);
    let check = forebay_command()
        .args(["check", "--sql", "--tables", "all", "--origin", &guest.database.url()])
        .output()
        .unwrap();
    assert!(check.status.success() && String::from_utf8_lossy(&check.stdout).contains("uses a temporary slot"));
    let (slots, gaps) = ("SELECT temporary FROM pg_replication_slots", guest.figure("feed_wal_gaps"));
    assert_eq!(guest.database.sql(slots), "t");
    for (limit, is_temporary, name) in [("1GB", "f", "Eva"), ("-1", "t", "Ida")] {
        guest.database.sql(&format!("ALTER SYSTEM SET max_slot_wal_keep_size = '{limit}'"));
        guest.database.sql("SELECT pg_reload_conf()");
        // The feed checks the settings only while the database commits.
        let changed = format!("UPDATE users SET name = name WHERE id = 2; {slots}");
        assert!(eventually(TIMEOUT, || guest.database.sql(&changed) == is_temporary));
        let row = format!(r#"{{"id":1,"name":"{name}"}}"#);
        guest.assert_change("users:1", &format!("UPDATE users SET name = '{name}' WHERE id = 1"), &row);
    }
    assert_eq!(guest.figure("feed_wal_gaps"), gaps);
    drop(guest.node);
    guest.database.await_sql(slots, "");
}

#[test]
fn a_temporary_slot_advances_although_the_feed_may_not_confirm() {
    let settings =
        [("max_slot_wal_keep_size", "-1"), ("synchronous_standby_names", "*"), ("synchronous_commit", "local")];
    let mut guest = Guest::of(Database::start_with(USERS, &settings), &names("users", "wal"), &[]);
    let (before, gaps) = (guest.database.sql("SELECT pg_current_wal_lsn()"), guest.figure("feed_wal_gaps"));
    guest.database.sql("SELECT pg_logical_emit_message(true, 'filler', repeat('x', 17 << 20))");
    let is_advanced = format!("SELECT temporary AND confirmed_flush_lsn > '{before}' FROM pg_replication_slots");
    guest.database.await_sql(&is_advanced, "t");
    guest.assert_change("users:1", "UPDATE users SET name = 'Eva'", "Eva");
    assert_eq!((guest.figure("feed_wal_gaps"), guest.figure("feed_wal_interruptions")), (gaps, 0));
}

mod waiting {
    use super::*;

    #[test]
    fn a_table_under_vacuum_delays_no_other_and_joins_later() {
        for feed in ["wal", "notify"] {
            let database = Database::start(&format!("{USERS} CREATE TABLE busy (LIKE users INCLUDING ALL)"));
            let vacuum = begin(&database, "LOCK busy IN SHARE UPDATE EXCLUSIVE MODE");
            let mut guest = Guest::starting(database, &(names("busy", feed) + &names("users", feed)), &[]);
            assert!(
                eventually(TIMEOUT, || guest.client.command("FOREBAY.SYNC").to_string().contains("tables of group")),
                "{feed}"
            );
            drop(vacuum);
            guest.await_followed();
            guest.assert_change("busy:1", "INSERT INTO busy TABLE users", "Ann");
        }
    }
}
