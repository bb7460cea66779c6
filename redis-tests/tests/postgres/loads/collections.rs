//! Lists, sets and sorted sets that are loaded from the database: a tag set, a list of recent
//! items, and a leaderboard.

use std::time::Duration;

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

/// Time limit for each wait.
const TIMEOUT: Duration = Duration::from_secs(20);

const SCHEMA: &str = "
CREATE TABLE scores (region text, player text, points int, PRIMARY KEY (region, player));
INSERT INTO scores SELECT 'eu', 'player ' || n, n * 10 FROM generate_series(1, 1000) n;
INSERT INTO scores VALUES ('us', 'ann', 5), ('us', 'bob', NULL);
CREATE TABLE tags (product int, tag text, PRIMARY KEY (product, tag));
INSERT INTO tags VALUES (1, 'red'), (1, 'new'), (2, '7');
CREATE TABLE orders (id int PRIMARY KEY, customer int, thing text);
INSERT INTO orders SELECT n, n % 10, 'thing ' || n FROM generate_series(1, 1000) n;
ALTER TABLE orders REPLICA IDENTITY FULL;
";

const GROUPS: &str = r#"
[[group]]
name = "board"
key = "board:{region}"
read_only = false
load = "SELECT player, points FROM scores WHERE region = $1"
as = "zset"
invalidated_by = ["scores(region)"]

[[group]]
name = "tags"
key = "tags:{product}"
load = "SELECT tag FROM tags WHERE product = $1"
as = "set"
invalidated_by = ["tags(product)"]

[[group]]
name = "recent"
key = "recent:{customer}"
read_only = false
load = "SELECT thing FROM orders WHERE customer = $1 ORDER BY id DESC LIMIT 5"
as = "list"
invalidated_by = ["orders(customer)"]
"#;

fn check(client: &mut Connection, command: &str, expected: &[&str]) {
    let reply = client.command(command);
    let expected: Vec<Reply> = expected.iter().map(|word| Reply::bulk(word)).collect();
    assert_eq!(reply, Reply::Array(expected), "{command}");
}

#[test]
fn a_missing_leaderboard_is_loaded_once_and_follows_its_table() {
    let database = Database::start(SCHEMA);
    let server = Forebay::with_database(&database, GROUPS, &[]);
    let mut client = server.connect();
    let best = ["player 1000", "10000", "player 999", "9990"];
    check(&mut client, "ZREVRANGE board:eu 0 1 WITHSCORES", &best);
    assert_eq!(client.command("ZCARD board:eu"), Reply::Integer(1000));
    assert_eq!(client.command("ZRANK board:eu 'player 1'"), Reply::Integer(0));
    assert_eq!(client.command("OBJECT ENCODING board:eu"), Reply::bulk("skiplist"));
    check(&mut client, "ZRANGE board:us 0 -1 WITHSCORES", &["ann", "5"]);

    database.sql("UPDATE scores SET points = 20000 WHERE player = 'player 7'");
    let first = Reply::Array(vec![Reply::bulk("player 7"), Reply::bulk("20000")]);
    assert!(eventually(TIMEOUT, || client.command("ZREVRANGE board:eu 0 0 WITHSCORES") == first));

    // A write loads the board first, so the new score is based on the one in the database.
    database.sql("INSERT INTO scores VALUES ('asia', 'eva', 3)");
    assert_eq!(client.command("ZINCRBY board:asia 2 eva"), Reply::bulk("5"));
}

#[test]
fn sets_and_lists_are_loaded_and_follow_their_tables() {
    let database = Database::start(SCHEMA);
    let server = Forebay::with_database(&database, GROUPS, &[]);
    let mut client = server.connect();
    let are_members = [1, 1, 0].map(Reply::Integer).to_vec();
    assert_eq!(client.command("SMISMEMBER tags:1 red new blue"), Reply::Array(are_members));
    assert_eq!(client.command("SCARD tags:1"), Reply::Integer(2));
    assert_eq!(client.command("SISMEMBER tags:2 7"), Reply::Integer(1));
    assert_eq!(client.command("OBJECT ENCODING tags:2"), Reply::bulk("intset"));
    database.sql("DELETE FROM tags WHERE tag = 'new'");
    assert!(eventually(TIMEOUT, || client.command("SCARD tags:1") == Reply::Integer(1)));

    check(&mut client, "LRANGE recent:3 0 1", &["thing 993", "thing 983"]);
    assert_eq!(client.command("LLEN recent:3"), Reply::Integer(5));
    database.sql("INSERT INTO orders VALUES (1001, 3, 'a new thing')");
    assert!(eventually(TIMEOUT, || client.command("LINDEX recent:3 0") == Reply::bulk("a new thing")));
    check(&mut client, "BLPOP recent:4 0", &["recent:4", "thing 994"]);
}

#[test]
fn a_key_without_rows_is_an_empty_collection() {
    let database = Database::start(SCHEMA);
    let server = Forebay::with_database(&database, GROUPS, &[]);
    let mut client = server.connect();
    for (command, expected) in [
        ("EXISTS board:mars tags:99 recent:99", Reply::Integer(0)),
        ("ZCARD board:mars", Reply::Integer(0)),
        ("SMEMBERS tags:99", Reply::Array(Vec::new())),
        ("LRANGE recent:99 0 -1", Reply::Array(Vec::new())),
        ("TYPE board:eu", Reply::Simple(b"zset".to_vec())),
        ("ZADD board:mars 1 ann", Reply::Integer(1)),
    ] {
        assert_eq!(client.command(command), expected, "{command}");
    }
    assert!(client.command("GET board:eu").is_error("WRONGTYPE"));
}
