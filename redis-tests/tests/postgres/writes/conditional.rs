//! Conditional writes, HyperLogLog, geo and JSON on keys of groups: each command sees the row, and
//! reads change nothing.

use std::time::Duration;

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

const TIMEOUT: Duration = Duration::from_secs(30);

const SCHEMA: &str = "
CREATE TABLE items (id int PRIMARY KEY, name text, price numeric DEFAULT 12345678901234567890.10);
INSERT INTO items SELECT n, 'item' FROM generate_series(1, 40) n;
CREATE TABLE visits (id int PRIMARY KEY, visitors bytea);
CREATE TABLE shops (city int, name text, place float8, PRIMARY KEY (city, name));
INSERT INTO shops VALUES (1, 'old', 3377699720527872);
";

const GROUPS: &str = r#"
[[group]]
name = "cached"
key = "cached:{id}"
read_only = false
load = "SELECT name FROM items WHERE id = $1"
as = "string"

[[group]]
name = "item"
key = "item:{id}"
load = "SELECT name, price FROM items WHERE id = $1"
as = "json"

[[group]]
name = "visits"
key = "visits:{id}"
load = "SELECT visitors FROM visits WHERE id = $1"
as = "string"
write = "through"
save = "INSERT INTO visits VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET visitors = excluded.visitors"
invalidated_by = ["visits(id)"]

[[group]]
name = "shops"
key = "shops:{city}"
load = "SELECT name, place FROM shops WHERE city = $1"
as = "zset"
write = "through"
save = """
INSERT INTO shops SELECT $1, key, value::float8 FROM jsonb_each_text($2::jsonb)
ON CONFLICT (city, name) DO UPDATE SET place = excluded.place
"""
"#;

/// A group of the same rows with a write strategy.
fn written(strategy: &str) -> String {
    format!(
        r#"
[[group]]
name = "{strategy}"
key = "{strategy}:{{id}}"
load = "SELECT name FROM items WHERE id = $1"
as = "string"
write = "{strategy}"
save = "INSERT INTO items (id, name) VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET name = excluded.name"
remove = "DELETE FROM items WHERE id = $1"
"#
    )
}

#[test]
fn commands_load_the_row_first_and_write_only_their_changes() {
    let database = Database::start(SCHEMA);
    let server = Forebay::with_database(&database, &[GROUPS, &written("through"), &written("behind")].concat(), &[]);
    server.await_feed("wal");
    let mut client = server.connect();
    for (group, tens) in [("cached", 1), ("through", 2), ("behind", 3)] {
        compare_and_write(&mut client, &format!("{group}:{tens}"));
        let rows = || {
            database.sql(&format!(
                "SELECT string_agg(name, ' ' ORDER BY id) FROM items WHERE id / 10 = {tens} AND id % 10 BETWEEN 1 AND 6"
            ))
        };
        let expected = if group == "cached" { "item item item item item item" } else { "item new item item new" };
        assert!(eventually(TIMEOUT, || rows() == expected), "{group}: {}", rows());
    }
    expect(&mut client, "MSETEX 2 through:1 a through:2 b", "-ERR 'msetex' is not possible");
    expect(&mut client, "MSETEX 2 cached:1 a cached:2 b XX", ":1");
    database.reset_statistics();
    expect(&mut client, "MSETEX 2 cached:3 a cached:4 b EX 100", ":1");
    assert_eq!(database.statement_count("FROM items"), 0, "MSETEX without a condition has loaded a key");

    expect(&mut client, "JSON.GET item:1 $.price", r#""[12345678901234567890.10]""#);
    expect(&mut client, "JSON.MGET item:2 item:99 item:3 name", r#"["\"item\"", nil, "\"item\""]"#);
    expect(&mut client, "JSON.TYPE item:4 price", "+number");

    expect(&mut client, "GEOADD shops:1 0.01 0 new", ":1");
    assert_eq!(database.sql("SELECT count(*) FROM shops"), "2");
    client.command("FLUSHALL");
    expect(&mut client, "GEORADIUS shops:1 0 0 2 km DESC", r#"["new", "old"]"#);
    expect(&mut client, "GEORADIUS shops:1 0 0 2 km STORE shops:2", "-ERR 'georadius' is not possible");

    expect(&mut client, "PFADD visits:1 a b", ":1");
    client.command("FLUSHALL");
    expect(&mut client, "PFADD visits:1 b c", ":1");
    client.command("FLUSHALL");
    expect(&mut client, "PFCOUNT visits:1", ":3");
    expect(&mut client, "GETRANGE visits:1 15 15", r#""\x80""#);
    database.sql("DELETE FROM visits");
    client.await_reply("PFCOUNT visits:1", &Reply::Integer(0));
}

/// Each command is the first one for its key. The keys are `prefix` with one more digit.
fn compare_and_write(client: &mut Connection, prefix: &str) {
    for (request, expected) in [
        ("SET KEY1 new IFEQ other", "nil"),
        ("SET KEY2 new IFEQ item", "+OK"),
        ("DELIFEQ KEY3 other", ":0"),
        ("DELIFEQ KEY4 item", ":1"),
        ("MSETEX 1 KEY5 new NX", ":0"),
        ("MSETEX 1 KEY6 new XX", ":1"),
        ("SET KEY2 newer IFEQ item", "nil"),
    ] {
        expect(client, &request.replace("KEY", prefix), expected);
    }
}

fn expect(client: &mut Connection, request: &str, start: &str) {
    let reply = client.command(request).to_string();
    assert!(reply.starts_with(start), "{request} -> {reply}");
}
