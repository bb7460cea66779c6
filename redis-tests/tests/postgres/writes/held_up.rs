//! With `write = "behind"`, a write that is large, blocked, slow or refused holds up no other one.

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

/// The write of a note that begins with `slow` exceeds every time limit.
const SCHEMA: &str = "
CREATE TABLE notes (id int PRIMARY KEY, body text CHECK (body <> 'bad'));
INSERT INTO notes SELECT n, 'old' FROM generate_series(1, 200) n;
CREATE FUNCTION dawdle() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); RETURN NEW; END';
CREATE TRIGGER dawdle BEFORE INSERT ON notes FOR EACH ROW WHEN (left(NEW.body, 4) = 'slow') EXECUTE FUNCTION dawdle();
CREATE TABLE users (id int PRIMARY KEY, name text);
INSERT INTO users VALUES (1, 'Ann');
";

const GROUPS: &str = r#"
[[group]]
name = "note"
key = "note:{id}"
load = "SELECT body FROM notes WHERE id = $1"
as = "string"
invalidated_by = []
write = "behind"
save = "INSERT INTO notes VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET body = excluded.body"
remove = "DELETE FROM notes WHERE id = $1"

[[group]]
name = "user"
key = "user:{id}"
load = "SELECT name FROM users WHERE id = $1"
as = "hash"
invalidated_by = []
write = "behind"
save = "UPDATE users SET name = coalesce($2::jsonb ->> 'name', name) WHERE id = $1"
"#;

const NEW_NOTES: &str = "SELECT count(*) FROM notes WHERE body = 'new'";

/// Writes the notes with one request, so that they share batches.
fn set_notes(client: &mut Connection, notes: impl Iterator<Item = (u32, &'static str)>) {
    let pairs: Vec<String> = notes.map(|(id, body)| format!("note:{id} {body}")).collect();
    assert_eq!(client.command(&format!("MSET {}", pairs.join(" "))), Reply::ok());
}

fn dead_letters(server: &mut Forebay) -> String {
    std::fs::read_to_string(server.process().directory().join("data/dead-letters.jsonl")).unwrap_or_default()
}

#[test]
fn only_locked_rows_wait() {
    let database = Database::start(SCHEMA);
    let server = Forebay::with_database(&database, GROUPS, &[]);
    let (mut client, mut other) = (server.connect(), Psql::open(&database.url()));
    other.run("BEGIN; SELECT FROM notes WHERE id % 10 = 0 FOR UPDATE").expect("the rows are locked");
    set_notes(&mut client, (1..=200).map(|id| (id, "new")));
    database.await_sql(NEW_NOTES, "180");
    client.await_figure("behind_pending_keys", 20);
    set_notes(&mut client, (201..=300).map(|id| (id, "new")));
    database.await_sql(NEW_NOTES, "280");
    other.run("COMMIT").expect("the locks are released");
    database.await_sql(NEW_NOTES, "300");
}

#[test]
fn a_write_that_does_not_fit_is_refused_and_a_value_counts_once() {
    let mut database = Database::start(SCHEMA);
    let server = Forebay::with_database(&database, GROUPS, &["--write-behind-max", "1mb"]);
    let mut client = server.connect();
    database.stop();
    let mut set = |id: u32, bytes: usize| client.command(&format!("SET note:{id} {}", "x".repeat(bytes)));
    let refused = set(1, 2_000_000);
    assert!(refused.is_error("ORIGINBEHIND") && refused.to_string().contains("--write-behind-max"), "{refused}");
    assert_eq!([set(1, 900_000), set(2, 100_000)], [Reply::ok(), Reply::ok()]);
    assert!(set(3, 100_000).is_error("ORIGINBEHIND"));
    assert_eq!([set(1, 10), set(3, 100_000)], [Reply::ok(), Reply::ok()]);
}

#[test]
fn thousands_of_refused_writes_make_few_log_lines() {
    let database = Database::start(SCHEMA);
    let mut server = Forebay::with_database(&database, GROUPS, &[]);
    let mut client = server.connect();
    set_notes(&mut client, (1..=2_000).map(|id| (id, "bad")));
    assert_eq!(client.command("HSET user:1 name Eva"), Reply::Integer(0));
    client.await_figure("behind_pending_keys", 0);
    assert_eq!(database.sql("SELECT name FROM users"), "Eva");
    assert_eq!(dead_letters(&mut server).lines().count(), 2_000);
    let log = server.process().output();
    assert!(log.matches("dead letters").count() <= 42 && log.contains("dead-letters.jsonl has all"), "{log}");
}

#[test]
fn known_fields_are_saved_and_a_write_without_any_is_refused() {
    let database = Database::start(SCHEMA);
    let mut server = Forebay::with_database(&database, GROUPS, &[]);
    let mut client = server.connect();
    let refused = client.command("HSET user:1 nickname x");
    assert!(refused.is_error("ORIGINERR") && refused.to_string().contains("\"nickname\""), "{refused}");
    assert_eq!(client.command("HSET user:1 name Eva nickname x"), Reply::Integer(1));
    client.await_figure("behind_pending_keys", 0);
    assert_eq!(database.sql("SELECT name FROM users"), "Eva");
    let letters = dead_letters(&mut server);
    assert!(letters.lines().count() == 1 && letters.contains(r#""value":{"nickname":"x"}"#), "{letters}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn a_shutdown_right_after_the_start_saves_what_it_can_and_reports_the_rest() {
    let database = Database::start(SCHEMA);
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    let (node, mut other) = (&mut cluster.nodes[0], Psql::open(&database.url()));
    let groups = node.data().with_extension("toml");
    std::fs::write(&groups, GROUPS).expect("the groups are written");
    node.add_args(&["--origin", &database.url(), "--groups", &groups.to_string_lossy()]);
    node.start();
    node.await_settled();
    other.run("BEGIN; SELECT FROM notes WHERE id = 1 FOR UPDATE").expect("the row is locked");
    set_notes(&mut node.connect(), (1..=3).map(|id| (id, "new")));
    node.terminate();
    assert!(node.await_end().success());
    assert_eq!(database.sql(NEW_NOTES), "2");
    let log = node.output();
    assert!(log.lines().any(|line| line.contains("lacks pending writes") && line.contains("keys=1")), "{log}");
}

mod waiting {
    use super::*;

    #[test]
    fn a_slow_row_and_a_locked_table_hold_up_no_other_write() {
        let database = Database::start(SCHEMA);
        let server = Forebay::with_database(&database, GROUPS, &[]);
        let (mut client, mut other) = (server.connect(), Psql::open(&database.url()));
        assert_eq!(client.command("HGET user:1 name"), Reply::bulk("Ann"));
        other.run("BEGIN; LOCK users").expect("the table is locked");
        assert_eq!(client.command("HSET user:1 name Eva"), Reply::Integer(0));
        set_notes(&mut client, (1..=100).map(|id| (id, if id == 50 { "slow" } else { "new" })));
        database.await_sql(NEW_NOTES, "99");
        other.run("COMMIT").expect("the lock is released");
        database.await_sql("SELECT name FROM users", "Eva");
        client.await_figure("behind_pending_keys", 1);
        assert_eq!(client.command("SET note:50 new"), Reply::ok());
        database.await_sql(NEW_NOTES, "100");
        assert_eq!(client.figure("forebay", "behind_dead_letters"), 0);
    }

    /// Earlier releases have accepted writes above the limit. Here, the limit is lowered instead.
    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
    fn oversized_writes_of_a_journal_block_nothing_and_end() {
        let mut database = Database::start(SCHEMA);
        let options = ClusterOptions::with(&format!("--origin {}", database.url()));
        let mut cluster = Cluster::start(ClusterOptions { nodes: 1, config: Some(GROUPS.to_owned()), ..options });
        database.stop();
        let (node, large) = (&mut cluster.nodes[0], "x".repeat(300_000));
        for command in
            [format!("SET note:1 slow{large}"), format!("SET note:2 slow{large}"), format!("SET note:3 {large}")]
        {
            assert_eq!(node.connect().command(&command), Reply::ok());
        }
        node.kill();
        node.set_env("FOREBAY_WRITE_BEHIND_MAX", "100kb");
        node.restart();
        let mut client = node.connect();
        assert_eq!(client.command("SET note:4 new"), Reply::ok());
        assert_eq!(client.command("DEL note:2"), Reply::Integer(1));
        database.start_again();
        client.await_figure("behind_pending_keys", 0);
        assert_eq!(database.sql("SELECT id, length(body) FROM notes WHERE id <= 4 ORDER BY id"), "1|3\n3|300000\n4|3");
        let letters = std::fs::read_to_string(node.data().join("dead-letters.jsonl")).expect("there is a file");
        assert!(
            letters.lines().count() == 1 && letters.contains("exceeds --write-behind-max") && letters.contains(&large)
        );
    }
}
