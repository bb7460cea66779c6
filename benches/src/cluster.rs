//! Measures the CPU time of a whole cluster for the requests of plain clients at one address.
//!
//! Each [`Case`] starts its own routes: a single node, the cluster, and its peers. The routes take
//! turns in each round. All servers of all routes share one CPU, and the load and Postgres run on
//! another. So each route has the same CPU to spend, and the same cost of waking a client.

mod case;
mod origin;
mod report;
mod route;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::compare::{PIPELINES, Placement};
use crate::failure::Failure;
use crate::nodes::Program;
use crate::option_values::{count, seconds};
use crate::progress::Progress;
use crate::{forebay_binary, processor};
use case::Case;
use report::Report;
use route::Turn;

/// The number of clients, except at the point that measures latency.
const CLIENTS: usize = 50;

/// The size of a value in bytes.
const VALUE_BYTES: usize = 64;

/// The length of each route's first turn, which is not counted.
const LEARNING: Duration = Duration::from_secs(1);

/// Measures the CPU time of all nodes for a request of plain clients at one node, compared with a
/// single node and with twemproxy. Takes four minutes.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// Only these cases.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "CASE")]
    only: Vec<Case>,
    /// Only these pipelines of 50 clients [default: 1, 16 and 64, and a single client].
    #[arg(long, value_delimiter = ',', value_parser = count::<usize>())]
    pipelines: Vec<usize>,
    /// Rounds of each route at each pipeline.
    #[arg(long, default_value_t = 5, value_parser = count::<usize>())]
    rounds: usize,
    /// Seconds of a round, after its warm-up.
    #[arg(long, default_value_t = 0.4, value_parser = seconds)]
    seconds: f64,
    /// Seconds of the same workload before each round, in which the nodes adapt to it.
    #[arg(long, default_value_t = 0.5, value_parser = seconds, value_name = "SECONDS")]
    warm_up: f64,
    /// Number of keys.
    #[arg(long, default_value_t = 10_000, value_parser = count::<usize>())]
    keys: usize,
    /// Also measures clusters of this binary, as in 'NAME=VALUE /tmp/before --copies 2'. Nodes and
    /// frontends get the variables, and only nodes get the arguments. May be given several times.
    #[arg(long, value_name = "COMMAND")]
    baseline: Vec<Program>,
    /// The valkey-server behind twemproxy, as `make bench` names it [default: redis-server].
    #[arg(long, env = "VALKEY_SERVER", value_name = "BINARY")]
    valkey: Option<PathBuf>,
}

/// The clients of a part of the table.
#[derive(Clone, Copy)]
struct Point {
    clients: usize,
    pipeline: usize,
}

/// Measures the selected cases, and prints the tables.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let forebay = Program::new(&forebay_binary()?, &[]);
    let cases = if options.only.is_empty() { Case::value_variants() } else { &options.only };
    let mut report = Report::new(options);
    let progress = Progress::new(cases.len() * (1 + options.points().len()));
    let outcome = cases.iter().try_for_each(|&case| measure(case, &forebay, options, &progress, &mut report));
    drop(progress);
    report.print();
    outcome
}

fn measure(
    case: Case,
    forebay: &Program,
    options: &Options,
    progress: &Progress,
    report: &mut Report<'_>,
) -> Result<(), Failure> {
    progress.step(format!("{case}: the servers start"))?;
    let routes = case.start_routes(forebay, options, &Placement::apart(0))?;
    let tape = case.tape(options.keys);
    // Replicas begin to answer a slot after some reads. Without a pipeline, that takes seconds.
    let point = Point { clients: CLIENTS, pipeline: 64 };
    let learning = Turn { tape: &tape, point, warm_up: LEARNING, duration: LEARNING / 10 };
    routes.iter().try_for_each(|route| route.round(&learning).map(drop))?;
    for point in options.points() {
        progress.step(format!("{case}: {} clients, pipeline {}", point.clients, point.pipeline))?;
        let [warm_up, duration] = [options.warm_up, options.seconds].map(Duration::from_secs_f64);
        let turn = Turn { tape: &tape, point, warm_up, duration };
        let mut results: Vec<_> = routes.iter().map(|route| (route.role, Vec::new())).collect();
        for _ in 0..options.rounds {
            for (route, (_, rounds)) in routes.iter().zip(&mut results) {
                rounds.push(route.round(&turn)?);
            }
        }
        report.add(case, point, results);
    }
    Ok(())
}

/// Runs `start` on the servers' CPU. The processes that it starts stay there with all their
/// threads. Afterwards, this thread runs on the load's CPU.
fn on_server_cpu<T>(placement: &Placement, start: impl FnOnce() -> T) -> T {
    processor::pin_this_thread(&placement.servers);
    let started = start();
    processor::pin_this_thread(&placement.load);
    started
}

impl Options {
    fn pipelines(&self) -> &[usize] {
        if self.pipelines.is_empty() { &PIPELINES } else { &self.pipelines }
    }

    fn points(&self) -> Vec<Point> {
        let many = self.pipelines().iter().map(|&pipeline| Point { clients: CLIENTS, pipeline });
        many.chain(self.pipelines.is_empty().then_some(Point { clients: 1, pipeline: 1 })).collect()
    }
}
