//! `--tables` follows migrations, leaves out what it is told to, and respects rights and policies.

use std::time::Duration;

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

#[test]
fn schemas_and_columns_can_be_left_out_and_secrets_are_named() {
    let database = Database::start(SHOP);
    let (mut server, mut client) = start(&database.url(), "all,-auth.*,-users.password", false);
    assert_eq!(client.command("GET users:1"), Reply::bulk(r#"{"id":1,"email":"ann@x","refresh_token":"t"}"#));
    assert_eq!(client.command("GET auth.sessions:1"), Reply::NilBulk);
    await_log(&mut server, "add -public.users.refresh_token to --tables");
    database.sql(
        "ALTER TABLE users RENAME password TO hash; ALTER TABLE users RENAME TO people; ALTER SCHEMA auth RENAME TO a",
    );
    client.await_reply("GET people:1", &Reply::bulk(r#"{"id":1,"email":"ann@x","refresh_token":"t"}"#));
    assert_eq!(client.command("GET a.sessions:1"), Reply::NilBulk);
    drop(server);
    database.sql(
        "ALTER TABLE people RENAME TO users; ALTER TABLE users RENAME hash TO password; ALTER SCHEMA a RENAME TO auth",
    );

    let (mut server, mut client) = start(&database.url(), "all,-*.pin,-cards.numbr", false);
    database.sql("ALTER TABLE orders ADD pin int; CREATE TABLE cards (id int PRIMARY KEY, number text); INSERT INTO cards VALUES (1, '')");
    assert_eq!(client.command("GET orders:1"), Reply::bulk(r#"{"id":1,"user_id":1,"total":10}"#));
    await_log(&mut server, "did you mean the column number?");
    assert_eq!(client.command("GET cards:1"), Reply::NilBulk);

    let check = |tables| run(&["check", "--origin", &database.url(), "--tables", tables]);
    let (is_right, output) = check("auth.*");
    assert!(is_right && output.contains("auth.sessions:{id}") && !output.contains("users:"), "{output}");
    let (is_right, output) = check("all,-users.pasword");
    assert!(!is_right && output.contains("did you mean the column password?"), "{output}");

    database.sql("CREATE ROLE reader LOGIN; GRANT SELECT (id, email) ON users TO reader");
    let (_server, mut client) = start(&database.url().replace("postgres@", "reader@"), "users", false);
    assert_eq!(client.command("GET users:1"), Reply::bulk(r#"{"id":1,"email":"ann@x"}"#));
}

#[test]
fn policies_are_followed_and_hidden_tables_are_named() {
    let database = Database::start(SHOP);
    database.sql(
        "ALTER TABLE orders ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
         CREATE POLICY own ON orders USING (user_id IN (SELECT id FROM users WHERE email IS NOT NULL)); \
         ALTER TABLE auth.sessions ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
    );
    let (mut server, mut client) = start(&as_app(&database), "all", false);
    assert!(!get_after_sync(&mut client, "orders:1").is_nil());
    database.sql("UPDATE users SET email = NULL");
    assert_eq!(get_after_sync(&mut client, "orders:1"), Reply::NilBulk);

    let hidden = "row-level security hides all rows of auth.sessions";
    await_log(&mut server, hidden);
    let explained = client.call(&["FOREBAY.EXPLAIN", "auth.sessions:1"]).expect("a reply");
    assert!(String::from_utf8_lossy(&explained).contains(hidden));
    assert!(client.info("forebay", "feed_wal_fault").is_some_and(|fault| fault.starts_with("warning:")));
    assert!(run(&["check", "--origin", &as_app(&database), "--tables", "all"]).1.contains(hidden));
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
