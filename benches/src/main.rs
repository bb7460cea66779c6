//! Measures Forebay, mostly in comparison with Valkey, Redis and memcached. benches/README.md
//! explains the results.

mod application;
mod bullmq;
mod callgrind;
mod cluster;
mod compare;
mod contender;
mod durable;
mod endurance;
mod experiment;
mod failover;
mod failure;
#[cfg(test)]
mod gates;
mod guest;
mod hit_ratio;
mod hot_keys;
mod instructions;
mod interrupt;
mod invalidation;
mod large;
mod load;
mod memory;
mod messaging;
mod miss;
mod nodes;
mod option_values;
mod port;
mod postgres_wire;
mod processor;
mod progress;
mod redis_benchmark;
mod replica_lag;
mod replicated;
mod simulation;
mod snapshots;
mod summary;
mod survey;
mod train;
mod twemproxy;
mod wire;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use failure::Failure;

/// Measures Forebay in comparison with Valkey, Redis and memcached.
#[derive(Parser)]
struct Invocation {
    #[command(subcommand)]
    measurement: Measurement,
}

#[derive(Subcommand)]
enum Measurement {
    Application(application::Options),
    Compare(compare::Options),
    RedisBenchmark(redis_benchmark::Options),
    Memory(memory::Options),
    Instructions(instructions::Options),
    Cluster(cluster::Options),
    HotKeys(hot_keys::Options),
    Replicated(replicated::Options),
    Failover(failover::Options),
    Messaging(messaging::Options),
    Miss(miss::Options),
    Port(port::Options),
    Guest(guest::Options),
    Large(large::Options),
    Snapshots(snapshots::Options),
    Durable(durable::Options),
    Survey(survey::Options),
    /// Measures how often a replica lacks a new value, in comparison with redis-server.
    ReplicaLag,
    /// Measures the latency of FOREBAY.SYNC.
    Sync,
    /// Measures the latency from a commit to the new value, for each kind of derived rule.
    DerivedRules,
    Endurance(endurance::Options),
    Experiment(experiment::Options),
    /// Runs all measurements except `hit-ratio`, `hot-keys`, `simulate`, `endurance` and the
    /// experiments. `compare` runs twice: with one worker and with two.
    All,
    HitRatio(hit_ratio::Options),
    Train(train::Options),
    Simulate(simulation::Options),
}

/// The measurements of `all`, with the headings of their tables.
const ALL: &[(&str, &str)] = &[
    ("The database's work for an application", "application"),
    ("Processor time, throughput and latency", "compare"),
    ("Two worker threads", "compare --threads 2 --without-memcached --only get,set --pipelines 1,16,64"),
    ("The default tests of redis-benchmark", "redis-benchmark"),
    ("Memory of a key, and the rows in a full cache", "memory"),
    ("Instructions and allocations of a request", "instructions"),
    ("Plain clients of a cluster", "cluster"),
    ("Three nodes and a replicated Valkey", "replicated"),
    ("A failover under writes", "failover"),
    ("Scripts, pub/sub and streams", "messaging"),
    ("Misses and writes to the database", "miss"),
    ("Commands, interfaces and the Postgres port", "survey"),
    ("Large requests, a full memory, and idle servers", "large"),
    ("Snapshots", "snapshots"),
    ("The append-only log", "durable"),
    ("The lag of replicas", "replica-lag"),
    ("FOREBAY.SYNC", "sync"),
    ("Derived rules", "derived-rules"),
];

fn main() -> ExitCode {
    let invocation = Invocation::parse();
    let outcome = interrupt::watch().map_err(Failure::from).and_then(|()| run(&invocation.measurement));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{failure}");
            ExitCode::FAILURE
        }
    }
}

fn run(measurement: &Measurement) -> Result<(), Failure> {
    if cfg!(target_os = "linux") {
        processor::unpin_this_thread();
    } else if !matches!(measurement, Measurement::HitRatio(_)) {
        return Err(Failure::NeedsLinux);
    }
    match measurement {
        Measurement::Application(options) => application::run(options),
        Measurement::Compare(options) => compare::run(options),
        Measurement::RedisBenchmark(options) => redis_benchmark::run(options),
        Measurement::Memory(options) => memory::run(options),
        Measurement::Instructions(options) => instructions::run(options),
        Measurement::Cluster(options) => cluster::run(options),
        Measurement::Port(options) => port::run(options),
        Measurement::HotKeys(options) => hot_keys::run(options),
        Measurement::Replicated(options) => replicated::run(options),
        Measurement::Failover(options) => failover::run(options),
        Measurement::Messaging(options) => messaging::run(options),
        Measurement::Guest(options) => guest::run(options),
        Measurement::Miss(options) => miss::run(options),
        Measurement::Large(options) => large::run(options),
        Measurement::Snapshots(options) => snapshots::run(options),
        Measurement::Durable(options) => durable::run(options),
        Measurement::Survey(options) => survey::run(options),
        Measurement::ReplicaLag => forebay_binary().map(|_| replica_lag::run()),
        Measurement::Sync => forebay_binary().map(|_| invalidation::sync()),
        Measurement::DerivedRules => forebay_binary().map(|_| invalidation::derived_rules()),
        Measurement::Experiment(options) => experiment::run(options),
        Measurement::Endurance(options) => endurance::run(options),
        Measurement::Train(options) => train::run(options),
        Measurement::Simulate(options) => simulation::run(options),
        Measurement::All => run_all(),
        Measurement::HitRatio(options) => {
            hit_ratio::run(options);
            Ok(())
        }
    }
}

fn run_all() -> Result<(), Failure> {
    for (heading, line) in ALL {
        eprintln!("== {line}");
        println!("### {heading}\n\n`make bench ARGS='{line}'`\n");
        run_line(line)?;
    }
    Ok(())
}

fn run_line(line: &str) -> Result<(), Failure> {
    let words = std::iter::once("forebay-benches").chain(line.split(' '));
    run(&Invocation::parse_from(words).measurement)
}

/// The Forebay binary to measure: `FOREBAY_BIN`, or the one beside this binary.
fn forebay_binary() -> Result<PathBuf, Failure> {
    let named = std::env::var_os("FOREBAY_BIN").map(PathBuf::from);
    let path = named.unwrap_or_else(|| {
        let here = std::env::current_exe().unwrap_or_default();
        here.with_file_name("forebay")
    });
    if path.exists() {
        // Each server runs in its own directory, so the path must be absolute.
        path.canonicalize().map_err(|_| Failure::NoBinary(path))
    } else {
        Err(Failure::NoBinary(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_lines_of_all_are_valid() {
        for (_, line) in ALL {
            let words = std::iter::once("forebay-benches").chain(line.split(' '));
            assert!(Invocation::try_parse_from(words).is_ok(), "{line}");
        }
    }

    #[test]
    fn values_with_which_a_measurement_cannot_run_are_refused() {
        for (line, problem) in [
            ("large --divided-by 0", "0 is not in 1..=10000"),
            ("large --divided-by 10001", "10001 is not in 1..=10000"),
            ("cluster --rounds 0", "0 is not in 1.."),
            ("cluster --seconds=-1", "it is not a duration above 0"),
            ("cluster --baseline A=1", "it names no binary"),
            ("compare --pipelines 1,0", "0 is not in 1.."),
            ("experiment scale --nodes 3", "3 is not in 4..=32"),
            ("experiment faults --only flood", "possible values: follower, leader, zone, partition"),
            ("hot-keys --share 30", "it is not a number from 0 to 1"),
            ("miss --rows 100", "100 is not in 10000..=100000000"),
            ("hit-ratio --capacity 0", "0 is not in 1.."),
        ] {
            let words = std::iter::once("forebay-benches").chain(line.split(' '));
            let error = Invocation::try_parse_from(words).map(|_| ()).expect_err(line).to_string();
            assert!(error.contains(problem), "{line}: {error}");
        }
    }
}
