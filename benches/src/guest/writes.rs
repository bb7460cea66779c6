//! The application's commits and bulk loads, with `fsync` on.

use std::process::Command;
use std::time::{Duration, Instant};

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::database::Database;
use forebay_test_postgres::program;

use super::{FEEDS, Guest, Options, TIMEOUT, cpu_of};
use crate::failure::Failure;
use crate::progress::{Progress, pause};
use crate::summary::{Summary, cell, median};

const SCHEMA: &str = "
    CREATE TABLE accounts (id int PRIMARY KEY, balance int, note text); CREATE TABLE bulk (LIKE accounts INCLUDING ALL);
    INSERT INTO accounts SELECT id, 0, md5(id::text) FROM generate_series(1, 100000) id;
    COPY (SELECT id, 0, md5(id::text) FROM generate_series(1, 500000) id) TO PROGRAM 'cat > bulk.tsv'; ANALYZE";

const UPDATE: &str = "\\set id random(2, 100000)\nUPDATE accounts SET balance = balance + 1 WHERE id = :id;\n";

/// The numbers of clients, each with the microseconds that are added to each flush of the log.
const CASES: [(usize, u32); 5] = [(1, 0), (32, 0), (1, 2000), (8, 2000), (32, 2000)];

/// The commits a second beside which the delay is measured, and the number of its samples.
const BUSY_RATE: &str = "--rate=1000";
const SAMPLES: usize = 100;

struct Route {
    guest: Option<Guest>,
    database: Database,
}

pub(super) fn run(options: &Options) -> Result<(), Failure> {
    let mut routes = [Route::start(None)?, Route::start(Some(FEEDS[0]))?, Route::start(Some(FEEDS[1]))?];
    let progress = Progress::new((CASES.len() + 1) * options.rounds);
    let mut compare = |title: &str, turn: &dyn Fn(&mut Route) -> Result<f64, Failure>| {
        let mut results: [Vec<f64>; 3] = Default::default();
        for _ in 0..options.rounds {
            progress.step(title.to_owned())?;
            for (route, results) in routes.iter_mut().zip(&mut results) {
                results.push(turn(route)?);
                route.guest.as_mut().map(Guest::sync).transpose()?;
            }
        }
        let [wal, notify] = [1, 2].map(|feed| cell(Summary::of_ratios(&results[feed], &results[0], |result| *result)));
        println!("| {title} | {:.0} | {wal} | {notify} |", median(results[0].iter().copied()));
        Ok::<_, Failure>(())
    };
    println!("| | no Forebay | `wal`, as a multiple | `notify`, as a multiple |\n|---|--:|--:|--:|");
    for (clients, delay) in CASES {
        let args = [format!("--client={clients}"), format!("--time={}", options.seconds.ceil())];
        let title = format!("commits a second, {clients} at a time, {} ms added", delay / 1000);
        compare(&title, &|route| pgbench(&route.database, &[&args[0], &args[1]], delay))?;
    }
    compare("Postgres' CPU for a COPY of 500,000 rows, ms", &Route::copy)?;
    for (title, is_busy) in [("idle", false), ("beside 1,000 commits a second", true)] {
        let [wal, notify] = [routes[1].delay(is_busy)?, routes[2].delay(is_busy)?];
        println!("| median delay to the new value, {title} | | {wal:.1} ms | {notify:.1} ms |");
    }
    Ok(())
}

impl Route {
    /// Only `wal` needs more than Postgres' default `wal_level`.
    fn start(feed: Option<&str>) -> Result<Route, Failure> {
        let level = if feed == Some("wal") { "logical" } else { "replica" };
        let settings = [("fsync", "on"), ("wal_level", level), ("shared_buffers", "128MB"), ("commit_siblings", "0")];
        let database = Database::start_with(SCHEMA, &settings);
        Ok(Route { guest: feed.map(|feed| Guest::start(&database, feed)).transpose()?, database })
    }

    /// The milliseconds of all processes of Postgres, until the feed has read the rows.
    fn copy(&mut self) -> Result<f64, Failure> {
        let mut psql = Psql::open(&self.database.url());
        psql.run("CHECKPOINT");
        let time = cpu_of(&self.database, || {
            let copied = psql.run("COPY bulk FROM 'bulk.tsv'; SELECT max(id) FROM bulk");
            copied.filter(|rows| rows == &["500000"]).ok_or_else(|| Failure::Sql("COPY".to_owned()))?;
            self.guest.as_mut().map(Guest::sync).transpose().map(drop)
        })?;
        psql.run("TRUNCATE bulk");
        Ok(time.as_secs_f64() * 1e3)
    }

    /// The median milliseconds from the reply to a commit until a read returns its value.
    fn delay(&mut self, is_busy: bool) -> Result<f64, Failure> {
        let Route { guest: Some(Guest { client, node }), database } = self else { return Ok(0.0) };
        let (mut psql, mut delays) = (Psql::open(&database.url()), Vec::new());
        std::thread::scope(|scope| {
            let load = is_busy.then(|| scope.spawn(|| pgbench(database, &["--client=8", "--time=5", BUSY_RATE], 0)));
            for sample in 0..SAMPLES {
                pause(Duration::from_millis(20 + sample as u64 % 16))?;
                let old = client.command("GET accounts:1");
                psql.run("UPDATE accounts SET balance = balance + 1 WHERE id = 1");
                let committed = Instant::now();
                while client.command("GET accounts:1") == old {
                    if committed.elapsed() > TIMEOUT {
                        return Err(Failure::NoFeed(node.process().output()));
                    }
                    std::thread::sleep(Duration::from_micros(200));
                }
                delays.push(committed.elapsed().as_secs_f64() * 1e3);
            }
            load.map(|load| load.join().expect("the thread does not panic")).transpose()
        })?;
        Ok(median(delays.into_iter()))
    }
}

/// Returns the commits a second.
fn pgbench(database: &Database, args: &[&str], commit_delay: u32) -> Result<f64, Failure> {
    let script = tempfile::NamedTempFile::new().map_err(Failure::Client)?;
    std::fs::write(&script, UPDATE).map_err(Failure::Client)?;
    let mut pgbench = Command::new(program("pgbench"));
    pgbench.env("PGOPTIONS", format!("-c commit_delay={commit_delay}")).args(args).args(["--no-vacuum", "--file"]);
    let done = pgbench.arg(script.path()).arg(database.url()).output().map_err(Failure::Client)?;
    let output = String::from_utf8_lossy(&done.stdout);
    let rate = output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
    rate.filter(|_| done.status.success())
        .ok_or_else(|| Failure::Sql(String::from_utf8_lossy(&done.stderr).into_owned()))
}
