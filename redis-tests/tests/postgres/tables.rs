//! With `--tables`, a node serves the tables of a database, and needs no groups file. It selects
//! the best change feed that the database allows.

use std::process::Output;
use std::time::Duration;

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, forebay_command};

use crate::node::sqlite_feed::sqlite;

/// How long a node may take to log a line.
const TIMEOUT: Duration = Duration::from_secs(30);

const SCHEMA: &str = r#"
CREATE ROLE reader LOGIN;
CREATE TABLE users (id int PRIMARY KEY, name text);
INSERT INTO users VALUES (1, 'Bob'), (42, 'Ann');
CREATE TABLE stock (pieces int, id bigint, shop text, PRIMARY KEY (shop, id) INCLUDE (pieces));
INSERT INTO stock VALUES (7, 1, 'north'), (8, 1, 'south');
CREATE TABLE pages (url text PRIMARY KEY, icon bytea);
INSERT INTO pages VALUES ('http://a.example', 'icon');
CREATE TABLE "Order {items}" ("Line no" int PRIMARY KEY, "from" text);
INSERT INTO "Order {items}" VALUES (1, 'here');
CREATE TABLE "order" ("from" int PRIMARY KEY, name text);
INSERT INTO "order" VALUES (1, 'first');
CREATE TABLE hosts (address inet PRIMARY KEY, name text);
INSERT INTO hosts VALUES ('10.0.0.1', 'db');
CREATE TABLE events (id int, day date, name text, PRIMARY KEY (day, id)) PARTITION BY RANGE (day);
CREATE TABLE events_2026 PARTITION OF events FOR VALUES FROM ('2026-01-01') TO ('2027-01-01');
INSERT INTO events VALUES (1, '2026-05-01', 'fair');
CREATE SCHEMA app;
CREATE TABLE app.users (id int PRIMARY KEY, name text);
INSERT INTO app.users VALUES (42, 'Eve');
CREATE TABLE log (line text);
CREATE TABLE "a:b" (id int PRIMARY KEY);
CREATE VIEW names AS SELECT name FROM users;
GRANT USAGE ON SCHEMA app TO reader;
GRANT SELECT ON ALL TABLES IN SCHEMA public, app TO reader;
"#;

/// Each entry has a command that reads a row, the expected row, an UPDATE or INSERT, and the row
/// after this statement.
const ROWS: [(&str, &str, &str, &str); 9] = [
    (
        "GET users:42",
        r#"{"id":42,"name":"Ann"}"#,
        "UPDATE users SET name = 'Eva' WHERE id = 42",
        r#"{"id":42,"name":"Eva"}"#,
    ),
    (
        "GET stock:north:1",
        r#"{"pieces":7,"id":1,"shop":"north"}"#,
        "UPDATE stock SET pieces = 6 WHERE shop = 'north'",
        r#"{"pieces":6,"id":1,"shop":"north"}"#,
    ),
    (
        "GET pages:http://a.example",
        r#"{"url":"http://a.example","icon":"aWNvbg=="}"#,
        "UPDATE pages SET icon = NULL",
        r#"{"url":"http://a.example","icon":null}"#,
    ),
    (
        "GET 'Order {items}:1'",
        r#"{"Line no":1,"from":"here"}"#,
        r#"UPDATE "Order {items}" SET "from" = 'there'"#,
        r#"{"Line no":1,"from":"there"}"#,
    ),
    (
        "GET order:1",
        r#"{"from":1,"name":"first"}"#,
        r#"UPDATE "order" SET name = 'last'"#,
        r#"{"from":1,"name":"last"}"#,
    ),
    (
        "GET hosts:10.0.0.1",
        r#"{"address":"10.0.0.1","name":"db"}"#,
        "UPDATE hosts SET name = 'old db'",
        r#"{"address":"10.0.0.1","name":"old db"}"#,
    ),
    (
        "GET events:2026-05-01:1",
        r#"{"id":1,"day":"2026-05-01","name":"fair"}"#,
        "UPDATE events SET name = 'market'",
        r#"{"id":1,"day":"2026-05-01","name":"market"}"#,
    ),
    ("GET app.users:42", r#"{"id":42,"name":"Eve"}"#, "UPDATE app.users SET name = 'Ada'", r#"{"id":42,"name":"Ada"}"#),
    ("GET users:43", "", "INSERT INTO users VALUES (43, 'Joe')", r#"{"id":43,"name":"Joe"}"#),
];

#[test]
fn every_table_is_served_and_an_update_is_seen() {
    let database = Database::start(SCHEMA);
    let mut server = start(&database.url(), &["--tables", "all"]);
    server.await_feed("wal");
    assert_rows_and_updates(&database, &mut server.connect());
    for line in [
        "changes of app.users, Order {items}, events, hosts, order, pages, stock, users come from the write-ahead log",
        "`public.log` has no primary key",
        "`public.\"a:b\"` has a `.` or a `:` in its name",
    ] {
        await_log(&mut server, line);
    }
    let log = server.process().output();
    assert!(
        !log.contains("events_2026") && !log.contains("names"),
        "the log lists a partition or a view as a table: {log}"
    );
    assert_eq!(server.connect().command("GET events_2026:2026-05-01:1"), Reply::NilBulk);
}

#[test]
fn triggers_report_changes_if_wal_level_is_not_logical() {
    let mut database = Database::start(SCHEMA);
    database.sql("ALTER SYSTEM SET wal_level = 'replica'");
    database.stop();
    database.start_again();
    let mut server = start(&database.url(), &["--tables", "all"]);
    server.await_feed("notify");
    assert_rows_and_updates(&database, &mut server.connect());
    await_log(&mut server, "come from triggers (feed \"notify\"); `forebay check` shows how to do without them\n");
    assert!(!server.process().output().contains("wal_level"));
    let checked = succeed(&run(&["check", "--origin", &database.url(), "--tables", "all"]));
    assert!(checked.contains("ALTER SYSTEM SET wal_level = 'logical'"), "{checked}");
}

#[test]
fn missing_replication_rights_lead_to_short_ttls_and_sql_in_the_log() {
    let database = Database::start(SCHEMA);
    let mut server = start(&as_reader(&database), &["--tables", "users"]);
    let mut client = server.connect();
    assert_eq!(client.command("GET users:42"), Reply::bulk(r#"{"id":42,"name":"Ann"}"#));
    let Reply::Integer(ttl) = client.command("PTTL users:42") else { panic!("a ttl is a number") };
    assert!((1..=6_000).contains(&ttl), "{ttl} ms");
    database.sql("UPDATE users SET name = 'Eva' WHERE id = 42");
    client.await_reply("GET users:42", &Reply::bulk(r#"{"id":42,"name":"Eva"}"#));
    await_log(&mut server, "CREATE PUBLICATION forebay FOR TABLE public.users");
    await_log(&mut server, "ALTER ROLE reader REPLICATION");
    // These are the statements from the log. No others are necessary.
    database.sql("CREATE PUBLICATION forebay FOR TABLE public.users WITH (publish_via_partition_root = true)");
    database.sql("ALTER ROLE reader REPLICATION");
    let server = start(&as_reader(&database), &["--tables", "users"]);
    server.await_feed("wal");
}

#[test]
fn current_reads_of_tables_miss_no_commit() {
    let database = Database::start(SCHEMA);
    let server = start(&database.url(), &["--tables", "all", "--tables-reads", "current"]);
    server.await_feed("wal");
    let mut client = server.connect();
    database.sql("CREATE TABLE later (id int PRIMARY KEY, name text); INSERT INTO later VALUES (42, 'Ann')");
    for table in ["users", "later"] {
        let get = format!("GET {table}:42");
        client.await_reply(&get, &Reply::bulk(r#"{"id":42,"name":"Ann"}"#));
        for name in 0..5 {
            // The feed gets such a commit only when the log is flushed, so a cached read misses it.
            database.sql(&format!("SET synchronous_commit = off; UPDATE {table} SET name = '{name}'"));
            assert_eq!(client.command(&get), Reply::bulk(&format!(r#"{{"id":42,"name":"{name}"}}"#)));
        }
    }
}

#[test]
fn current_reads_of_a_table_without_a_feed_are_refused() {
    let database = Database::start(SCHEMA);
    let output = run(&["check", "--origin", &as_reader(&database), "--tables", "users", "--tables-reads", "current"]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && errors.contains("no feed can follow users"), "{errors}");
    assert!(errors.contains("ALTER ROLE reader REPLICATION"), "{errors}");
}

#[test]
fn suggested_groups_serve_the_same_values() {
    let database = Database::start(SCHEMA);
    let mut server = start(&database.url(), &["--tables", "all"]);
    server.await_feed("wal");
    let suggested = succeed(&run(&["groups", "suggest", "--origin", &database.url()]));
    assert!(suggested.contains("# - `public.log` has no primary key") && suggested.contains("key = \"users:{id}\""));
    let file = server.process().directory().join("suggested.toml").display().to_string();
    std::fs::write(&file, &suggested).expect("a file");
    let checked = succeed(&run(&["check", "--origin", &database.url(), "--groups", &file]));
    assert!(checked.ends_with("ok: the origin answers, and 8 groups are prepared\n"), "{checked}");
    // The file has exactly the groups that the node uses, but derives their rules.
    let node = format!("127.0.0.1:{}", server.ports().peer);
    let applied = succeed(&run(&["groups", "apply", &file, "--node", &node]));
    assert_eq!((applied.matches("changed  ").count(), applied.lines().count()), (8, 9), "{applied}");
    let other = start(&database.url(), &["--groups", &file, "--feed-name", "other"]);
    other.await_feed("wal");
    assert_rows_and_updates(&database, &mut other.connect());
    for (get, _, _, updated) in ROWS {
        server.connect().await_reply(get, &Reply::bulk(updated));
    }
}

#[test]
fn a_group_in_the_file_takes_precedence_over_a_table_with_the_same_name_or_keys() {
    let database = Database::start(SCHEMA);
    let groups = "tables = 'all'\n\
        [[group]]\nname = 'names'\nkey = 'users:{id}'\nload = 'SELECT name FROM users WHERE id = $1'\nas = 'string'\n\
        [[group]]\nname = 'hosts'\nkey = 'host:{ip}'\nload = 'SELECT name FROM hosts WHERE host(address) = $1'\nas = 'string'\n";
    let options = ForebayOptions::in_front_of(&database.url(), groups);
    let mut server = Forebay::start(options).unwrap_or_else(|error| panic!("{error}"));
    let mut client = server.connect();
    for (get, expected) in [
        ("GET users:42", Reply::bulk("Ann")),
        ("GET app.users:42", Reply::bulk(r#"{"id":42,"name":"Eve"}"#)),
        ("GET host:10.0.0.1", Reply::bulk("db")),
        ("GET hosts:10.0.0.1", Reply::NilBulk),
    ] {
        assert_eq!(client.command(get), expected, "{get}");
    }
    await_log(&mut server, "`public.users` is left to your group \"names\" with the keys `users:{id}`");
    await_log(&mut server, "`public.hosts` is left to your group \"hosts\" with the keys `host:{ip}`");
}

#[test]
fn check_changes_nothing_and_reports_feeds_and_groups() {
    let database = Database::start(SCHEMA);
    let check = |flags: &[&str]| run(&[&["check", "--origin", &database.url(), "--tables", "all"], flags].concat());
    let verdict = succeed(&check(&[]));
    assert!(verdict.contains("come from the write-ahead log") && verdict.lines().count() <= 5, "{verdict}");
    database.sql(&format!("BEGIN; {}\nROLLBACK", succeed(&check(&["--sql"]))));
    let checked = succeed(&check(&["--verbose"]));
    assert!(checked.contains("  group \"stock\": stock:{shop}:{id} as json\n"), "{checked}");
    let checked =
        succeed(&run(&["check", "--sql", "--verbose", "--origin", &as_reader(&database), "--tables", "users"]));
    assert!(checked.contains("are seen after 5s") && checked.contains("CREATE PUBLICATION forebay"), "{checked}");
    let made = "SELECT (SELECT count(*) FROM pg_publication) + (SELECT count(*) FROM pg_replication_slots) \
                + (SELECT count(*) FROM pg_trigger WHERE NOT tgisinternal)";
    assert_eq!(database.sql(made), "0");
}

#[test]
fn tables_that_cannot_be_served_are_refused_by_name() {
    let database = Database::start(SCHEMA);
    for (tables, problem, hint) in [
        ("log", "`public.log` has no primary key", "ALTER TABLE public.log ADD PRIMARY KEY"),
        ("nowhere", "there is no table `nowhere`", "forebay groups suggest"),
        ("user", "there is no table `user`", "did you mean `users`?"),
        ("names", "`public.names` is a view", "groups file"),
        ("events_2026", "`public.events_2026` is a partition", "partition of"),
        ("\"a:b\"", "`public.\"a:b\"` has a `.` or a `:` in its name", "groups file"),
        ("pg_stat_statements", "`public.pg_stat_statements` is a view", "groups file"),
    ] {
        let url = database.url();
        for task in ["check", "node"] {
            let ports = ["--port", "--direct-port", "--http-port", "--metrics-port", "--peer-port", "--raft-port"];
            let ports = ports.into_iter().flat_map(|flag| [flag, "0"]);
            let arguments: Vec<&str> =
                [task, "--origin", &url, "--tables", tables, "--data-dir", ""].into_iter().chain(ports).collect();
            let output = run(&arguments);
            let complaint = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success(), "{task} --tables {tables}");
            assert!(complaint.contains(problem) && complaint.contains(hint), "{task}: {complaint}");
        }
    }
}

#[test]
fn a_node_waits_for_its_database() {
    let mut database = Database::start(SCHEMA);
    database.stop();
    let url = database.url();
    std::thread::scope(|scope| {
        let server = scope.spawn(|| start(&url, &["--tables", "users"]));
        database.start_again();
        let server = server.join().expect("the node starts");
        assert_eq!(server.connect().command("GET users:42"), Reply::bulk(r#"{"id":42,"name":"Ann"}"#));
    });
}

#[test]
fn settings_that_have_no_effect_are_reported_at_the_start() {
    let database = Database::start(SCHEMA);
    let args = ["--origin".to_owned(), database.url()].to_vec();
    let env = vec![("FOREBAY_COLOUR".to_owned(), "blue".to_owned())];
    let mut server = Forebay::start(ForebayOptions { args, env, ..ForebayOptions::default() })
        .unwrap_or_else(|error| panic!("{error}"));
    await_log(&mut server, "FOREBAY_COLOUR: there is no such setting: it has no effect");
    await_log(&mut server, "--origin: no group says which keys to load");
    await_log(&mut server, "give --tables all to serve every table with a primary key, or --groups FILE");
}

#[test]
fn entries_of_sqlite_tables_expire_after_seconds() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("shop.db");
    sqlite(
        &file,
        "CREATE TABLE \"Users\" (id INTEGER PRIMARY KEY, name TEXT, icon BLOB); CREATE TABLE log (line TEXT); \
         INSERT INTO \"Users\" VALUES (42, 'Ann', x'ff');",
    );
    let url = format!("sqlite://{}", file.display());
    let mut server = start(&url, &["--tables", "all"]);
    let mut client = server.connect();
    assert_eq!(client.command("GET Users:42"), Reply::bulk(r#"{"id":42,"name":"Ann","icon":"FF"}"#));
    sqlite(&file, "UPDATE \"Users\" SET name = 'Eva'");
    client.await_reply("GET Users:42", &Reply::bulk(r#"{"id":42,"name":"Eva","icon":"FF"}"#));
    await_log(&mut server, "SQLite does not report changes");
    assert_eq!(sqlite(&file, "SELECT count(*) FROM sqlite_master"), "2", "Forebay adds nothing to the file unasked");
    await_log(&mut server, "`main.log` has no primary key");
}

/// Reads each row, changes it, and waits until the new row is read.
fn assert_rows_and_updates(database: &Database, client: &mut Connection) {
    for (get, row, update, updated) in ROWS {
        let expected = if row.is_empty() { Reply::NilBulk } else { Reply::bulk(row) };
        assert_eq!(client.command(get), expected, "{get}");
        database.sql(update);
        client.await_reply(get, &Reply::bulk(updated));
    }
}

fn start(url: &str, args: &[&str]) -> Forebay {
    let args = ["--origin", url].iter().chain(args).map(|arg| (*arg).to_owned()).collect();
    Forebay::start(ForebayOptions { args, ..ForebayOptions::default() }).unwrap_or_else(|error| panic!("{error}"))
}

fn as_reader(database: &Database) -> String {
    database.url().replace("postgres@", "reader@")
}

fn await_log(server: &mut Forebay, line: &str) {
    let process = server.process();
    assert!(eventually(TIMEOUT, || process.output().contains(line)), "the log lacks: {line}\n{}", process.output());
}

fn run(arguments: &[&str]) -> Output {
    forebay_command().args(arguments).output().expect("forebay runs")
}

/// Asserts that a command has succeeded, and returns its output.
fn succeed(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}
