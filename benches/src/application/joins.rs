//! Measures whether the feed keeps up with commits that all need a reverse query.

use std::time::{Duration, Instant};
use std::{io, thread};

use forebay_redis_tests::process::loopback;

use super::client::Postgres;
use super::stage::{Route, Stage};
use super::turn;
use super::workload::{Tapes, Workload};
use crate::failure::Failure;
use crate::progress::Progress;

const COMMITS_A_SECOND: u32 = 2000;
const SECONDS: u32 = 20;
const ROUND_TRIP: Duration = Duration::from_millis(2);

/// Enough for group commits to reach the rate on a slow disk.
const WRITERS: u32 = 8;

/// Each brand has ten products.
const RENAME: &str = "UPDATE brands SET name = $1 WHERE id = $1::text::int % 500 + 1";

pub(super) fn run() -> Result<(), Failure> {
    let (workload, progress) = (Workload::shop(), Progress::new(2));
    println!(
        "| {SECONDS} s of commits with a join, {ROUND_TRIP:?} to Postgres | commits/s | reverse queries | failed \
         | commit to invalidation, median / p99, ms | lag at the end, ms |\n|---|--:|--:|--:|--:|--:|"
    );
    for route in [Route::OneNode, Route::ThreeNodes] {
        progress.step(format!("commits with a join, {route}"))?;
        measure(&mut Stage::start(&workload, route, ROUND_TRIP, None)?)?;
    }
    Ok(())
}

fn measure(stage: &mut Stage<'_>) -> Result<(), Failure> {
    let mut tapes = Tapes::new(stage.workload);
    tapes.next(COMMITS_A_SECOND as usize);
    let reads = tapes.distinct_reads();
    turn::warm(stage, &reads)?;
    let (port, began) = (stage.database.port(), Instant::now());
    let written = thread::scope(|scope| {
        let writers = Vec::from_iter((0..WRITERS).map(|first| scope.spawn(move || write(port, first, began))));
        // A group without keys would need no reverse query.
        for read in reads.iter().cycle().take_while(|_| !writers.iter().all(|writer| writer.is_finished())) {
            stage.clients[0].run(read)?;
        }
        writers.into_iter().try_for_each(|writer| writer.join().expect("a writer does not panic"))
    });
    let took = began.elapsed();
    written.and_then(|()| stage.clients[0].ask(&[b"FOREBAY.SYNC", b"0"])).map_err(Failure::Client)?;
    let lag = began.elapsed() - took;
    let highest = |field| {
        let nodes = stage.cluster.iter().flat_map(|cluster| &cluster.nodes);
        nodes.map(|node| node.connect().figure("forebay", field)).max().unwrap_or_default() as f64
    };
    println!(
        "| {} | {:.0} | {} | {} | {:.1} / {:.1} | {} |",
        stage.route,
        f64::from(COMMITS_A_SECOND * SECONDS) / took.as_secs_f64(),
        highest("reverse_queries"),
        highest("reverse_lookups_failed"),
        highest("change_delay_p50_us") / 1e3,
        highest("change_delay_p99_us") / 1e3,
        lag.as_millis(),
    );
    Ok(())
}

fn write(port: u16, first: u32, began: Instant) -> io::Result<()> {
    let mut postgres = Postgres::connect(loopback(port))?;
    for number in (first..COMMITS_A_SECOND * SECONDS).step_by(WRITERS as usize) {
        thread::sleep((Duration::from_secs(1) * number / COMMITS_A_SECOND).saturating_sub(began.elapsed()));
        postgres.rows(RENAME, &[number.to_string()])?;
    }
    Ok(())
}
