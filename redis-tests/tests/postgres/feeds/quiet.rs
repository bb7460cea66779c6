//! An ordinary migration takes effect without a warning in the log.

use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

use super::sync::SYNC;

const SCHEMA: &str = "CREATE TABLE users (id int PRIMARY KEY); INSERT INTO users VALUES (1)";

/// Each statement, with the user's row after it.
const MIGRATIONS: [(&str, &str); 4] = [
    ("ALTER TABLE users ADD age int DEFAULT 7", r#"{"id":1,"age":7}"#),
    ("CREATE INDEX by_age ON users (age)", r#"{"id":1,"age":7}"#),
    ("DROP INDEX by_age", r#"{"id":1,"age":7}"#),
    ("ALTER TABLE users DROP age", r#"{"id":1}"#),
];

#[test]
fn migrations_log_no_warning_with_the_log() {
    assert_quiet("wal", "auto");
}

#[test]
fn migrations_log_no_warning_with_triggers() {
    assert_quiet("notify", "notify");
}

fn assert_quiet(feed: &str, flag: &str) {
    let group = |name: &str, rules: &str| {
        format!(
            "[[group]]\nname = '{name}'\nkey = '{name}:{{id}}'\nload = 'SELECT * FROM users WHERE id = $1'\n\
             as = 'json'\ninvalidated_by = {rules}\nfeed = '{feed}'\n"
        )
    };
    let (database, groups) = (Database::start(SCHEMA), group("listed", "['users(id)']") + &group("derived", "'auto'"));
    let mut node = Forebay::with_database(&database, &groups, &["--tables", "all", "--feed", flag]);
    node.await_feed(feed);
    let mut client = node.connect();
    let start = node.process().output().len();
    for (statement, row) in MIGRATIONS {
        database.sql(statement);
        client.await_reply(SYNC, &Reply::ok());
        for key in ["users:1", "listed:1", "derived:1"] {
            assert_eq!(client.command(&format!("GET {key}")), Reply::bulk(row), "{key} after {statement}");
        }
    }
    database.sql("CREATE TABLE notes (id int PRIMARY KEY); INSERT INTO notes VALUES (1)");
    client.await_reply("GET notes:1", &Reply::bulk(r#"{"id":1}"#));
    client.await_reply(SYNC, &Reply::ok());
    database.sql("DROP TABLE notes");
    // The reply is an error until the table's group is gone.
    client.await_reply(SYNC, &Reply::ok());
    assert_eq!(client.command("GET notes:1"), Reply::NilBulk);
    let log = node.process().output().split_off(start);
    // A busy machine can cause this warning at any time.
    let mut lines = log.lines().filter(|line| !line.contains("the disk is slow"));
    assert!(!lines.any(|line| line.contains("WARN") || line.contains("ERROR")), "{log}");
}
