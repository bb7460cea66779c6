//! Compares the append-only log with Valkey's append-only file.
//!
//! Each case has its own servers, which take turns in each round.

mod servers;
mod start;

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::failure::Failure;
use crate::forebay_binary;
use crate::load::driver::{Driver, Sample};
use crate::load::replies::Wire;
use crate::load::tape::Tape;
use crate::load::workload::{Workload, Writer, resp};
use crate::option_values::{count, seconds};
use crate::progress::Progress;
use crate::summary::{self, Summary};
use servers::{Product, Servers, Setup};

/// Measures the append-only log, compared with Valkey's. Takes fifteen minutes.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// Only these parts.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "PART")]
    only: Vec<Part>,
    /// The nodes, and after a slash those that must have a write before its reply.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "1,3/1,3/2")]
    nodes: Vec<Shape>,
    /// The milliseconds that are added to each sync.
    #[arg(long, value_delimiter = ',', default_value = "0,5")]
    delays: Vec<u64>,
    /// Forebay's worker threads. By default it has one for each core, and Valkey has one.
    #[arg(long, value_parser = count::<usize>())]
    threads: Option<usize>,
    /// Rounds of each case.
    #[arg(long, default_value_t = 3, value_parser = count::<usize>())]
    rounds: usize,
    /// Seconds of a round.
    #[arg(long, default_value_t = 2.0, value_parser = seconds)]
    seconds: f64,
    /// The keys of the part `start`.
    #[arg(long, default_value_t = 10_000_000, value_parser = count::<usize>())]
    keys: usize,
    /// The valkey-server to compare with, as `make bench` names it.
    #[arg(long, env = "VALKEY_SERVER", value_name = "BINARY")]
    valkey: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// SET with `everysec`.
    Everysec,
    /// The same while the log of a million keys is compacted.
    Compaction,
    /// SET with `always`.
    Always,
    /// GET beside writers that wait for a slow disk.
    Reads,
    /// A start after a crash, with a log that has each key once more.
    Start,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Shape {
    #[value(name = "1")]
    Single,
    #[value(name = "3/1")]
    OneAck,
    #[value(name = "3/2")]
    TwoAcks,
}

const KEYS: usize = 100_000;
const COMPACTED_KEYS: usize = 1_000_000;
const VALUE_BYTES: usize = 64;
const WRITERS: usize = 50;
const READERS: usize = 10;

/// The time that the part `reads` adds to each sync.
const SLOW_SYNC: Duration = Duration::from_millis(5);

/// The time between two checks whether a compaction has ended.
const COMPACTION_STEP: Duration = Duration::from_millis(50);

struct Round {
    /// The CPU time of all servers for a SET, in µs.
    cpu: f64,
    /// SETs per second.
    throughput: f64,
    /// The latency that one in 1,000 replies exceeds, in ms.
    tail: f64,
}

/// Measures the selected parts, and prints their tables.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let (valkey, forebay) = (options.valkey.as_ref().ok_or(Failure::NoValkey)?, forebay_binary()?);
    let products = [Product::Valkey(valkey), Product::Forebay(&forebay)];
    for part in if options.only.is_empty() { Part::value_variants() } else { &options.only } {
        match part {
            Part::Everysec | Part::Compaction | Part::Always => compare_writes(*part, products, options)?,
            Part::Reads => compare_reads(&forebay, options)?,
            Part::Start => start::compare(products, options.keys, options.rounds)?,
        }
    }
    Ok(())
}

fn compare_writes(part: Part, products: [Product<'_>; 2], options: &Options) -> Result<(), Failure> {
    let fsync = if part == Part::Always { "always" } else { "everysec" };
    let keys = if part == Part::Compaction { COMPACTED_KEYS } else { KEYS };
    let (progress, mut rows) = (Progress::new(options.nodes.len() * options.delays.len()), Vec::new());
    for (shape, delay) in options.nodes.iter().flat_map(|shape| options.delays.iter().map(move |it| (*shape, *it))) {
        progress.step(format!("{part:?}: {}, {delay} ms more for a sync", shape.name()))?;
        let setup = Setup { shape, fsync: Some(fsync), delay: Duration::from_millis(delay), threads: options.threads };
        let all = [Servers::start(products[0], setup, keys)?, Servers::start(products[1], setup, keys)?];
        let (tapes, mut rounds) = (all.each_ref().map(|it| sets(keys, it.wait())), [Vec::new(), Vec::new()]);
        for _ in 0..options.rounds {
            for ((servers, tape), rounds) in all.iter().zip(&tapes).zip(&mut rounds) {
                let duration = (part != Part::Compaction).then(|| Duration::from_secs_f64(options.seconds));
                rounds.push(write(servers, tape, duration)?);
            }
        }
        let cells = |metric: fn(&Round) -> f64| {
            let [peer, own] = rounds.each_ref().map(|rounds| summary::median(rounds.iter().map(metric)));
            format!("{own:.1} / {peer:.1} | {}", summary::cell(Summary::of_ratios(&rounds[1], &rounds[0], metric)))
        };
        let cells = [cells(|it| it.cpu), cells(|it| it.throughput / 1e3), cells(|it| it.tail)].join(" | ");
        rows.push(format!("| {} | {delay} | {cells} |", shape.name()));
    }
    drop(progress);
    let during = if part == Part::Compaction { ", during a compaction" } else { "" };
    println!("SET, `{fsync}`, {WRITERS} clients{during}. Medians of {} rounds, Forebay / Valkey.\n", options.rounds);
    println!("| nodes | ms added to a sync | CPU µs | ratio | 1,000/s | ratio | p99.9 ms | ratio |");
    println!("| --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: |\n{}\n", rows.join("\n"));
    Ok(())
}

/// Writes for the duration. Without one, it writes until a compaction has ended.
fn write(servers: &Servers, tape: &Tape, duration: Option<Duration>) -> Result<Round, Failure> {
    let mut driver = Driver::connect(servers.address(), Wire::Resp, WRITERS, 1, tape)?;
    driver.warm_up(COMPACTION_STEP)?;
    driver.drain()?;
    let used = servers.cpu_time_at_rest()?;
    let sample = match duration {
        Some(duration) => driver.run_and_drain(duration)?,
        None => thread::scope(|scope| {
            let compaction = scope.spawn(|| servers.compact());
            let mut sample = driver.run(COMPACTION_STEP)?;
            while !compaction.is_finished() {
                add(&mut sample, &driver.run(COMPACTION_STEP)?);
            }
            add(&mut sample, &driver.run_and_drain(Duration::ZERO)?);
            compaction.join().expect("the thread does not panic").map(|()| sample)
        })?,
    };
    let sets = (sample.requests / tape.replies(0..1)) as f64;
    let cpu = (servers.cpu_time_at_rest()? - used).as_secs_f64() * 1e6 / sets;
    Ok(Round { cpu, throughput: sets / sample.elapsed.as_secs_f64(), tail: quantile(&sample, 0.999) })
}

/// Without the log, writers are much faster, and delay readers more. So the readers also run alone.
fn compare_reads(forebay: &Path, options: &Options) -> Result<(), Failure> {
    let (progress, mut rows) = (Progress::new(options.nodes.len()), Vec::new());
    let (gets, sets) = (Tape::getting(&Vec::from_iter(0..KEYS), KEYS), sets(KEYS, &[]));
    for &shape in &options.nodes {
        progress.step(format!("Reads: {}", shape.name()))?;
        let setup = |fsync| Setup { shape, fsync, delay: SLOW_SYNC, threads: options.threads };
        let start = |fsync| Servers::start(Product::Forebay(forebay), setup(fsync), KEYS);
        let (logging, plain) = (start(Some("always"))?, start(None)?);
        let mut cases = [(&logging, Some(&sets)), (&plain, Some(&sets)), (&plain, None)].map(|case| (case, Vec::new()));
        for _ in 0..options.rounds {
            for ((servers, sets), rounds) in &mut cases {
                rounds.push(read(servers, &gets, *sets, Duration::from_secs_f64(options.seconds))?);
            }
        }
        let [logging, plain, alone] = cases.each_ref().map(|(_, rounds)| summary::median(rounds.iter().copied()));
        let ratio = summary::cell(Summary::of_ratios(&cases[0].1, &cases[1].1, |latency| *latency));
        rows.push(format!("| {} | {logging:.2} | {plain:.2} | {ratio} | {alone:.2} |", shape.name()));
    }
    drop(progress);
    println!("GET's p99 in ms beside {WRITERS} writers, with `always` and {SLOW_SYNC:?} more for a sync.\n");
    println!("| nodes | with the log | without it | ratio | without it and without writers |");
    println!("| --- | ---: | ---: | ---: | ---: |\n{}\n", rows.join("\n"));
    Ok(())
}

fn read(servers: &Servers, gets: &Tape, sets: Option<&Tape>, duration: Duration) -> Result<f64, Failure> {
    let send =
        |clients, tape| Driver::connect(servers.address(), Wire::Resp, clients, 1, tape)?.run_and_drain(duration);
    thread::scope(|scope| {
        let writers = sets.map(|sets| scope.spawn(|| send(WRITERS, sets)));
        let sample = send(READERS, gets)?;
        writers.map(|writers| writers.join().expect("the thread does not panic")).transpose()?;
        Ok(quantile(&sample, 0.99))
    })
}

/// SETs of random keys, each with the command `wait` behind it.
fn sets(keys: usize, wait: &[&[u8]]) -> Tape {
    let (mut tape, writer) = (Tape::default(), Writer::new(Wire::Resp, VALUE_BYTES));
    for _ in 0..keys {
        tape.append(1 + u64::from(!wait.is_empty()), 0, |out| {
            writer.request(Workload::Set, &[rand::random_range(0..keys)], out);
            if !wait.is_empty() {
                resp(out, wait);
            }
        });
    }
    tape
}

fn add(sum: &mut Sample, more: &Sample) {
    sum.requests += more.requests;
    sum.elapsed += more.elapsed;
    sum.latency.add(&more.latency).expect("all samples have the same bounds");
}

/// In milliseconds.
fn quantile(sample: &Sample, share: f64) -> f64 {
    sample.latency.value_at_quantile(share) as f64 / 1e6
}

impl Shape {
    fn name(self) -> &'static str {
        match self {
            Shape::Single => "one",
            Shape::OneAck => "three, one ack",
            Shape::TwoAcks => "three, two acks",
        }
    }
}
