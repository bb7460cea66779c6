//! An outage or a lock is no fault of a query, so the query gets no long refusal.

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::learned::{Answer, LEARNING_TIME};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

use super::{NAME, ONE, SCHEMA, TEAM};

/// The longest pause of a refusal that has not doubled.
const SHORT_PAUSE_MS: u64 = 2000;

/// Reads new keys and one repeated key of both queries. Returns true if all are answered.
fn read(client: &mut Connection, id: usize) -> bool {
    let keys = [ONE.to_owned(), format!(r#"["{id}"]"#)];
    let answers = [NAME, TEAM].map(|sql| keys.each_ref().map(|key| client.query(sql, key))).concat();
    let is_long = |answer: &&Answer| matches!(answer, Answer::Bypass { pause_ms, reason, .. } if *pause_ms > SHORT_PAUSE_MS && !reason.contains("repeat"));
    assert_eq!(answers.iter().find(is_long), None);
    answers.iter().all(|answer| answer.rows().is_some())
}

/// The misses of all queries that the feed leader has heard of.
fn reported_misses(client: &mut Connection) -> i64 {
    let listed = client.command("FOREBAY.QUERIES");
    let facts = listed.items().into_iter().flatten().filter_map(Reply::items).flat_map(|facts| facts.chunks(2));
    let misses = facts.filter_map(|fact| match fact {
        [name, Reply::Integer(misses)] if name.words() == "misses" => Some(misses),
        _ => None,
    });
    misses.sum()
}

#[test]
fn queries_are_cached_again_after_each_outage_of_the_database() {
    let mut database = Database::start(SCHEMA);
    let node = Forebay::with_database(&database, "", &["--queries"]);
    let mut client = node.connect();
    client.await_rows(NAME, ONE);
    for first in [1000, 2000] {
        let before = reported_misses(&mut client);
        database.stop();
        for id in first..first + 100 {
            read(&mut client, id);
        }
        assert!(eventually(LEARNING_TIME, || reported_misses(&mut client) >= before + 100));
        database.start_again();
        assert!(eventually(LEARNING_TIME, || read(&mut client, 2)), "{}", client.command("FOREBAY.QUERIES"));
    }
}

#[test]
fn queries_are_cached_again_after_a_long_lock() {
    let database = Database::start(SCHEMA);
    let node = Forebay::with_database(&database, "", &["--queries", "--origin-load-timeout", "300ms"]);
    let mut client = node.connect();
    client.await_rows(NAME, ONE);
    let mut locker = Psql::open(&database.url());
    locker.run("BEGIN; LOCK users").expect("the database answers");
    let mut ids = 10..;
    let is_postponed = || {
        read(&mut client, ids.next().expect("a number"));
        client.command("FOREBAY.QUERIES").to_string().contains("a table is locked")
    };
    assert!(eventually(LEARNING_TIME, is_postponed), "{}", client.command("FOREBAY.QUERIES"));
    drop(locker);
    assert!(eventually(LEARNING_TIME, || read(&mut client, 2)), "{}", client.command("FOREBAY.QUERIES"));
}
