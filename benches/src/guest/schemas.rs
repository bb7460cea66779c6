//! The cost of a feed in a schema with many tables.

use std::time::{Duration, Instant};

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::database::Database;

use super::{FEEDS, Guest, TIMEOUT, cpu_of};
use crate::failure::Failure;
use crate::progress::{Progress, pause, within};
use crate::summary::median;

/// The idle cost is measured for this long, after the same time without work.
const IDLE: Duration = Duration::from_secs(12);

const SYNCS: usize = 200;

const LEFT: &str = "SELECT (SELECT count(*) FROM pg_trigger) + (SELECT count(*) FROM pg_publication)";

pub(super) fn run(sizes: &[usize]) -> Result<(), Failure> {
    let progress = Progress::new(FEEDS.len() * sizes.len());
    println!(
        "| feed | tables | first start, s | idle CPU of Postgres, ms/s | of the node, ms/s | SYNC after a commit, ms \
         | stop, s | objects left |\n|---|--:|--:|--:|--:|--:|--:|--:|"
    );
    for (feed, tables) in FEEDS.into_iter().flat_map(|feed| sizes.iter().map(move |tables| (feed, *tables))) {
        progress.step(format!("{feed}, {tables} tables"))?;
        measure(feed, tables)?;
    }
    Ok(())
}

fn measure(feed: &str, tables: usize) -> Result<(), Failure> {
    let database = Database::start(&format!(
        "DO $$ BEGIN FOR n IN 1..{tables} LOOP
         EXECUTE format('CREATE TABLE t%s (id int PRIMARY KEY, name text, created timestamptz)', n); COMMIT; END LOOP; END $$"
    ));
    let began = Instant::now();
    let mut guest = Guest::start(&database, feed)?;
    let start = began.elapsed().as_secs_f64();
    pause(IDLE)?;
    let before = guest.node.process().processor_time();
    let idle = [cpu_of(&database, || pause(IDLE))?, guest.node.process().processor_time() - before];
    let [postgres, node] = idle.map(|time| time.div_duration_f64(IDLE) * 1e3);
    let (mut psql, mut syncs) = (Psql::open(&database.url()), Vec::new());
    for id in 0..SYNCS {
        psql.run(&format!("INSERT INTO t1 VALUES ({id})"));
        syncs.push(guest.sync()?.as_secs_f64() * 1e3);
    }
    let began = Instant::now();
    guest.node.process().terminate();
    within(TIMEOUT, || guest.node.process().has_ended())?;
    let (sync, stop, left) = (median(syncs.into_iter()), began.elapsed().as_secs_f64(), database.sql(LEFT));
    println!("| `{feed}` | {tables} | {start:.1} | {postgres:.1} | {node:.1} | {sync:.1} | {stop:.1} | {left} |");
    Ok(())
}
