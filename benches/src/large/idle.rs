//! Measures the processor time and the wake-ups of servers that get no requests.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::nodes::{Nodes, Program};
use crate::processor::{self, CpuTime, ProcessId};
use crate::progress::pause;

/// The time after the start in which a node still does work that it does only once.
const SETTLING: Duration = Duration::from_secs(5);
const MEASURED: Duration = Duration::from_secs(10);

/// Prints the table. The servers run one after the other, because a server that wakes up on a busy
/// processor costs less than on an idle one.
pub(super) fn run(binaries: &[(&'static str, PathBuf)]) -> Result<(), Failure> {
    println!("| idle server | % of a processor, for each process | wake-ups a second |");
    println!("| --- | ---: | ---: |");
    let redis = Contender::start("redis-server", &Kind::redis(1))?;
    print("redis-server", &[redis.pid()])?;
    drop(redis);
    for (name, binary) in binaries {
        for (count, size) in [(1, "one node"), (3, "three nodes")] {
            let nodes = Nodes::start(&Program::new(binary, &[]), count)?;
            print(&format!("{name}, {size}"), &nodes.processes())?;
        }
    }
    Ok(())
}

fn print(name: &str, processes: &[ProcessId]) -> Result<(), Failure> {
    eprintln!("idle: {name}");
    pause(SETTLING)?;
    let counts = || processes.iter().map(|&id| (CpuTime::of(id).total, processor::wake_ups(id))).collect::<Vec<_>>();
    let (before, began) = (counts(), Instant::now());
    pause(MEASURED)?;
    let (after, seconds) = (counts(), began.elapsed().as_secs_f64());
    let (shares, wake_ups): (Vec<_>, Vec<_>) = std::iter::zip(before, after)
        .map(|(before, after)| {
            let share = 100.0 * after.0.saturating_sub(before.0).as_secs_f64() / seconds;
            (format!("{share:.2}"), format!("{:.0}", after.1.saturating_sub(before.1) as f64 / seconds))
        })
        .unzip();
    println!("| {name} | {} | {} |", shares.join(", "), wake_ups.join(", "));
    Ok(())
}
