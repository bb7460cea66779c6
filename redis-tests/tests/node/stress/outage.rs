//! Postgres stops while clients read, and starts again. Meanwhile cached keys are served, and other
//! reads fail with an error after the load timeout (`--origin-load-timeout`) at the latest. Then
//! everything recovers. If only the read replica stops, no read fails.

use std::time::Duration;

use forebay_redis_tests::database::Database;
use forebay_redis_tests::load::{Load, Tally};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

/// Time limit for each wait.
const TIMEOUT: Duration = Duration::from_secs(40);

/// The most connections to each database.
const POOL: usize = 4;

/// The load timeout of these tests. It is long, because on a busy machine a healthy database may
/// wait for a processor for more than a second.
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of replies to wait for in each phase.
const ENOUGH: u64 = 200;

const SCHEMA: &str = "
CREATE TABLE things (id int PRIMARY KEY, body text NOT NULL);
INSERT INTO things SELECT n, 'v1' FROM generate_series(0, 99) n;
";

const GROUPS: &str = r#"
[[group]]
name = "hot"
key = "hot:{id}"
load = "SELECT body AS hot FROM things WHERE id = $1"
as = "string"

[[group]]
name = "stale"
key = "stale:{id}"
load = "SELECT body AS stale FROM things WHERE id = $1"
as = "string"
ttl = "400ms"
stale_if_error = "1h"

[[group]]
name = "clock"
key = "clock:{id}"
load = "SELECT body AS clock FROM things WHERE id = $1"
as = "string"
ttl = "2s"
ttl_jitter = 0.0
"#;

/// The number of groups whose keys are read only once, so that every read is a miss. Each group has
/// its own slow query, and together they use all connections of the pool.
const FRESH_GROUPS: u64 = 8;

fn fresh_group(number: u64) -> String {
    format!(
        r#"
[[group]]
name = "fresh{number}"
key = "fresh{number}:{{id}}:{{n}}"
load = "SELECT body AS fresh FROM things WHERE id = $1::int AND $2::int8 >= 0 AND (SELECT pg_sleep(0.02)) IS NOT NULL"
as = "string"
ttl = "400ms"
"#
    )
}

#[test]
fn cached_and_stale_keys_are_served_during_a_database_outage() {
    let mut database = Database::start(SCHEMA);
    let server = start(&database.url(), &[]);
    let mut client = server.connect();
    let mut traffic = Load::without_clients();
    for id in 0..100 {
        assert_eq!(client.command(&format!("GET hot:{id}")), v(1));
        assert_eq!(client.command(&format!("GET stale:{id}")), v(1));
    }
    for name in ["hot", "hot", "stale", "stale"] {
        traffic.add(name, server.connect(), move |n| format!("GET {name}:{}", n % 100), v(1));
    }
    add_fresh_readers(&mut traffic, &server);
    await_right(&traffic, 0, &["hot", "stale", "fresh"]);

    // This key has the longest ttl. Once it has expired, all others with a ttl have expired, too.
    assert_eq!(client.command("GET clock:0"), v(1));
    database.stop();
    let down = traffic.next_phase();
    assert!(eventually(TIMEOUT, || client.command("GET clock:0") != v(1)), "the key does not expire");
    let stale = traffic.next_phase();
    assert!(
        eventually(TIMEOUT, || {
            traffic.tally(stale, "fresh").origin_down >= ENOUGH
                && traffic.tally(stale, "hot").right >= ENOUGH
                && traffic.tally(stale, "stale").right >= ENOUGH
        }),
        "not enough replies during the outage: {:?} {:?} {:?}",
        traffic.tally(stale, "hot"),
        traffic.tally(stale, "stale"),
        traffic.tally(stale, "fresh"),
    );
    let up = traffic.next_phase();
    for phase in [down, stale] {
        let [hot, stale, fresh] = tallies(&traffic, phase);
        assert_eq!((hot.origin_down, hot.wrong), (0, 0), "hot keys: {hot:?}");
        assert_eq!((stale.origin_down, stale.wrong), (0, 0), "stale keys: {stale:?}");
        assert_eq!((fresh.right, fresh.wrong), (0, 0), "misses: {fresh:?}");
    }

    database.start_again();
    let watch = database.watch_connections();
    await_right(&traffic, up, &["fresh"]);
    let healed = traffic.next_phase();
    await_right(&traffic, healed, &["hot", "stale", "fresh"]);
    let [hot, stale, fresh] = tallies(&traffic, healed);
    for tally in [hot, stale, fresh] {
        assert_eq!((tally.origin_down, tally.wrong), (0, 0), "after the return: {tally:?}");
    }
    traffic.end();
    // Stale values are replaced by the current ones.
    database.sql("UPDATE things SET body = 'v2'");
    let is_new = || (0..100).all(|id| client.command(&format!("GET stale:{id}")) == v(2));
    assert!(eventually(TIMEOUT, is_new), "stale values are still served");
    assert!(client.figure("forebay", "stale_served") >= ENOUGH);
    let seen = watch.end();
    println!("connections after the return, in steps of 10 ms: {}", in_runs(&seen));
    let most = seen.into_iter().max().unwrap_or_default();
    assert!((2..=POOL).contains(&most), "{most} connections instead of 2 to {POOL}");
}

#[test]
fn loads_go_to_the_primary_while_the_replica_is_down() {
    let database = Database::start(SCHEMA);
    let mut standby = database.standby();
    let server = start(&database.url(), &["--origin-replica", &standby.url()]);
    let mut traffic = Load::without_clients();
    add_fresh_readers(&mut traffic, &server);
    await_right(&traffic, 0, &["fresh"]);
    let (by_primary, by_standby) = (database.statement_count("AS fresh"), standby.statement_count("AS fresh"));
    println!("with the replica up: {by_standby} queries to it, {by_primary} to the primary");
    assert!(by_standby > 10 * by_primary, "loads do not go to the replica while it is up");

    // The phase in which the replica stops is checked, too: no load may fail.
    let stopped = traffic.next_phase();
    standby.stop();
    await_right(&traffic, stopped, &["fresh"]);
    let gone = traffic.next_phase();
    await_right(&traffic, gone, &["fresh"]);
    let by_primary = database.statement_count("AS fresh");
    assert!(by_primary > 0, "no load went to the primary");

    standby.start_again();
    let by_standby = standby.statement_count("AS fresh");
    assert!(eventually(TIMEOUT, || standby.statement_count("AS fresh") > by_standby), "the replica is not used again");
    for (phase, name) in [(0, "with replica"), (stopped, "replica stopping"), (gone, "replica gone")] {
        let tally = traffic.tally(phase, "fresh");
        println!("{name}: {} correct, {} ORIGINDOWN, slowest {:.1?}", tally.right, tally.origin_down, tally.slowest);
        assert_eq!((tally.origin_down, tally.wrong), (0, 0), "{name}: {tally:?}");
    }
    traffic.end();
}

/// Adds a client for each of the [`FRESH_GROUPS`].
fn add_fresh_readers(traffic: &mut Load, server: &Forebay) {
    for number in 0..FRESH_GROUPS {
        let command = move |n| format!("GET fresh{number}:{}:{n}", n % 100);
        traffic.add("fresh", server.connect(), command, v(1));
    }
}

fn start(url: &str, args: &[&str]) -> Forebay {
    let groups = GROUPS.to_owned() + &(0..FRESH_GROUPS).map(fresh_group).collect::<String>();
    let mut options = ForebayOptions::in_front_of(url, &groups);
    let limits = [("--origin-pool-size", POOL.to_string()), ("--origin-load-timeout", format!("{LOAD_TIMEOUT:?}"))];
    options.args.extend(limits.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]));
    options.args.extend(args.iter().map(ToString::to_string));
    Forebay::start(options).unwrap_or_else(|error| panic!("{error}"))
}

/// The reply with the value `v1`, `v2` and so on.
fn v(version: u32) -> Reply {
    Reply::Bulk(format!("v{version}").into_bytes())
}

fn await_right(traffic: &Load, phase: usize, names: &[&'static str]) {
    for name in names {
        let enough = || traffic.tally(phase, name).right >= ENOUGH;
        assert!(eventually(TIMEOUT, enough), "{name} in phase {phase}: {:?}", traffic.tally(phase, name));
    }
}

/// Prints and returns the three tallies of a phase.
fn tallies(traffic: &Load, phase: usize) -> [Tally; 3] {
    ["hot", "stale", "fresh"].map(|name| {
        let tally = traffic.tally(phase, name);
        println!(
            "phase {phase}, {name}: {} correct, {} ORIGINDOWN, {} wrong, slowest {:.1?}",
            tally.right, tally.origin_down, tally.wrong, tally.slowest
        );
        tally
    })
}

/// Prints successive equal numbers once, with their count: `0x12 1x3` means twelve times 0, and
/// then three times 1.
fn in_runs(numbers: &[usize]) -> String {
    let runs = numbers.chunk_by(|left, right| left == right);
    runs.map(|run| format!("{}x{}", run[0], run.len())).collect::<Vec<_>>().join(" ")
}
