//! Measures how long another client waits while a server empties itself by FLUSHALL.

use std::time::{Duration, Instant};

use forebay_redis_tests::load::probe::{Probe, ProbeRequests};

use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::load::workload::{self, Dataset};
use crate::progress::{pause, within};
use crate::wire;

const KEYS: usize = 4_000_000;
const VALUE_BYTES: usize = 64;

/// Each server is filled and flushed this often.
const ROUNDS: usize = 3;

/// The time limit for freeing the values.
const FREED: Duration = Duration::from_secs(120);

/// The other client goes on for this long after the values are freed, because the allocator then
/// still returns their memory to the system.
const AFTERMATH: Duration = Duration::from_secs(3);

/// Prints the table.
pub(super) fn run(servers: &[(&'static str, Kind)], divided_by: usize) -> Result<(), Failure> {
    let dataset = Dataset { kind: workload::Kind::Strings, value_bytes: VALUE_BYTES, keys: KEYS / divided_by };
    println!(
        "| FLUSHALL of {} keys | longest wait of another client in each round, ms | freed after, s |",
        dataset.keys
    );
    println!("| --- | ---: | ---: |");
    for (name, kind) in servers {
        let (mut waits, mut slowest) = (Vec::new(), Duration::ZERO);
        for round in 1..=ROUNDS {
            eprintln!("FLUSHALL, round {round} of {ROUNDS}: {name}");
            let mut server = Contender::start(name, kind)?;
            server.load_dataset(&dataset)?;
            let (wait, freed) = longest_wait_for_flush(&server)?;
            waits.push(format!("{:.1}", wait.as_secs_f64() * 1e3));
            slowest = slowest.max(freed);
        }
        println!("| {name} | {} | {:.1} |", waits.join(", "), slowest.as_secs_f64());
    }
    Ok(())
}

/// Sends FLUSHALL. Returns the longest wait of another client, and the time until the values
/// are freed.
pub(crate) fn longest_wait_for_flush(server: &Contender) -> Result<(Duration, Duration), Failure> {
    let probe = Probe::start(server.address(), ProbeRequests::single(&["GET", "missing"], b"$-1\r\n".len()));
    let began = Instant::now();
    wire::ask(server.address(), "FLUSHALL").map_err(Failure::Statistics)?;
    within(FREED, || server.memory_field("lazyfree_pending_objects").is_ok_and(|pending| pending == 0))?;
    let freed = began.elapsed();
    pause(AFTERMATH)?;
    Ok((probe.end().slowest(), freed))
}
