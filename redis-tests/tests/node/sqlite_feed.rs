//! With `feed = "notify"`, a commit in an SQLite file invalidates the keys of its rows.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, forebay_command};
use tempfile::TempDir;

use crate::postgres::feeds::sync::SYNC;

const SCHEMA: &str = "
    PRAGMA journal_mode = WAL;
    CREATE TABLE Users (Id INTEGER PRIMARY KEY, name TEXT, email TEXT NOT NULL DEFAULT 'ann@x', nick TEXT COLLATE NOCASE);
    CREATE UNIQUE INDEX by_email ON users (email COLLATE NOCASE);
    INSERT INTO users VALUES (1, 'Ann', 'ann@x', 'an'), (2, 'Bob', 'bob@x', 'bo'), (9, 'Zoe', 'zoe@x', 'zo');";

pub(crate) const USER: (&str, &str, &str) = ("user:{id}", "id = $1", "['users(id)']");

const MANY_ROWS: &str = "WITH RECURSIVE n(i) AS (SELECT 100 UNION ALL SELECT i + 1 FROM n WHERE i < 40000) \
                         INSERT INTO users (id, email) SELECT i, i FROM n";

const OBJECTS: &str = "SELECT count(*) FROM sqlite_master WHERE name LIKE 'forebay%'";

#[test]
fn each_kind_of_write_invalidates_only_its_keys() {
    let shop = Shop::new();
    let by_email = ("email:{email}", "email = $1", "['users(email)']");
    let by_part = ("part:{id}:{name}", "id = $1 AND name <> $2", "['users(id, *)']");
    let (_node, mut client) = shop.start(&groups(&[USER, by_email, by_part]), &[]);
    assert_eq!(get(&mut client, "user:9"), "Zoe");
    for (sql, key, value) in [
        ("UPDATE users SET name = 'Eva' WHERE id = 1", "user:1", "Eva"),
        ("UPDATE users SET name = 'Ida' WHERE id = 1", "user:01", "Ida"),
        ("UPDATE users SET name = 'Uta' WHERE id = 1", "user:1.0", "Uta"),
        ("UPDATE users SET name = 'Mia' WHERE id = 1", "part:1:x", "Mia"),
        ("INSERT INTO users (name, email) VALUES ('Joe', 'o'',ö')", "email:o',ö", "Joe"),
        ("UPDATE users SET id = 3 WHERE id = 10", "user:10", ""),
        ("UPDATE users SET id = 4 WHERE id = 3", "user:4", "Joe"),
        ("REPLACE INTO users VALUES (5, 'Rob', 'BOB@x', '')", "user:2", ""),
        ("REPLACE INTO users VALUES (5, 'Rob', 'rob@x', '')", "email:BOB@x", ""),
        ("UPDATE OR REPLACE users SET email = 'rob@x' WHERE id = 4", "user:5", ""),
        ("INSERT INTO users (email) VALUES ('rob@x') ON CONFLICT DO UPDATE SET name = 'Tim'", "user:4", "Tim"),
        ("DELETE FROM users WHERE id = 4", "user:4", ""),
    ] {
        shop.assert_change(&mut client, sql, key, value);
    }
    let misses = client.figure("stats", "keyspace_misses");
    assert_eq!(get(&mut client, "user:9"), "Zoe");
    assert_eq!(client.figure("stats", "keyspace_misses"), misses, "an unchanged row stays cached");
}

#[test]
fn a_change_that_names_no_key_invalidates_the_group() {
    let shop = Shop::new();
    let by_nick = ("nick:{nick}", "nick = $1", "['users(nick)']");
    let (_node, mut client) = shop.start(&groups(&[USER, by_nick, ("auto:{id}", "id = $1", "'auto'")]), &[]);
    let overflow = format!("BEGIN; UPDATE users SET name = 'Uta' WHERE id = 1; {MANY_ROWS}; COMMIT");
    for (sql, key, value) in [
        ("UPDATE users SET name = 'Eva' WHERE id = 1", "nick:AN", "Eva"),
        ("UPDATE users SET name = 'Ida' WHERE id = 1", "auto:1", "Ida"),
        (&overflow, "user:1", "Uta"),
        ("BEGIN; UPDATE users SET name = 'Mia' WHERE id = 1; DELETE FROM forebay_changes; COMMIT", "user:1", "Mia"),
        ("REPLACE INTO users (id, email) VALUES (3, NULL)", "user:1", ""),
        ("CREATE UNIQUE INDEX by_name ON users (lower(name)); DELETE FROM users WHERE id = 9", "user:9", ""),
        ("REPLACE INTO users VALUES (4, 'BOB', 'other', '')", "user:2", ""),
        ("DELETE FROM users", "user:4", ""),
    ] {
        shop.assert_change(&mut client, sql, key, value);
    }
}

#[test]
fn migrations_succeed_and_leave_no_old_value() {
    let shop = Shop::new();
    let (mut node, mut client) = shop.start(&groups(&[USER]), &[]);
    let start = node.process().output().len();
    let trigger = sqlite(&shop.file, "SELECT name FROM sqlite_master WHERE sql LIKE '%AFTER UPDATE%' ORDER BY name");
    for migration in [
        &format!("DROP TRIGGER {trigger}"),
        "DROP INDEX by_email; ALTER TABLE users DROP email",
        "CREATE TABLE next AS SELECT * FROM users; DROP TABLE users; ALTER TABLE next RENAME TO users",
        "ALTER TABLE users RENAME TO former; CREATE TABLE users AS SELECT * FROM former",
    ] {
        shop.assert_change(
            &mut client,
            &format!("BEGIN; {migration}; UPDATE users SET name = 'Eva'; COMMIT"),
            "user:1",
            "Eva",
        );
        shop.assert_change(&mut client, "UPDATE users SET name = 'Ida'", "user:1", "Ida");
    }
    let log = node.process().output().split_off(start);
    assert!(!log.contains("WARN"), "{log}");
}

#[test]
fn a_list_is_completed_and_a_group_without_one_is_followed() {
    let shop = Shop::new();
    sqlite(&shop.file, "CREATE TABLE bans (id INTEGER PRIMARY KEY)");
    let listed = groups(&[("allowed:{id}", "id = $1 AND id NOT IN (SELECT id FROM bans)", "['users(id)']")]);
    let plain =
        "[[group]]\nname = 'plain'\nkey = 'user:{id}'\nload = 'SELECT name FROM users WHERE id = $1'\nas = 'string'\n";
    let options = ForebayOptions { config: Some(listed + plain), ..ForebayOptions::in_front_of(&shop.url(), "") };
    let node = Forebay::start(options).unwrap_or_else(|error| panic!("{error}"));
    node.await_feed("notify");
    let mut client = node.connect();
    client.await_reply(SYNC, &Reply::ok());
    shop.assert_change(&mut client, "INSERT INTO bans VALUES (1)", "allowed:1", "");
    shop.assert_change(&mut client, "UPDATE users SET name = 'Eva' WHERE id = 1", "user:1", "Eva");
}

#[test]
fn a_list_does_not_keep_a_value_that_depends_on_the_clock() {
    let timed = ("timed:{id}", "id = $1 AND current_date IS NOT NULL", "['users(id)']");
    let shop = Shop::new();
    let (_node, mut client) = shop.start(&groups(&[USER, timed]), &[]);
    client.await_reply("TTL user:1", &Reply::Integer(-1));
    assert!(matches!(client.command("TTL timed:1"), Reply::Integer(0..=10)));
}

#[test]
fn feed_and_loads_move_to_a_replaced_file() {
    let (shop, other) = (Shop::new(), Shop::new());
    let link = Shop { file: shop.file.with_file_name("current.db"), ..Shop::new() };
    std::os::unix::fs::symlink(&shop.file, &link.file).expect("a link");
    let (_node, mut client) = link.start(&groups(&[USER]), &[]);
    link.assert_change(&mut client, "UPDATE users SET name = 'Eva'", "user:1", "Eva");
    let next = shop.file.with_file_name("next.db");
    std::os::unix::fs::symlink(&other.file, &next).and_then(|()| fs::rename(&next, &link.file)).expect("a new link");
    assert_eq!(get(&mut client, "user:1"), "Ann");
    link.assert_change(&mut client, "UPDATE users SET name = 'Ida'", "user:1", "Ida");
}

#[test]
fn objects_stay_small_after_a_kill_and_can_be_removed() {
    let (shop, args) = (Shop::new(), ["--tables", "all", "--feed", "notify"]);
    let (node, mut client) = shop.start("", &args);
    shop.assert_change(&mut client, "DELETE FROM users WHERE id = 1", "Users:1", "");
    assert!(shop.run(&["feed", "remove"]).starts_with("in use: table forebay_changes"));
    drop(node);
    sqlite(&shop.file, MANY_ROWS);
    assert_eq!(sqlite(&shop.file, "SELECT count(*) < 17000 FROM forebay_changes"), "1");
    let suggested = shop.run(&["groups", "suggest", "--feed", "notify"]);
    assert!(suggested.contains("Users:{Id}") && !suggested.contains("forebay_changes"), "{suggested}");
    assert!(shop.run(&["feed", "remove"]).starts_with("removed: table forebay_changes"));
    assert_eq!(sqlite(&shop.file, OBJECTS), "0");

    let (mut node, _) = shop.start("", &args);
    node.process().terminate();
    assert!(node.process().ends());
    assert_eq!(sqlite(&shop.file, OBJECTS), "0");
}

#[test]
fn a_read_only_file_is_followed_once_it_has_the_sql_of_check() {
    let shop = Shop { parameters: "?mode=ro", ..Shop::new() };
    let checked = shop.run(&["check", "--sql", "--tables", "all", "--feed", "notify"]);
    assert!(checked.contains("is read-only"), "{checked}");
    let mut options = ForebayOptions::in_front_of(&shop.url(), &groups(&[USER]));
    options.args.push("--feed-down-ttl=200ms".to_owned());
    let node = Forebay::start(options).expect("the node starts");
    let mut client = node.connect();
    client.await_figure("unfollowed_groups", 1);
    sqlite(
        &shop.file,
        &checked[checked.find("CREATE TABLE").expect("a table")..checked.rfind("END;").expect("a trigger") + 4],
    );
    client.await_figure("unfollowed_groups", 0);
    shop.assert_change(&mut client, "UPDATE users SET name = 'Eva'", "user:1", "Eva");
}

/// A file with [`SCHEMA`].
pub(crate) struct Shop {
    pub(crate) file: PathBuf,
    parameters: &'static str,
    _directory: TempDir,
}

impl Shop {
    pub(crate) fn new() -> Shop {
        let directory = TempDir::new().expect("a directory");
        let file = directory.path().join("shop.db");
        sqlite(&file, SCHEMA);
        Shop { file, parameters: "", _directory: directory }
    }

    pub(crate) fn url(&self) -> String {
        format!("sqlite://{}{}", self.file.display(), self.parameters)
    }

    fn start(&self, groups: &str, args: &[&str]) -> (Forebay, Connection) {
        let mut options = ForebayOptions { alone: true, ..ForebayOptions::in_front_of(&self.url(), groups) };
        options.args.extend(args.iter().map(|arg| (*arg).to_owned()));
        let node = Forebay::start(options).unwrap_or_else(|error| panic!("{error}"));
        node.await_feed("notify");
        let client = node.connect();
        (node, client)
    }

    /// All output of a command.
    fn run(&self, args: &[&str]) -> String {
        let output = forebay_command().args(args).args(["--origin", &self.url()]).output().expect("it runs");
        String::from_utf8([output.stdout, output.stderr].concat()).expect("text")
    }

    /// Caches `key`, runs `sql`, and expects the new `value`.
    fn assert_change(&self, client: &mut Connection, sql: &str, key: &str, value: &str) {
        assert_ne!(get(client, key), value, "{key} before {sql}");
        sqlite(&self.file, sql);
        assert_eq!(get(client, key), value, "{key} after {sql}");
    }
}

/// A group of users' names for each key pattern, condition and `invalidated_by`.
pub(crate) fn groups(groups: &[(&str, &str, &str)]) -> String {
    let groups = groups.iter().enumerate().map(|(number, (key, condition, rules))| {
        format!(
            "[[group]]\nname = 'g{number}'\nkey = '{key}'\nload = 'SELECT name FROM users WHERE {condition}'\n\
             as = 'string'\ninvalidated_by = {rules}\nfeed = 'notify'\n"
        )
    });
    groups.collect()
}

/// The value after all commits so far. Empty for nil.
pub(crate) fn get(client: &mut Connection, key: &str) -> String {
    assert_eq!(client.command(SYNC), Reply::ok());
    let reply = Reply::parse(&client.call(&["GET", key]).expect("a reply"));
    if reply.is_nil() { String::new() } else { reply.words() }
}

/// Runs a script, or returns the first value of a SELECT. Python has SQLite in its standard library.
pub(crate) fn sqlite(file: &Path, sql: &str) -> String {
    const PROGRAM: &str = "import sqlite3, sys; c, sql = sqlite3.connect(sys.argv[1]), sys.argv[2]; \
                           print(c.execute(sql).fetchone()[0]) if sql.startswith('SELECT') else c.executescript(sql)";
    let output = Command::new("python3").args(["-c", PROGRAM]).arg(file).arg(sql).output().expect("python3 can be run");
    assert!(output.status.success(), "{sql}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}
