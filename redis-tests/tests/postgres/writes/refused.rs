//! Writes that the database refuses or would lose: the replies of `through`, and the dead letters
//! of `behind`.

use std::time::Duration;

use forebay_redis_tests::database::Database;
use forebay_redis_tests::http;
use forebay_redis_tests::process::{eventually, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

/// Time limit for each wait.
const TIMEOUT: Duration = Duration::from_secs(30);

const SCHEMA: &str = r"
CREATE TYPE role AS ENUM ('admin', 'guest');
CREATE TABLE users (id int PRIMARY KEY, name text UNIQUE, role role, photo bytea);
INSERT INTO users VALUES (1, 'Ann', 'guest', '\x00ff');
CREATE FUNCTION complain() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN RAISE EXCEPTION ''no nicknames'' USING ERRCODE = ''U0001''; END';
CREATE TRIGGER complain BEFORE INSERT ON users FOR EACH ROW WHEN (NEW.name = 'Bobby') EXECUTE FUNCTION complain();
ALTER TABLE users ENABLE ROW LEVEL SECURITY;
CREATE POLICY no_root ON users USING (true) WITH CHECK (name IS DISTINCT FROM 'root');
CREATE ROLE app LOGIN;
GRANT ALL ON users TO app;
";

const GROUPS: &str = r#"
[[group]]
name = "role"
key = "role:{id}"
load = "SELECT role FROM users WHERE id = $1"
as = "string"
write = "STRATEGY"
save = "UPDATE users SET role = $2 WHERE id = $1"

[[group]]
name = "user"
key = "user:{id}"
load = "SELECT name, photo FROM users WHERE id = $1"
as = "hash"
write = "STRATEGY"
save = "INSERT INTO users (id, name) VALUES ($1, $2::jsonb ->> 'name') ON CONFLICT (id) DO UPDATE SET name = excluded.name"
"#;

const ROWS: &str = "SELECT id, name, role FROM users ORDER BY id";

fn start(database: &Database, strategy: &str) -> Forebay {
    let url = database.url().replace("postgres@", "app@");
    Forebay::start(ForebayOptions::in_front_of(&url, &GROUPS.replace("STRATEGY", strategy))).expect("the node starts")
}

/// Commands that must not count as written, each with a part of its error.
fn refused(database: &Database) -> [(String, &'static str); 6] {
    let large = database.sql("SELECT string_agg(md5(n::text), '') FROM generate_series(1, 500) n");
    [
        ("SET role:1 Admin".to_owned(), "invalid input value for enum role"),
        ("SET role:2 admin".to_owned(), "`save` changed no row"),
        ("HSET user:3 nmae Zoe".to_owned(), "no column has the field"),
        (format!("HSET user:4 name {large}"), "index row"),
        ("HSET user:5 name root".to_owned(), "row-level security"),
        ("HSET user:6 name Bobby".to_owned(), "no nicknames"),
    ]
}

#[test]
fn with_through_a_refused_write_gets_an_error_that_says_why() {
    let database = Database::start(SCHEMA);
    let server = start(&database, "through");
    let mut client = server.connect();
    for (command, reason) in refused(&database) {
        let reply = client.command(&command);
        assert!(reply.is_error("ORIGINERR") && reply.to_string().contains(reason), "{reason}: {reply}");
    }
    assert_eq!(client.command("GET role:1"), Reply::bulk("guest"));
    assert_eq!(database.sql(ROWS), "1|Ann|guest");
}

#[test]
fn with_behind_refused_writes_become_dead_letters_and_a_missing_privilege_makes_none() {
    let database = Database::start(SCHEMA);
    let mut server = start(&database, "behind");
    let mut client = server.connect();
    // A write of only unknown fields is refused at once.
    let refused: Vec<_> = refused(&database).into_iter().filter(|(_, reason)| !reason.contains("field")).collect();
    for command in refused.iter().map(|(command, _)| command.as_str()).chain(["HSET user:7 name Eva"]) {
        assert!(!client.command(command).is_error(""), "{command}");
    }
    client.await_figure("behind_pending_keys", 0);
    assert_eq!(database.sql(ROWS), "1|Ann|guest\n7|Eva|");
    assert_eq!(client.command("GET role:1"), Reply::bulk("guest"));
    database.sql("REVOKE INSERT ON users FROM app");
    assert_eq!(client.command("HSET user:8 name Joe"), Reply::Integer(1));
    assert!(eventually(TIMEOUT, || server.process().output().contains("permission denied for table users")));
    database.sql("GRANT INSERT ON users TO app");
    database.await_sql("SELECT name FROM users WHERE id = 8", "Joe");
    let letters = server.process().directory().join("data/dead-letters.jsonl");
    let letters = std::fs::read_to_string(letters).expect("there is a file");
    assert_eq!(letters.lines().count(), refused.len(), "{letters}");
    assert!(refused.iter().all(|(_, reason)| letters.contains(reason)), "{letters}");
}

#[test]
fn a_binary_column_of_a_hash_is_base64_over_http() {
    let database = Database::start(SCHEMA);
    let server = start(&database, "through");
    let address = loopback(server.ports().http);
    let response = http::request(address, "GET", "/api?key=user:1", "").expect("the node answers");
    assert_eq!((response.status, response.body.as_str()), (200, r#"{"name":"Ann","photo":{"base64":"AP8="}}"#));
}
