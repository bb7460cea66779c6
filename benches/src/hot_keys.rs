//! Measures the CPU time of each node while one key gets a large share of all reads.

use std::thread;
use std::time::Duration;

use clap::Args;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::compare::Placement;
use crate::failure::Failure;
use crate::forebay_binary;
use crate::load::driver::Driver;
use crate::load::replies::Wire;
use crate::load::tape::Tape;
use crate::nodes::{Nodes, Program};
use crate::option_values::{count, seconds, share};
use crate::processor::{self, CpuTime};
use crate::progress::Progress;
use crate::summary::{Summary, cell, median};

/// The number of the hot key. The other keys have all lower numbers.
const HOT: usize = 10_000;
const VALUE_BYTES: usize = 64;

/// The number of requests on the tape: enough that no other key is hot by chance.
const REQUESTS: usize = 1 << 18;

/// The pipeline that writes the keys, and reads each slot until its replicas take read leases.
const SETUP_PIPELINE: usize = 64;
const WARM_UP: Duration = Duration::from_secs(2);

/// The heading and the decimals of each result. The ratios compare the last one.
const COLUMNS: [(&str, usize); 6] = [
    ("reads/s", 0),
    ("CPU µs per read", 2),
    ("forwarded, %", 1),
    ("from replicas, %", 1),
    ("busiest node's share of the CPU time, %", 0),
    ("reads per CPU second of the busiest", 0),
];

/// Measures the reads per CPU second of the busiest node, with one hot key.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The sizes of the clusters.
    #[arg(long, value_delimiter = ',', default_value = "1,3,6", value_parser = count::<usize>())]
    nodes: Vec<usize>,
    /// The hot key's share of all reads, from 0 to 1.
    #[arg(long, default_value_t = 0.3, value_parser = share)]
    share: f64,
    /// The nodes' --replica-reads.
    #[arg(long, default_value = "auto", value_parser = ["auto", "always", "off"])]
    replica_reads: String,
    /// Plain clients, spread over all nodes. With few of them, wake-ups dominate the result.
    #[arg(long, default_value_t = 300, value_parser = count::<usize>())]
    connections: usize,
    /// Requests that a client sends together.
    #[arg(long, default_value_t = 1, value_parser = count::<usize>())]
    pipeline: usize,
    /// Rounds. Each starts a new cluster for every row.
    #[arg(long, default_value_t = 3, value_parser = count::<usize>())]
    rounds: usize,
    /// Seconds of a round, after its warm-up.
    #[arg(long, default_value_t = 6.0, value_parser = seconds)]
    seconds: f64,
}

/// Prints the medians of the rounds.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let Options { share, replica_reads, connections, pipeline, .. } = options;
    let mut random = SmallRng::seed_from_u64(0);
    let key = |_| if random.random_bool(*share) { HOT } else { random.random_range(0..HOT) };
    let tape = Tape::getting_each(&Vec::from_iter((0..REQUESTS).map(key)));
    let mut rows = Vec::from_iter(options.nodes.iter().map(|&nodes| (nodes, Vec::new())));
    let progress = Progress::new(options.rounds * rows.len());
    for round in 1..=options.rounds {
        for (nodes, rounds) in &mut rows {
            progress.step(format!("round {round}: {nodes} nodes"))?;
            rounds.push(measure(&start(*nodes, replica_reads)?, &tape, options)?);
        }
    }
    drop(progress);
    println!("{connections} clients, pipeline {pipeline}, hot key's share {share}, replica reads {replica_reads}.\n");
    println!("| nodes | {} | ratio to the first row |", COLUMNS.map(|column| column.0).join(" | "));
    println!("| ---: |{}", " ---: |".repeat(COLUMNS.len() + 1));
    for (nodes, rounds) in &rows {
        print!("| {nodes} |");
        for (at, (_, decimals)) in COLUMNS.into_iter().enumerate() {
            print!(" {:.decimals$} |", median(rounds.iter().map(|round| round[at])));
        }
        println!(" {} |", cell(Summary::of_ratios(rounds, &rows[0].1, |&[.., reads]| reads)));
    }
    Ok(())
}

/// Starts the nodes on one CPU, and moves this thread to another.
fn start(count: usize, replica_reads: &str) -> Result<Nodes, Failure> {
    let arguments = ["--threads", "1", "--replica-reads", replica_reads];
    let (program, placement) = (Program::new(&forebay_binary()?, &arguments), Placement::apart(0));
    processor::pin_this_thread(&placement.load);
    // The nodes inherit the CPU and the scheduling policy of the thread that starts them.
    let starter = thread::spawn(move || {
        processor::pin_this_thread(&placement.servers);
        processor::batch_this_thread();
        Nodes::start(&program, count)
    });
    starter.join().expect("the start does not panic")
}

fn measure(nodes: &Nodes, tape: &Tape, options: &Options) -> Result<[f64; COLUMNS.len()], Failure> {
    let addresses = Vec::from_iter(nodes.members.iter().map(|member| member.open));
    let writes = Tape::setting(&Vec::from_iter(0..=HOT), VALUE_BYTES);
    Driver::connect(addresses[0], Wire::Resp, 1, SETUP_PIPELINE, &writes)?.run_through()?;
    nodes.await_settled()?;
    let connect = |pipeline| Driver::connect_to_all(&addresses, Wire::Resp, options.connections, pipeline, tape);
    connect(SETUP_PIPELINE)?.run_and_drain(WARM_UP)?;
    let mut driver = connect(options.pipeline)?;
    driver.run_and_drain(WARM_UP)?;

    let names = ["forwarded_requests", "replica_reads"];
    let counts = || names.iter().map(|name| nodes.count(name)).collect::<Result<Vec<_>, _>>();
    let cpu_times = || Vec::from_iter(nodes.processes().into_iter().map(|id| CpuTime::of(id).total.as_secs_f64()));
    let (before, used) = (counts()?, cpu_times());
    let sample = driver.run_and_drain(Duration::from_secs_f64(options.seconds))?;
    let used = Vec::from_iter(cpu_times().into_iter().zip(used).map(|(now, earlier)| now - earlier));
    let after = counts()?;

    let [forwarded, replica] = std::array::from_fn(|at| (after[at] - before[at]) as f64);
    let (reads, seconds) = (sample.requests as f64, sample.elapsed.as_secs_f64());
    let (total, busiest) = (used.iter().sum::<f64>(), used.into_iter().fold(0.0, f64::max));
    let [forwarded, replica] = [forwarded, replica].map(|count| count / reads * 100.0);
    let (micros, busiest_share) = (total / reads * 1e6, busiest / total * 100.0);
    Ok([reads / seconds, micros, forwarded, replica, busiest_share, reads / busiest])
}
