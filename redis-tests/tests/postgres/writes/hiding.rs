//! Writes that change only the cache hide a row. They are refused, or counted if the group allows
//! them.

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::http;
use forebay_redis_tests::process::loopback;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

const SCHEMA: &str = "CREATE TABLE users (id int PRIMARY KEY, name text); INSERT INTO users VALUES (1, 'Ann')";

/// Each line hides one row, or the absence of a row, by its last command.
const HIDING: &[&str] = &[
    "SET name:1 x",
    "SETEX name:1 100 x",
    "GET name:1; SET name:1 x",
    "MSET other x name:1 x",
    "APPEND name:1 x",
    "SETNX name:2 x",
    "HSET name:2 f x",
    "XADD name:2 * f x",
    "HDEL fields:1 name",
    "SET other x; RENAME other name:1",
    "SET other x; COPY other name:1 REPLACE",
    "RPUSH other 1; SORT other STORE name:1",
    "RPUSH other 1; BLMOVE other name:2 LEFT LEFT 0",
    "SADD other x; SUNIONSTORE name:1 other",
    "SELECT 1; SET name:1 x; MOVE name:1 0",
    "SELECT 1; SET other x; COPY other name:1 DB 0",
    "MULTI; GET name:2; SET name:1 x; EXEC",
    r#"EVAL 'return redis.call("SET", KEYS[1], "x")' 1 name:1"#,
    r#"EVAL 'return redis.call("SET", "name:1", "x")' 0"#,
];

const HARMLESS: &[&str] = &[
    "SET other x",
    "GET name:1; DEL name:1",
    "GET name:1; UNLINK name:1",
    "GETDEL name:1",
    "GETEX name:1 EX 100",
    "GET name:1; EXPIRE name:1 100",
    "FOREBAY.INVALIDATE name:1",
    "RENAME name:1 other",
    "COPY name:1 name:1 DB 1",
    "MOVE name:1 1",
    "SELECT 1; SET name:1 x",
    "MULTI; DEL name:1; SET other x; EXEC",
    r#"EVAL 'return redis.call("SET", "other", redis.call("GET", KEYS[1]))' 1 name:1"#,
];

#[test]
fn writes_that_hide_a_row_are_counted_and_logged_once_for_each_group() {
    let database = Database::start(SCHEMA);
    let mut node =
        Forebay::with_database(&database, &groups("read_only = false"), &["--tables=all", "--tables-read-only=false"]);
    let mut client = node.connect();
    for line in HARMLESS.iter().chain(&["SETNX name:1 x", "INCR name:1", "HDEL fields:1 none"]) {
        run(&mut client, line);
        assert_eq!(client.figure("forebay", "hiding_writes"), 0, "{line}");
    }
    for (count, line) in (1..).zip(HIDING) {
        let reply = run(&mut client, line);
        assert_eq!(client.figure("forebay", "hiding_writes"), count, "{line} -> {reply}");
    }
    assert!(client.info("forebay", "group_fields").expect("the group").contains(",hiding_writes=1,"));
    let metrics = http::request(loopback(node.ports().metrics), "GET", "/metrics", "").expect("a response").body;
    assert!(metrics.contains("forebay_group_hiding_writes_total{group=\"fields\"} 1\n"), "{metrics}");
    run(&mut client, "SET name:1 1; SET name:1 2; SETEX name:1 100 3; INCR name:1");
    assert_eq!(client.figure("forebay", "hiding_writes"), HIDING.len() as u64 + 1, "a row is hidden only once");
    assert_eq!(node.process().output().matches("hides its row").count(), 2);
    assert_eq!(run(&mut client, "SET users:1 x; GET users:1"), Reply::bulk("x").to_string());
}

#[test]
fn only_writes_that_hide_a_row_are_refused_by_default() {
    let database = Database::start(SCHEMA);
    let node = Forebay::with_database(&database, &groups(""), &["--tables=all"]);
    let mut client = node.connect();
    for line in HIDING.iter().chain(&["SET users:1 x"]) {
        let reply = run(&mut client, line);
        assert!(reply.contains("read-only group") && reply.contains("use DEL"), "{line} -> {reply}");
        assert_eq!(client.command("GET name:1"), Reply::bulk("Ann"), "{line}");
        assert_eq!(client.command("GET name:2"), Reply::NilBulk, "{line}");
    }
    assert!(run(&mut client, "SWAPDB 0 1").contains("hide the rows"));
    for line in HARMLESS.iter().chain(&["SET name:online x", "SADD users:online ann", "SWAPDB 1 2"]) {
        let reply = run(&mut client, line);
        assert!(!reply.contains("ERR"), "{line} -> {reply}");
    }
    assert_eq!(client.figure("forebay", "hiding_writes_refused"), HIDING.len() as u64 + 1);
    assert_eq!(client.figure("forebay", "hiding_writes"), 0);
}

#[test]
fn a_group_with_read_only_also_refuses_keys_that_no_row_can_have() {
    let database = Database::start(SCHEMA);
    let node = Forebay::with_database(&database, &groups("read_only = true"), &["--tables=all", "--tables-read-only"]);
    for line in ["SET name:1 x", "SET name:online x", "SADD users:online ann"] {
        assert!(run(&mut node.connect(), line).contains("read-only group"), "{line}");
    }
}

fn groups(setting: &str) -> String {
    let group = |name, columns, shape| {
        format!(
            "[[group]]\nname = '{name}'\nkey = '{name}:{{id}}'\nload = 'SELECT {columns} FROM users WHERE id = $1'\n\
             as = '{shape}'\nttl = '1h'\n{setting}\n"
        )
    };
    group("name", "name", "string") + &group("fields", "*", "hash")
}

/// Runs the commands of a line on an empty cache, and returns the last reply.
fn run(client: &mut Connection, line: &str) -> String {
    assert_eq!(client.command("FLUSHALL"), Reply::ok());
    let mut replies: Vec<Reply> = line.split("; ").map(|command| client.command(command)).collect();
    assert_eq!(client.command("SELECT 0"), Reply::ok());
    replies.pop().expect("a reply").to_string()
}
