//! The workload from which `benches/pgo/build` gets its profile.
//!
//! The compiler optimizes code that the profile lacks for size. So this workload has all commands
//! of the benchmarks, on a single node and on a cluster, with plain keys and with loaded ones.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use forebay_redis_tests::process::ServerProcess;

use crate::compare::PIPELINES;
use crate::contender::{Contender, Groups, Kind};
use crate::failure::Failure;
use crate::load::driver::Driver;
use crate::load::keys::Spread;
use crate::load::replies::Wire;
use crate::load::tape::Tape;
use crate::load::workload::{Dataset, Workload};
use crate::nodes::{Nodes, Program};
use crate::option_values::seconds;
use crate::progress::Progress;
use crate::{forebay_binary, wire};

const CLIENTS: usize = 50;
const KEYS: usize = 10_000;
const VALUE_BYTES: usize = 64;

/// Lists and sets have 100 elements each, so fewer keys give them a similar size.
const COLLECTIONS: usize = 500;

/// The number of requests on a tape.
const REQUESTS: usize = 1 << 16;

/// GETs and SETs run this many times as long as other commands, because a cache gets mostly those.
const STRING_WEIGHT: u32 = 6;

/// The share of SETs among the GETs of the mixed workload.
const WRITE_SHARE: f64 = 0.05;

/// Sends a short mix of requests to a single node and to three nodes, and shuts them down. An
/// instrumented binary then writes its profile. Takes a minute.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Seconds for each command at each pipeline; GET and SET run six times as long.
    #[arg(long, default_value_t = 0.1, value_parser = seconds)]
    seconds: f64,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let binary = forebay_binary()?;
    let duration = Duration::from_secs_f64(options.seconds);
    let progress = Progress::new(4);
    for groups in [Groups::None, Groups::Matching] {
        let keys = if groups == Groups::None { "plain" } else { "loaded" };
        progress.step(format!("a single node, {keys} keys"))?;
        let single = Contender::start("forebay", &Kind::Forebay { binary: binary.clone(), threads: 1, groups })?;
        send(single.address(), groups, &Workload::ALL, duration)?;
        stop(vec![single.process])?;
        progress.step(format!("three nodes, {keys} keys"))?;
        train_cluster(&binary, groups, duration)?;
    }
    Ok(())
}

fn train_cluster(binary: &Path, groups: Groups, duration: Duration) -> Result<(), Failure> {
    let directory = tempfile::tempdir().map_err(Failure::Groups)?;
    let program = Program { binary: binary.to_owned(), options: groups.options(1, directory.path()) };
    let nodes = Nodes::start(&program, 3)?;
    // A cluster refuses a transaction with keys in several slots.
    let workloads = Vec::from_iter(Workload::ALL.into_iter().filter(|workload| *workload != Workload::Multi));
    send(nodes.members[0].open, groups, &workloads, duration)?;
    stop(nodes.members.into_iter().map(|member| member.process).collect())
}

/// Sends GETs of keys that a group loads. Without groups, sends a mix of GETs and SETs, and each of
/// `workloads`.
fn send(address: SocketAddr, groups: Groups, workloads: &[Workload], duration: Duration) -> Result<(), Failure> {
    let keys = Vec::from_iter(0..KEYS);
    if groups == Groups::Matching {
        send_once(address, &Tape::getting_each(&keys))?;
        return repeat(address, &Tape::getting(&keys, REQUESTS), duration * STRING_WEIGHT);
    }
    send_once(address, &Tape::setting(&keys, VALUE_BYTES))?;
    repeat(address, &Tape::mixing(&keys, WRITE_SHARE, VALUE_BYTES, REQUESTS), duration * STRING_WEIGHT)?;
    for &workload in workloads {
        let kind = workload.kind();
        let keys = if kind.is_collection() { COLLECTIONS } else { KEYS };
        let dataset = Dataset { kind, value_bytes: VALUE_BYTES, keys };
        wire::empty(address, Wire::Resp).map_err(Failure::Statistics)?;
        send_once(address, &Tape::creating(&dataset, Wire::Resp, 0))?;
        let weight = if matches!(workload, Workload::Get | Workload::Set) { STRING_WEIGHT } else { 1 };
        repeat(address, &Tape::record(workload, Wire::Resp, &dataset, Spread::Uniform, REQUESTS), duration * weight)?;
    }
    Ok(())
}

fn send_once(address: SocketAddr, tape: &Tape) -> Result<(), Failure> {
    Ok(Driver::connect(address, Wire::Resp, CLIENTS, PIPELINES[1], tape)?.run_through()?)
}

/// Repeats the tape for `duration` at each pipeline.
fn repeat(address: SocketAddr, tape: &Tape, duration: Duration) -> Result<(), Failure> {
    for pipeline in PIPELINES {
        let mut driver = Driver::connect(address, Wire::Resp, CLIENTS, pipeline, tape)?;
        driver.run(duration)?;
        driver.finish()?;
    }
    Ok(())
}

/// Fails unless all processes exit by themselves, because a killed process writes no profile.
fn stop(mut processes: Vec<ServerProcess>) -> Result<(), Failure> {
    processes.iter().for_each(ServerProcess::terminate);
    for process in &mut processes {
        if !process.ends() || process.exit_code() != Some(0) {
            return Err(Failure::NoExit(process.output()));
        }
    }
    Ok(())
}
