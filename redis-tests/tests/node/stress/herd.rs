//! Thousands of clients request one missing key at the same moment, and the database gets a single
//! query.
//!
//! `FOREBAY_HERD=10000` sets the number of clients. The latency of the slowest reply is printed as
//! a multiple of the query's duration. `FOREBAY_HERD_RATIO` sets a limit for this multiple. Without
//! a limit, it is not checked, because it is meaningful only on a quiet machine.

use std::env;
use std::str::FromStr;
use std::time::Duration;

use forebay_redis_tests::database::Database;
use forebay_redis_tests::load::herd::{Herd, TimedReply};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

/// The default number of clients.
const HERD: usize = 2_000;

/// Room for the herd and the other clients of the test.
const MAX_CLIENTS: usize = 15_000;

/// The most connections to the database.
const POOL: usize = 4;

/// Each load takes at least 200 ms.
const GROUPS: &str = r#"
[[group]]
name = "report"
key = "report:{id}"
load = "SELECT 'report ' || $1::text || coalesce(pg_sleep(0.2)::text, '')"
as = "string"
"#;

#[test]
fn a_herd_on_one_missing_key_causes_one_load() {
    let database = Database::start("");
    let server = start(&database);
    let mut herd = Herd::gather(server.address(), setting("FOREBAY_HERD").unwrap_or(HERD));
    // A load of another key first, so that the statement is prepared and a database connection is
    // open.
    assert_eq!(server.connect().command("GET report:0"), Reply::Bulk(b"report 0".to_vec()));
    database.reset_statistics();

    let watch = database.watch_connections();
    let answers = herd.ask(&["GET", "report:1"]);
    let connections = watch.end().into_iter().max().unwrap_or_default();

    let right = Reply::Bulk(b"report 1".to_vec());
    let wrong = answers.iter().filter(|answer| answer.reply != right).count();
    let loads = database.statement_count("pg_sleep");
    let ratio = report(&answers, database.longest_execution("pg_sleep"), loads, connections);
    assert_eq!(wrong, 0, "wrong replies");
    assert_eq!(loads, 1, "loads");
    assert!(connections <= POOL, "{connections} connections to the database");
    if let Some(bound) = setting::<f64>("FOREBAY_HERD_RATIO") {
        assert!(ratio <= bound, "the slowest reply took {ratio:.2} times as long as the load, limit {bound}");
    }
}

#[test]
fn a_herd_on_many_missing_keys_shares_queries() {
    let database = Database::start("");
    let server = start(&database);
    assert_eq!(server.connect().command("GET report:0"), Reply::Bulk(b"report 0".to_vec()));
    database.reset_statistics();
    let watch = database.watch_connections();

    let asking = (1..=40).map(|id| {
        let mut client = server.connect();
        std::thread::spawn(move || client.command(&format!("GET report:{id}")))
    });
    let asking: Vec<_> = asking.collect();
    for (client, id) in asking.into_iter().zip(1..) {
        let reply = client.join().expect("a client does not panic");
        assert_eq!(reply, Reply::Bulk(format!("report {id}").into_bytes()));
    }

    let connections = watch.end().into_iter().max().unwrap_or_default();
    let queries = database.statement_count("pg_sleep");
    println!("40 clients, 40 keys: {queries} queries over at most {connections} connections");
    assert!(connections <= POOL, "{connections} connections to the database");
    assert!((1..40).contains(&queries), "the loads of 40 keys were not combined");
}

fn start(database: &Database) -> Forebay {
    let mut options = ForebayOptions::in_front_of(&database.url(), GROUPS);
    options.args.extend(["--origin-pool-size".to_owned(), POOL.to_string()]);
    options.args.extend(["--maxclients".to_owned(), MAX_CLIENTS.to_string()]);
    // On a busy machine, the query for a herd may take longer than the default time limit.
    options.args.extend(["--origin-load-timeout".to_owned(), "20s".to_owned()]);
    Forebay::start(options).unwrap_or_else(|error| panic!("{error}"))
}

/// Prints the figures, and returns the latency of the slowest reply as a multiple of the load's
/// duration.
fn report(answers: &[TimedReply], load: Duration, loads: u64, connections: usize) -> f64 {
    let slowest = answers.iter().map(|answer| answer.after).max().unwrap_or_default();
    let ratio = slowest.as_secs_f64() / load.as_secs_f64();
    println!(
        "{} clients, 1 key: {loads} load of {load:.1?}, {connections} connections to the database, \
         slowest reply after {slowest:.1?}: {ratio:.2} times the load",
        answers.len(),
    );
    ratio
}

fn setting<T: FromStr>(name: &str) -> Option<T> {
    let text = env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}
