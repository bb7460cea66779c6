//! `FOREBAY.SYNC` and `reads = "current"` in a cluster: hot keys, replicas, frontends and clients
//! that track.

use std::process::Command;
use std::time::{Duration, Instant};

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::near_cache::NearCache;
use forebay_redis_tests::reply::Reply;
use forebay_test_postgres::program;

use crate::postgres::feeds::sync::{SCHEMA, SYNC, groups};

#[test]
fn a_commit_has_taken_effect_everywhere_after_sync() {
    let database = Database::start(SCHEMA);
    let options = ClusterOptions::with("--hot-key-reads 1").in_front_of(&database.url(), &groups("wal"));
    let mut cluster = Cluster::start(options);
    cluster.add_frontend(&[0]);
    let processes = || cluster.nodes.iter().chain(&cluster.frontends);
    let mut clients: Vec<Connection> = processes().map(|node| node.connect()).collect();
    for node in &cluster.nodes {
        clients.push(node.connect());
        assert_eq!(clients.last_mut().expect("a client").command("READONLY"), Reply::ok());
    }
    let mut caches: Vec<NearCache> = processes().map(|node| NearCache::open(node.address(), "")).collect();
    let mut psql = Psql::open(&database.url());
    assert_eq!(clients[0].command(SYNC), Reply::ok());
    for round in 0..36 {
        // Many reads make the keys hot.
        let reads = ["item:1", "current:1"].repeat(20).into_iter().map(|key| vec!["GET".to_owned(), key.to_owned()]);
        let reads: Vec<Vec<String>> = reads.collect();
        for client in &mut clients {
            client.pipeline(&reads).expect("the node replies");
        }
        let commit = match round % 3 {
            0 => format!("TRUNCATE items; INSERT INTO items VALUES (1, '{round}')"),
            _ => format!("UPDATE items SET name = '{round}'"),
        };
        let (new, cache) = (Reply::bulk(&round.to_string()), &mut caches[round % 4]);
        cache.get("item:1");
        psql.run(&format!("BEGIN; {commit}; COMMIT")).expect("the database answers");
        if round % 5 == 0 {
            assert_eq!(clients[round % 7].command("GET current:1"), new, "{commit}");
        }
        assert_eq!(cache.command(SYNC), Reply::ok());
        assert_eq!(cache.cached("item:1"), None, "{commit}: the invalidation comes before the reply");
        for client in &mut clients {
            assert_eq!(client.command("GET item:1"), new, "{commit}");
        }
    }
    assert!(cluster.nodes.iter().any(|node| node.counter("hot_take_backs") > 0), "no key was hot");
}

#[test]
#[ignore = "measures time: run it by make show-derived"]
fn sync_takes_few_round_trips() {
    println!("| feed | before the call | asked node | median wait | round trip to Postgres |\n|---|---|---|--:|--:|");
    for feed in ["wal", "notify"] {
        let database = Database::start(SCHEMA);
        let cluster = Cluster::start(ClusterOptions::default().in_front_of(&database.url(), &groups(feed)));
        cluster.await_feed(feed);
        let (mut psql, round_trip) = (Psql::open(&database.url()), round_trip(&database));
        for node in &cluster.nodes {
            let role = if node.info("forebay", &format!("feed_{feed}")).is_some() { "feed leader" } else { "other" };
            let mut client = node.connect();
            for (before, sql) in [("nothing", "SELECT"), ("a commit", "UPDATE items SET name = name WHERE id = 1")] {
                let mut wait = |_| {
                    psql.run(sql).expect("the database answers");
                    let began = Instant::now();
                    assert_eq!(client.command(SYNC), Reply::ok());
                    began.elapsed()
                };
                let mut waits: Vec<Duration> = (0..1000).map(&mut wait).collect();
                waits.sort();
                println!(
                    "| {feed} | {before} | {role} | {} µs | {round_trip:.0?} |",
                    waits[waits.len() / 2].as_micros()
                );
            }
        }
    }
}

/// The mean latency of a prepared query for one row, by pgbench.
fn round_trip(database: &Database) -> Duration {
    let script = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&script, "SELECT name FROM items WHERE id = 1").expect("the file is written");
    let mut pgbench = Command::new(program("pgbench"));
    pgbench.args(["--no-vacuum", "--protocol=prepared", "--transactions=5000", "--file"]).arg(script.path());
    let output = String::from_utf8(pgbench.arg(database.url()).output().expect("pgbench runs").stdout).expect("text");
    let rate = output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse::<f64>().ok());
    Duration::from_secs_f64(1.0 / rate.expect("pgbench prints its rate"))
}
