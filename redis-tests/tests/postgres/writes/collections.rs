//! Writes of lists, sets and sorted sets reach the database. The tables and groups are the examples
//! of `docs/writes.md`.

use std::net::Ipv4Addr;
use std::time::Duration;

use forebay_redis_tests::cluster::link_proxy::{LinkConditions, LinkProxy};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};
use forebay_redis_tests::sizes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Time limit for each wait.
const TIMEOUT: Duration = Duration::from_secs(30);

const MANUAL: &str = include_str!("../../../../docs/writes.md");

/// The heading of the manual's section with the examples.
const SECTION: &str = "## Lists, sets and sorted sets\n";

/// Rows, and a log of the rows that are written afterwards.
const ROWS: &str = "
INSERT INTO scores VALUES ('eu', 'ann', 1500), ('eu', 'bob', 900), ('us', 'joe', 1);
INSERT INTO tags VALUES (1, 'red'), (1, 'new'), (2, 'red');
INSERT INTO seen VALUES (3, '[\"hat\", \"shoes\"]');
INSERT INTO tasks VALUES ('ann', 1, 'buy milk'), ('ann', 2, 'call bob'), ('bob', 1, 'sleep');
ALTER TABLE scores ADD CHECK (points <> 13);
CREATE TABLE log (n serial, what text);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN INSERT INTO log (what) VALUES (TG_OP || '' '' || coalesce(NEW, OLD)::text); RETURN NULL; END';
CREATE TRIGGER note AFTER INSERT OR UPDATE OR DELETE ON scores FOR EACH ROW EXECUTE FUNCTION note();
CREATE TRIGGER note AFTER INSERT OR UPDATE OR DELETE ON tags FOR EACH ROW EXECUTE FUNCTION note();
CREATE TRIGGER note AFTER INSERT OR UPDATE OR DELETE ON tasks FOR EACH ROW EXECUTE FUNCTION note();
";

/// The code blocks in this language in the manual's section.
fn example(language: &str) -> String {
    let (_, section) = MANUAL.split_once(SECTION).expect("the manual has the section");
    let section = section.split("\n## ").next().unwrap_or_default();
    let start = format!("```{language}\n");
    let blocks = section.split(&start).skip(1);
    blocks.filter_map(|block| block.split("```").next()).collect()
}

fn start(strategy: &str) -> (Database, Forebay) {
    let database = Database::start(&format!("{}{ROWS}", example("sql")));
    let groups = example("toml").replace("\"through\"", &format!("\"{strategy}\""));
    let server = Forebay::with_database(&database, &groups, &[]);
    await_feed(&database, &server);
    (database, server)
}

fn await_feed(database: &Database, server: &Forebay) {
    server.await_feed("wal");
    // At its start, the feed invalidates all keys that were loaded before.
    let mut client = server.connect();
    assert_eq!(client.command("ZSCORE board:us joe"), Reply::bulk("1"));
    database.sql("UPDATE scores SET points = 2 WHERE player = 'joe'");
    client.await_reply("ZSCORE board:us joe", &Reply::bulk("2"));
    database.await_confirmation();
    database.sql("TRUNCATE log");
}

/// Checks the reply to a command, and the rows that it has written.
fn check(database: &Database, client: &mut Connection, command: &str, reply: Reply, written: &[&str]) {
    assert_eq!(client.command(command), reply, "{command}");
    assert_eq!(database.sql("SELECT what FROM log ORDER BY n"), written.join("\n"), "{command}");
    database.sql("TRUNCATE log");
}

fn texts(texts: &[&str]) -> Reply {
    Reply::Array(texts.iter().map(|text| Reply::bulk(text)).collect())
}

#[test]
fn a_write_of_a_leaderboard_saves_the_changed_members() {
    let (database, server) = start("through");
    let mut client = server.connect();
    let mut check = |command, reply, written: &[&str]| check(&database, &mut client, command, reply, written);
    // The board is not in the cache, so it is loaded first.
    check("ZINCRBY board:eu 100 ann", Reply::bulk("1600"), &["UPDATE (eu,ann,1600)"]);
    database.reset_statistics();
    // The cached score of bob may be outdated, so it is written although it is the same.
    check("ZADD board:eu 900 bob", Reply::Integer(0), &["UPDATE (eu,bob,900)"]);
    check("ZADD board:eu 7 eva", Reply::Integer(1), &["INSERT (eu,eva,7)"]);
    check("ZADD board:eu GT 1 eva", Reply::Integer(0), &[]);
    check("ZREM board:eu bob nobody", Reply::Integer(1), &["DELETE (eu,bob,900)"]);
    check("ZPOPMIN board:eu", texts(&["eva", "7"]), &["DELETE (eu,eva,7)"]);
    check("ZRANGE board:eu 0 -1 WITHSCORES", texts(&["ann", "1600"]), &[]);
    assert_eq!(database.statement_count("SELECT player, points"), 0, "the board was loaded again");
    check("FOREBAY.INVALIDATE board:eu", Reply::Integer(1), &[]);
    check("ZRANGE board:eu 0 -1 WITHSCORES", texts(&["ann", "1600"]), &[]);
    // A new board.
    check("ZADD board:asia 3 kim", Reply::Integer(1), &["INSERT (asia,kim,3)"]);
    check("ZREMRANGEBYRANK board:asia 0 -1", Reply::Integer(1), &["DELETE (asia,kim,3)"]);
    check("EXISTS board:asia", Reply::Integer(0), &[]);
    check("DEL board:eu board:asia", Reply::Integer(1), &["DELETE (eu,ann,1600)"]);
    check("ZCARD board:eu", Reply::Integer(0), &[]);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn a_board_stays_cached_if_the_feed_reports_a_write_before_the_database_replies() {
    const SLOW: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
    let database = Database::start(&format!("{}{ROWS}", example("sql")));
    let link = LinkProxy::between(SLOW, Ipv4Addr::LOCALHOST, &[database.port()], 0);
    let slow_url = database.url().replace("127.0.0.1", &SLOW.to_string());
    let mut options = ForebayOptions::in_front_of(&slow_url, &example("toml"));
    options.args.extend(["--feed-origin", &database.url(), "--origin-load-timeout", "20s"].map(str::to_owned));
    let server = Forebay::start(options).expect("the node starts");
    await_feed(&database, &server);
    let mut client = server.connect();
    assert_eq!(client.command("ZCARD board:eu"), Reply::Integer(2));
    link.set(LinkConditions { delay: Duration::from_millis(200), ..LinkConditions::default() });
    database.reset_statistics();
    let before = client.figure("forebay", "invalidated_entries");
    let feed_was_first = || {
        assert!(!client.command("ZINCRBY board:eu 1 ann").is_error(""));
        client.figure("forebay", "invalidated_entries") > before
    };
    assert!(eventually(TIMEOUT, feed_was_first));
    let points = database.sql("SELECT points FROM scores WHERE player = 'ann'");
    assert_eq!(client.command("ZRANGE board:eu 0 -1 WITHSCORES"), texts(&["bob", "900", "ann", &points]));
    assert_eq!(database.statement_count("SELECT player, points"), 0, "the board was loaded again");

    // The entry that the write has kept aside lacks the commit of another writer.
    std::thread::scope(|scope| {
        let write = scope.spawn(|| server.connect().command("ZADD board:eu 1 ann"));
        database.await_sql("SELECT points FROM scores WHERE player = 'ann'", "1");
        database.sql("UPDATE scores SET points = 2 WHERE player = 'bob'");
        assert_eq!(write.join().expect("the write ends"), Reply::Integer(0));
    });
    client.await_reply("ZRANGE board:eu 0 -1 WITHSCORES", &texts(&["ann", "1", "bob", "2"]));
}

#[test]
fn a_write_of_a_set_saves_the_changed_members() {
    let (database, server) = start("through");
    let mut client = server.connect();
    let mut check = |command, reply, written: &[&str]| check(&database, &mut client, command, reply, written);
    check("SADD tags:1 blue red", Reply::Integer(1), &["INSERT (1,blue)"]);
    check("SREM tags:1 red", Reply::Integer(1), &["DELETE (1,red)"]);
    check("SREM tags:1 red", Reply::Integer(0), &[]);
    check("SCARD tags:1", Reply::Integer(2), &[]);
    check("SPOP tags:2", Reply::bulk("red"), &["DELETE (2,red)"]);
    check("SADD tags:2 7", Reply::Integer(1), &["INSERT (2,7)"]);
    check("FOREBAY.INVALIDATE tags:1 tags:2", Reply::Integer(2), &[]);
    check("SMEMBERS tags:2", texts(&["7"]), &[]);
    check("SMISMEMBER tags:1 blue new red", Reply::Array([1, 1, 0].map(Reply::Integer).to_vec()), &[]);
}

#[test]
fn a_write_of_a_list_saves_all_its_elements() {
    let (database, server) = start("through");
    let mut client = server.connect();
    let mut check = |command, reply, written: &[&str]| check(&database, &mut client, command, reply, written);
    check("LPUSH seen:3 hat", Reply::Integer(3), &[]);
    check("LTRIM seen:3 0 1", Reply::ok(), &[]);
    assert_eq!(database.sql("SELECT items FROM seen"), r#"["hat", "hat"]"#);
    check("RPUSH tasks:ann sleep", Reply::Integer(3), &["INSERT (ann,3,sleep)"]);
    let moved = [r#"UPDATE (ann,1,"call bob")"#, "UPDATE (ann,2,sleep)", "DELETE (ann,3,sleep)"];
    check("LREM tasks:ann 1 'buy milk'", Reply::Integer(1), &moved);
    check("LSET tasks:ann 1 rest", Reply::ok(), &["UPDATE (ann,2,rest)"]);
    check("FOREBAY.INVALIDATE seen:3 tasks:ann", Reply::Integer(2), &[]);
    check("LRANGE seen:3 0 -1", texts(&["hat", "hat"]), &[]);
    check("LRANGE tasks:ann 0 -1", texts(&["call bob", "rest"]), &[]);
    check("LPOP tasks:bob", Reply::bulk("sleep"), &["DELETE (bob,1,sleep)"]);
    check("EXISTS tasks:bob", Reply::Integer(0), &[]);
}

/// Commands for random tests: `KEY` is the key, `M` a member, `N` a number.
const COMMANDS_OF: [(&str, &[&str]); 4] = [
    (
        "board:x",
        &[
            "ZADD KEY N M N M",
            "ZADD KEY NX N M",
            "ZADD KEY XX GT CH N M N M",
            "ZADD KEY INCR N M",
            "ZINCRBY KEY N M",
            "ZREM KEY M M M",
            "ZPOPMIN KEY",
            "ZPOPMAX KEY 2",
            "ZREMRANGEBYRANK KEY 0 -4",
            "ZRANGE KEY 0 -1 WITHSCORES",
            "DEL KEY",
        ],
    ),
    (
        "tags:9",
        &["SADD KEY M M", "SADD KEY N", "SREM KEY M M", "SREM KEY N M", "SMISMEMBER KEY M M N", "SCARD KEY", "DEL KEY"],
    ),
    ("seen:9", &LIST),
    ("tasks:x", &LIST),
];

const LIST: [&str; 10] = [
    "LPUSH KEY M M",
    "RPUSH KEY M M",
    "RPUSHX KEY M",
    "LREM KEY 1 M",
    "LTRIM KEY 0 4",
    "LSET KEY -1 M",
    "LINSERT KEY BEFORE M M",
    "LPOP KEY 2",
    "RPOP KEY",
    "LRANGE KEY 0 -1",
];

#[test]
fn written_collections_behave_like_others() {
    compare_with_plain_keys("through");
}

#[test]
fn collections_that_are_written_later_behave_like_others() {
    compare_with_plain_keys("behind");
}

/// Commands must have the same replies on keys of the groups as on keys that only the cache has.
/// Now and then, the former are removed from the cache. At the end, the database must have the same
/// values.
fn compare_with_plain_keys(strategy: &str) {
    let (_database, server) = start(strategy);
    let (mut client, mut random) = (server.connect(), StdRng::seed_from_u64(sizes::seed()));
    for _ in 0..1000 {
        let (key, commands) = COMMANDS_OF[random.random_range(0..COMMANDS_OF.len())];
        let words = commands[random.random_range(0..commands.len())].split(' ').map(|word| match word {
            "M" => format!("member{}", random.random_range(0..6)),
            "N" => random.random_range(100..110).to_string(),
            word => word.to_owned(),
        });
        let command = words.collect::<Vec<_>>().join(" ");
        let expected = client.command(&command.replace("KEY", &format!("plain:{key}")));
        assert_eq!(client.command(&command.replace("KEY", key)), expected, "{command}");
        if random.random_ratio(1, 10) {
            client.command(&format!("FOREBAY.INVALIDATE {key}"));
        }
    }
    client.await_figure("behind_pending_keys", 0);
    for (key, read) in [
        ("board:x", "ZRANGE KEY 0 -1 WITHSCORES"),
        ("tags:9", "SORT KEY ALPHA"),
        ("seen:9", "LRANGE KEY 0 -1"),
        ("tasks:x", "LRANGE KEY 0 -1"),
    ] {
        client.command(&format!("FOREBAY.INVALIDATE {key}"));
        let expected = client.command(&read.replace("KEY", &format!("plain:{key}")));
        assert_eq!(client.command(&read.replace("KEY", key)), expected, "{key}");
    }
    assert_eq!(client.figure("forebay", "behind_dead_letters"), 0);
}

#[test]
fn commands_that_use_further_keys_do_not_run_on_a_copy_of_a_written_key() {
    let (database, server) = start("through");
    let mut client = server.connect();
    let mut check = |command, reply| check(&database, &mut client, command, reply, &[]);
    check("MSET rank:red 1 rank:new 2", Reply::ok());
    check("SORT tags:1 BY rank:*", texts(&["red", "new"]));
    check("SORT tags:1 BY rank:* DESC GET rank:*", texts(&["2", "1"]));
    let refusal = "ERR 'forebay.nested' is not possible with 'tags:1', whose group is written to the origin";
    check("FOREBAY.NESTED tags:1 SADD tags:1 old", Reply::Error(refusal.into()));
}

#[test]
fn a_member_that_the_database_refuses_is_not_cached() {
    let (database, server) = start("through");
    let mut client = server.connect();
    assert_eq!(client.command("ZSCORE board:eu bob"), Reply::bulk("900"));
    for (command, word, part) in [
        ("ZADD board:eu 13 bob", "ORIGINERR", "violates check constraint"),
        ("ZADD board:eu 0.5 bob", "ORIGINERR", "invalid input syntax for type integer"),
        ("ZADD board:eu inf bob", "ORIGINERR", "invalid input syntax for type integer"),
        (r#"ZADD board:eu 1 "a\x00b""#, "ORIGINERR", "Unicode"),
        (r#"ZADD board:eu 1 "\xff""#, "ORIGINERR", "not UTF-8"),
        (r#"LPUSH seen:3 "\xff""#, "ORIGINERR", "not UTF-8"),
        ("SET board:eu text", "WRONGTYPE", "as = \"zset\""),
        ("RENAME board:eu board:us", "ERR", "is written to the origin"),
        ("ZUNIONSTORE board:us 1 board:eu", "ERR", "is written to the origin"),
        ("SMOVE tags:1 tags:2 red", "ERR", "is written to the origin"),
        ("LMOVE seen:3 tasks:ann LEFT LEFT", "ERR", "is written to the origin"),
        ("BLPOP seen:3 0", "ERR", "waiting for an element is not possible"),
    ] {
        let reply = client.command(command);
        assert!(reply.is_error(word) && reply.words().contains(part), "{command}: {reply}");
    }
    assert_eq!(client.command("ZRANGE board:eu 0 -1 WITHSCORES"), texts(&["bob", "900", "ann", "1500"]));
    assert_eq!(client.command("LRANGE seen:3 0 -1"), texts(&["hat", "shoes"]));
    assert_eq!(database.sql("SELECT count(*) FROM log"), "0");
}

#[test]
fn many_writes_of_a_leaderboard_cause_few_statements() {
    let (database, server) = start("behind");
    let mut client = server.connect();
    database.assert_writes_are_combined(&mut client, |client| {
        for count in 0..1000 {
            let reply = client.command(&format!("ZINCRBY board:eu 1 player{}", count % 10));
            assert_eq!(reply, Reply::bulk(&(count / 10 + 1).to_string()));
        }
        assert_eq!(client.command("ZREM board:eu player0 bob"), Reply::Integer(2));
    });
    let rows = "SELECT count(*), sum(points) FROM scores WHERE region = 'eu' AND player LIKE 'player%'";
    assert_eq!(database.sql(rows), "9|900");
    assert_eq!(database.sql("SELECT count(*) FROM log WHERE what LIKE '%ann%'"), "0");
    assert_eq!(client.command("ZCARD board:eu"), Reply::Integer(10));
}

/// During an outage of the database, reads return the pending members, even if the cached value was
/// removed.
#[test]
fn pending_changes_of_collections_are_merged() {
    let (mut database, server) = start("behind");
    let mut client = server.connect();
    for command in ["ZCARD board:eu", "SCARD tags:1", "LLEN seen:3", "LLEN tasks:ann"] {
        assert!(matches!(client.command(command), Reply::Integer(2)), "{command}");
    }
    database.stop();
    for command in [
        "ZINCRBY board:eu 5 ann",
        "ZADD board:eu 1 eva 2 kim",
        "ZREM board:eu eva bob",
        "SADD tags:1 blue",
        "SREM tags:1 red blue",
        "LPUSH seen:3 coat hat",
        "LTRIM seen:3 0 2",
        "DEL tasks:ann",
        "RPUSH tasks:ann sleep",
        "FLUSHALL",
    ] {
        let reply = client.command(command);
        assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply}");
    }
    let assert_values = |client: &mut Connection| {
        assert_eq!(client.command("ZRANGE board:eu 0 -1 WITHSCORES"), texts(&["kim", "2", "ann", "1505"]));
        assert_eq!(client.command("SMEMBERS tags:1"), texts(&["new"]));
        assert_eq!(client.command("LRANGE seen:3 0 -1"), texts(&["hat", "coat", "hat"]));
        assert_eq!(client.command("LRANGE tasks:ann 0 -1"), texts(&["sleep"]));
    };
    assert_values(&mut client);
    database.start_again();
    assert!(eventually(TIMEOUT, || client.figure("forebay", "behind_pending_keys") == 0), "writes stay pending");
    client.command("FLUSHALL");
    assert_values(&mut client);
    assert_eq!(client.figure("forebay", "behind_dead_letters"), 0);
}
