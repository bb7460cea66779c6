//! Measures how long a commit takes to reach the cache.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::films::{FILMS, films, page};
use forebay_redis_tests::products;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;
use forebay_test_postgres::program;

const SYNC: &str = "FOREBAY.SYNC 60000";

/// Prints the latency of `FOREBAY.SYNC` at each of three nodes.
pub(crate) fn sync() {
    println!("| feed | before the call | asked node | median wait | round trip to Postgres |\n|---|---|---|--:|--:|");
    for feed in ["wal", "notify"] {
        let database = Database::start(&products::table(2));
        let groups = products::invalidated_group(&format!("feed = '{feed}'"));
        let cluster = Cluster::start(ClusterOptions::with_defaults().in_front_of(&database.url(), &groups));
        cluster.await_feed(feed);
        let (mut psql, round_trip) = (Psql::open(&database.url()), round_trip(&database));
        for node in &cluster.nodes {
            let role = if node.info("forebay", &format!("feed_{feed}")).is_some() { "feed leader" } else { "other" };
            let mut client = node.connect();
            for (before, sql) in [("nothing", "SELECT"), ("a commit", "UPDATE products SET name = name WHERE id = 1")] {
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
    std::fs::write(&script, "SELECT name FROM products WHERE id = 1").expect("the file is written");
    let mut pgbench = Command::new(program("pgbench"));
    pgbench.args(["--no-vacuum", "--protocol=prepared", "--transactions=5000", "--file"]).arg(script.path());
    let output = String::from_utf8(pgbench.arg(database.url()).output().expect("pgbench runs").stdout).expect("text");
    let rate = output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse::<f64>().ok());
    Duration::from_secs_f64(1.0 / rate.expect("pgbench prints its rate"))
}

/// Prints the latency of each kind of derived rule, and the hit ratio of a paged list.
pub(crate) fn derived_rules() {
    let database = Database::start(FILMS);
    let server = Forebay::with_database(&database, &films("wal"), &["--origin-load-timeout", "30s"]);
    let mut client = server.connect();
    assert_eq!(client.command(SYNC), Reply::ok());
    let mut psql = Psql::open(&database.url());
    for (kind, key, sql) in [
        ("a key", "film:1", "UPDATE film SET title = 'N' WHERE film_id = 1"),
        ("a part", "feed:1:0", "INSERT INTO payment VALUES (20000 + N, 1, N)"),
        ("a reverse query", "film:1", "UPDATE actor SET name = 'N' WHERE actor_id = 38"),
    ] {
        let get = format!("GET {key}");
        let mut delay = |round: usize| {
            let old = client.command(&get);
            psql.run(&sql.replace(" N", &format!(" {round}")).replace("'N'", &format!("'{round}'")));
            let committed = Instant::now();
            while client.command(&get) == old {
                assert!(committed.elapsed() < TIMEOUT, "{key} stays old");
            }
            committed.elapsed()
        };
        let mut delays: Vec<Duration> = (0..500).map(&mut delay).collect();
        delays.sort();
        println!("{kind}: the new value is read after {:.1?} (median), {:.1?} (99 %)", delays[250], delays[495]);
    }
    let time = "SELECT round((1000 * sum(total_exec_time) / sum(calls))::numeric) FROM pg_stat_statements WHERE query LIKE 'SELECT DISTINCT changed%'";
    println!("a reverse query for 20 films runs for {} µs in Postgres", database.sql(time));

    let (mut reads, mut loads, began) = (0, 0, Instant::now());
    for insert in 0..100 {
        psql.run(&format!("INSERT INTO payment VALUES (30000 + {insert}, {insert} + 1, 1)"));
        while began.elapsed() < Duration::from_millis(200) * (insert + 1) {
            page(&mut client, reads % 1198 / 2 + 1, reads % 2);
            reads += 1;
            loads = if reads == 1198 { client.figure("forebay", "loads") } else { loads };
            thread::sleep(Duration::from_millis(1));
        }
    }
    let hits = 1.0 - (client.figure("forebay", "loads") - loads) as f64 / (reads - 1198) as f64;
    println!("the paged feed at five inserts a second: {:.1} % hits in {} reads", 100.0 * hits, reads - 1198);
}
