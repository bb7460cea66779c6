//! `--tables` follows migrations, leaves out what it is told to, and respects rights and policies.

use std::time::Duration;

use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, forebay_command};

use crate::postgres::feeds::sync::SYNC;

const TIMEOUT: Duration = Duration::from_secs(30);

const SHOP: &str = r#"
CREATE ROLE app LOGIN REPLICATION; GRANT ALL ON DATABASE postgres TO app; GRANT ALL ON SCHEMA public TO app;
CREATE SCHEMA auth AUTHORIZATION app; SET ROLE app;
CREATE TABLE users (id int PRIMARY KEY, email text UNIQUE, password text, refresh_token text);
CREATE TABLE orders (id int PRIMARY KEY, user_id int REFERENCES users, total int);
CREATE TABLE auth.sessions (id int PRIMARY KEY);
INSERT INTO users VALUES (1, 'ann@x', 'p', 't'); INSERT INTO orders VALUES (2, 1, 20), (1, 1, 10); INSERT INTO auth.sessions VALUES (1);
"#;

fn as_app(database: &Database) -> String {
    database.url().replace("postgres@", "app@")
}

fn start(url: &str, tables: &str, alone: bool) -> (Forebay, Connection) {
    let args = ["--origin", url, "--tables", tables].map(str::to_owned).to_vec();
    let server = Forebay::start(ForebayOptions { args, alone, ..ForebayOptions::default() });
    let server = server.unwrap_or_else(|error| panic!("{error}"));
    let client = server.connect();
    (server, client)
}

fn await_log(server: &mut Forebay, words: &str) {
    assert!(eventually(TIMEOUT, || server.process().output().contains(words)), "the log lacks {words}");
}

/// The success of a command, and all its output.
fn run(args: &[&str]) -> (bool, String) {
    let output = forebay_command().args(args).output().expect("forebay runs");
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).expect("text"))
}

fn get_after_sync(client: &mut Connection, key: &str) -> Reply {
    assert_eq!(client.command(SYNC), Reply::ok());
    client.command(&format!("GET '{key}'"))
}

#[test]
fn groups_follow_migrations_from_an_empty_database_on() {
    for alone in [false, true] {
        let database = Database::start("SELECT");
        let (mut server, mut client) = start(&database.url(), "all", alone);
        database.sql("CREATE TABLE users (id int PRIMARY KEY, name text); INSERT INTO users VALUES (1, 'Ann')");
        client.await_reply("GET users:1", &Reply::bulk(r#"{"id":1,"name":"Ann"}"#));
        await_log(&mut server, "--tables serves a new table");

        database.sql("ALTER TABLE users ADD avatar bytea; UPDATE users SET avatar = decode(repeat('00', 60), 'hex')");
        let row = format!(r#"{{"id":1,"name":"Ann","avatar":"{}"}}"#, "A".repeat(80));
        assert_eq!(get_after_sync(&mut client, "users:1"), Reply::bulk(&row));
        database.sql("ALTER TABLE users DROP name, ADD age int DEFAULT 7; UPDATE users SET avatar = NULL");
        let row = Reply::bulk(r#"{"id":1,"avatar":null,"age":7}"#);
        assert_eq!(get_after_sync(&mut client, "users:1"), row);

        database.sql("ALTER TABLE users RENAME TO people");
        client.await_reply("GET people:1", &row);
        client.await_reply("GET users:1", &Reply::NilBulk);
        database.sql("ALTER TABLE people DROP CONSTRAINT users_pkey, ADD PRIMARY KEY (age, id)");
        client.await_reply("GET people:7:1", &row);
        database.sql("DELETE FROM people");
        assert_eq!(get_after_sync(&mut client, "people:7:1"), Reply::NilBulk);
    }
}

#[test]
fn a_time_comes_last_in_a_key_and_a_change_removes_the_keys_of_its_id() {
    let database = Database::start(
        "CREATE TABLE events (at timestamp, id int, n int, PRIMARY KEY (at, id)); \
         INSERT INTO events VALUES ('2026-05-01 12:00', 1, 0), ('2026-05-01 12:00', 2, 0)",
    );
    let (_server, mut client) = start(&database.url(), "all", false);
    let keys = ["events:1:2026-05-01T12:00:00", "events:1:2026-05-01 12:00:00", "events:2:2026-05-01T12:00:00"];
    assert!(keys.iter().all(|key| get_after_sync(&mut client, key).words().contains(r#""n":0"#)));
    database.sql("UPDATE events SET n = 1 WHERE id = 1");
    assert!(keys[..2].iter().all(|key| get_after_sync(&mut client, key).words().contains(r#""n":1"#)));
    assert_eq!(client.figure("forebay", "invalidated_entries"), 2);
}

#[track_caller]
fn await_withheld(client: &mut Connection, key: &str, words: &str) {
    let mut reply = Reply::NilBulk;
    let is_withheld = eventually(TIMEOUT, || {
        reply = client.command(&format!("GET {key}"));
        reply.is_error("ORIGINERR") && reply.words().contains("is not served") && reply.words().contains(words)
    });
    assert!(is_withheld, "{key} -> {reply}");
}

#[test]
fn secrets_and_tables_with_policies_are_left_out_unless_they_are_named() {
    let database = Database::start(&format!("{SHOP} ALTER TABLE auth.sessions ENABLE ROW LEVEL SECURITY"));
    let (server, mut client) = start(&as_app(&database), "all", false);
    assert_eq!(client.command("GET users:1"), Reply::bulk(r#"{"id":1,"email":"ann@x"}"#));
    await_withheld(&mut client, "auth.sessions:1", "row-level security");
    assert_eq!(client.command("GET auth.sessions:active"), Reply::NilBulk);
    let (is_right, output) = run(&["check", "--origin", &as_app(&database), "--tables", "all"]);
    assert!(is_right && output.contains("+public.users.password") && output.contains("row-level security"), "{output}");

    database.sql("ALTER TABLE orders ADD api_key text DEFAULT 'hunter2', ADD max_tokens int DEFAULT 7");
    assert!(eventually(TIMEOUT, || {
        client.command("DEL orders:1");
        let row = client.command("GET orders:1").words();
        assert!(!row.contains("hunter2"), "{row}");
        row == r#"{"id":1,"user_id":1,"total":10,"max_tokens":7}"#
    }));
    database.sql("ALTER TABLE orders ENABLE ROW LEVEL SECURITY");
    await_withheld(&mut client, "orders:1", "row-level security");
    drop(server);

    let (_server, mut client) = start(&as_app(&database), "all,auth.sessions,+users.refresh_token", false);
    assert_eq!(client.command("GET users:1"), Reply::bulk(r#"{"id":1,"email":"ann@x","refresh_token":"t"}"#));
    assert_eq!(client.command("GET auth.sessions:1"), Reply::bulk(r#"{"id":1}"#));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn exclusions_outlast_renamings_and_restarts_on_all_nodes() {
    let database = Database::start(SHOP);
    let options = ClusterOptions { nodes: 2, ..ClusterOptions::with("--tables all,-auth.*,-users.email") };
    let mut cluster = Cluster::start(options.in_front_of(&database.url(), ""));
    assert_eq!(cluster.nodes[0].connect().command("GET auth.sessions:1"), Reply::NilBulk);
    database.sql(
        "ALTER TABLE users RENAME email TO contact; ALTER TABLE users RENAME password TO hash; \
         ALTER TABLE users RENAME TO people; ALTER SCHEMA auth RENAME TO a; \
         INSERT INTO people SELECT n, n, 'p', 't' FROM generate_series(2, 20) n",
    );
    for is_restarted in [false, true] {
        if is_restarted {
            cluster.nodes[1].terminate();
            assert!(cluster.nodes[1].await_end().success());
            cluster.nodes[1].restart();
            cluster.await_settled();
        }
        let mut client = cluster.nodes[1].connect();
        for id in 1..=20 {
            client.await_reply(&format!("GET people:{id}"), &Reply::bulk(&format!(r#"{{"id":{id}}}"#)));
            await_withheld(&mut client, &format!("a.sessions:{id}"), "renamed from the excluded `auth.*`");
        }
    }
}

#[test]
fn an_exclusion_covers_the_tables_that_share_its_rows() {
    let database = Database::start(
        "CREATE TABLE events (id int PRIMARY KEY, note text) PARTITION BY LIST (id);
         CREATE TABLE events_1 PARTITION OF events FOR VALUES IN (1); CREATE TABLE events_2 PARTITION OF events FOR VALUES IN (2);
         CREATE TABLE people (id int PRIMARY KEY, wage int); CREATE TABLE staff (PRIMARY KEY (id)) INHERITS (people);
         INSERT INTO events VALUES (1, 'one'), (2, 'two'); INSERT INTO staff VALUES (1, 100)",
    );
    let (_server, mut client) = start(&database.url(), "all,-events_1,-events.note,-people.wage", true);
    assert_eq!(client.command("GET staff:1"), Reply::bulk(r#"{"id":1}"#));
    await_withheld(&mut client, "events:1", "`events_1`");
    database.sql("ALTER TABLE events DETACH PARTITION events_1; ALTER TABLE events DETACH PARTITION events_2");
    client.await_reply("GET events_2:2", &Reply::bulk(r#"{"id":2}"#));
    assert_eq!(client.command("MGET events:1 events_1:1"), Reply::Array(vec![Reply::NilBulk; 2]));
}

#[test]
fn nothing_is_served_beside_an_exclusion_without_a_match() {
    let database = Database::start("SELECT");
    let (server, mut client) = start(&database.url(), "all,-cards.numbr,-*.pin?", false);
    database.sql("CREATE TABLE cards (id int PRIMARY KEY, number text); INSERT INTO cards VALUES (1, '')");
    await_withheld(&mut client, "cards:1", "did you mean the column number?");
    database.sql("ALTER TABLE cards RENAME number TO numbr; ALTER TABLE cards ADD pin int");
    client.await_reply("GET cards:1", &Reply::bulk(r#"{"id":1}"#));
    drop(server);

    database.sql(SHOP);
    let check = |args: &[&str]| run(&[&["check", "--origin", &database.url()], args].concat());
    let (is_right, output) = check(&["--tables", "auth.*", "--verbose"]);
    assert!(is_right && output.contains("auth.sessions:{id}") && !output.contains("users:"), "{output}");
    for (args, words) in [
        (&["--tables", "all,-users.emai"][..], "did you mean the column email?"),
        (&["--tables", "all,-user.email"], "did you mean the table users?"),
        (&["--queries", "--queries-exclude", "ordrs"], "did you mean the table orders?"),
    ] {
        let (is_right, output) = check(args);
        assert!(!is_right && output.contains(words), "{output}");
        let started = Forebay::start(ForebayOptions::with(&[&["--origin", &database.url()], args].concat()));
        assert!(started.is_err_and(|error| error.to_string().contains(words)), "{args:?}");
    }

    database.sql("CREATE ROLE reader LOGIN; GRANT SELECT (id, email) ON users TO reader");
    let (_server, mut client) = start(&database.url().replace("postgres@", "reader@"), "users", false);
    assert_eq!(client.command("GET users:1"), Reply::bulk(r#"{"id":1,"email":"ann@x"}"#));
}

#[test]
fn policies_are_followed_and_a_table_without_visible_rows_is_refused() {
    let database = Database::start(SHOP);
    database.sql(
        "ALTER TABLE orders ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
         CREATE POLICY own ON orders USING (user_id IN (SELECT id FROM users WHERE email IS NOT NULL)); \
         ALTER TABLE auth.sessions ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
    );
    let (_server, mut client) = start(&as_app(&database), "all,orders", false);
    assert!(!get_after_sync(&mut client, "orders:1").is_nil());
    database.sql("UPDATE users SET email = NULL");
    assert_eq!(get_after_sync(&mut client, "orders:1"), Reply::NilBulk);

    let explained = client.call(&["FOREBAY.EXPLAIN", "auth.sessions:1"]).expect("a reply");
    assert!(String::from_utf8_lossy(&explained).contains("row-level security"));
    let (is_right, output) = run(&["check", "--origin", &as_app(&database), "--tables", "auth.sessions"]);
    assert!(!is_right && output.contains("hides all rows"), "{output}");
}

#[test]
fn suggested_groups_find_rows_by_their_other_keys_and_leave_the_tables_served() {
    let database = Database::start(SHOP);
    let (is_right, suggested) = run(&["groups", "suggest", "--origin", &database.url(), "--tables", "public.*"]);
    assert!(is_right && suggested.contains("`password` and `refresh_token`"), "{suggested}");
    assert_eq!(suggested.matches("invalidated_by = \"auto\"").count(), 4, "{suggested}");
    let (mut server, mut client) = start(&database.url(), "auth.*", false);
    let file = server.process().directory().join("suggested.toml");
    std::fs::write(&file, suggested.replace("as = \"json\"", "as = \"JSON\"")).expect("the file is written");
    let dry_run = server.administer(&["groups", "apply", "--dry-run", &file.to_string_lossy()]).expect("a dry run");
    assert!(dry_run.contains("new      users_by_email") && !dry_run.contains("removed"), "{dry_run}");
    assert_eq!(client.command("GET users:1"), Reply::NilBulk);

    server.administer(&["groups", "apply", &file.to_string_lossy()]).expect("the groups are valid");
    assert_eq!(client.command("GET auth.sessions:1"), Reply::bulk(r#"{"id":1}"#));
    assert_eq!(client.command("GET users_by_email:ann@x"), client.command("GET users:1"));
    let orders = r#"[{"id":1,"user_id":1,"total":10},{"id":2,"user_id":1,"total":20}]"#;
    assert_eq!(get_after_sync(&mut client, "orders_by_user_id:1"), Reply::bulk(orders));
    database.sql("DELETE FROM orders");
    assert_eq!(get_after_sync(&mut client, "orders_by_user_id:1"), Reply::bulk("[]"));
}

#[test]
fn sync_names_a_table_that_no_feed_can_follow() {
    let database = Database::start(&format!(
        "{SHOP} RESET ROLE; CREATE TABLE logs (id int PRIMARY KEY); GRANT SELECT ON logs TO app"
    ));
    let (_server, mut client) = start(&as_app(&database), "all", false);
    let refused = client.command(SYNC);
    assert!(refused.is_error("ORIGINERR") && refused.words().contains("group \"logs\""), "{refused}");
}

#[test]
fn the_triggers_of_one_partition_are_repaired() {
    let database = Database::start_with(
        "CREATE TABLE items (id int PRIMARY KEY, n int) PARTITION BY RANGE (id); \
         CREATE TABLE items_rest PARTITION OF items DEFAULT; INSERT INTO items VALUES (1, 0)",
        &[("wal_level", "replica")],
    );
    let (_server, mut client) = start(&database.url(), "all", false);
    let row = |n: usize| Reply::bulk(&format!(r#"{{"id":1,"n":{n}}}"#));
    for (round, afterwards) in ["", "ALTER TABLE items_rest ENABLE TRIGGER ALL"].into_iter().enumerate() {
        assert_eq!(get_after_sync(&mut client, "items:1"), row(2 * round));
        database.sql(&format!("ALTER TABLE items_rest DISABLE TRIGGER ALL; UPDATE items SET n = n + 1; {afterwards}"));
        assert_eq!(get_after_sync(&mut client, "items:1"), row(2 * round + 1));
        database.sql("SET session_replication_role = replica; UPDATE items SET n = n + 1");
    }
    assert_eq!(get_after_sync(&mut client, "items:1"), row(4));
}

#[test]
fn the_entry_that_a_hint_proposes_is_toml() {
    let database = Database::start(r#"CREATE TABLE "RateLimit" (at timestamp PRIMARY KEY)"#);
    let (_, output) = run(&["check", "--origin", &database.url(), "--tables", "all"]);
    assert!(output.contains(r#"write "public.\"RateLimit\"" without"#), "{output}");
}

#[test]
fn rows_expire_if_no_feed_can_follow_their_policy() {
    let database = Database::start(&format!(
        "{SHOP} CREATE TABLE offers (id int PRIMARY KEY, ends timestamptz); \
         ALTER TABLE offers ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
         CREATE POLICY running ON offers USING (ends > now())"
    ));
    database.sql("INSERT INTO offers VALUES (1, 'infinity')");
    let (_server, mut client) = start(&as_app(&database), "offers", false);
    client.await_reply(SYNC, &Reply::ok());
    assert!(client.command("GET offers:1").words().contains("infinity"));
    let ttl = client.command("PTTL offers:1");
    assert!(matches!(ttl, Reply::Integer(1..=6_000)), "{ttl}");
}
