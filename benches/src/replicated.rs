//! Compares three nodes with a Valkey primary and two replicas, as ElastiCache runs them.
//!
//! Each route has its own servers, with default settings. The routes take turns in each round.

pub(crate) mod route;
mod work;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::compare::Placement;
use crate::contender::Kind;
use crate::failure::Failure;
use crate::nodes::Program;
use crate::option_values::{count, seconds};
use crate::progress::Progress;
use crate::summary::{self, Summary};
use crate::{forebay_binary, processor};
use route::{Entry, Round, Route};
use work::{Load, Work};

/// Measures the CPU time and throughput of three nodes, compared with a Valkey primary that has two
/// replicas. Takes ten minutes.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// Only these workloads.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "WORKLOAD")]
    only: Vec<Work>,
    /// Forebay's routes.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "owner,other,spread")]
    routes: Vec<Entry>,
    /// The values of --min-acks. With 2, Valkey gets WAIT 1 behind each pipeline that writes.
    #[arg(long, value_delimiter = ',', default_value = "1,2", value_parser = clap::value_parser!(u8).range(1..=2))]
    acks: Vec<u8>,
    /// Valkey gets no WAIT, so only Forebay's writes wait for a replica.
    #[arg(long)]
    without_wait: bool,
    /// Rounds of each route.
    #[arg(long, default_value_t = 5, value_parser = count::<usize>())]
    rounds: usize,
    /// Seconds of a round, after its warm-up.
    #[arg(long, default_value_t = 0.4, value_parser = seconds)]
    seconds: f64,
    /// Runs all servers on one CPU, and the clients on another. Nodes then have one worker.
    #[arg(long)]
    pinned: bool,
    /// Also measures this binary, as in 'NAME=VALUE /tmp/before'. May be given several times.
    #[arg(long, value_name = "COMMAND")]
    baseline: Vec<Program>,
    /// The valkey-server to compare with, as `make bench` names it.
    #[arg(long, env = "VALKEY_SERVER", value_name = "BINARY")]
    valkey: Option<PathBuf>,
}

/// Measures the selected workloads, and prints the table.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let works = if options.only.is_empty() { Work::value_variants() } else { &options.only };
    let loads: Vec<Load> = works.iter().flat_map(|work| work.loads()).collect();
    let (progress, mut rows) = (Progress::new(options.acks.len() * (1 + loads.len())), Vec::new());
    let outcome = options.acks.iter().try_for_each(|&acks| {
        progress.step(format!("--min-acks {acks}: the servers start"))?;
        let routes = start_routes(options, acks)?;
        loads.iter().try_for_each(|load| {
            progress.step(format!(
                "--min-acks {acks}: {}, {} clients, pipeline {}",
                load.work, load.clients, load.pipeline
            ))?;
            rows.extend(measure(&routes, *load, acks, options)?);
            Ok(())
        })
    });
    drop(progress);
    println!("Medians of {} rounds, for each operation. A ratio is computed within each round.\n", options.rounds);
    println!(
        "| acks | workload | clients | pipeline | route | CPU µs | wake-ups | 1,000/s | CPU / Valkey | throughput / Valkey |"
    );
    println!("| ---: | --- | ---: | ---: | --- | ---: | ---: | ---: | ---: | ---: |\n{}\n", rows.join("\n"));
    outcome
}

/// Valkey comes first.
fn start_routes(options: &Options, acks: u8) -> Result<Vec<Route>, Failure> {
    let placement = options.pinned.then(|| Placement::apart(0));
    if let Some(placement) = &placement {
        processor::pin_this_thread(&placement.servers);
    }
    let valkey = options.valkey.as_ref().ok_or(Failure::NoValkey)?;
    let (valkey, forebay) = (Kind::valkey(valkey, 1), Program::new(&forebay_binary()?, &[]));
    let mut routes = vec![Route::to_valkey(&valkey, acks > 1 && !options.without_wait)?];
    if acks == 1 {
        routes.push(Route::to_twemproxy(&valkey)?);
    }
    for &entry in &options.routes {
        routes.push(Route::to_forebay(entry.name().to_owned(), &forebay, entry, acks)?);
        for (program, number) in options.baseline.iter().zip(1..) {
            routes.push(Route::to_forebay(format!("{}, baseline {number}", entry.name()), program, entry, acks)?);
        }
    }
    if let Some(placement) = &placement {
        processor::pin_this_thread(&placement.load);
    }
    Ok(routes)
}

/// Returns a row for each route that can run the load.
fn measure(routes: &[Route], load: Load, acks: u8, options: &Options) -> Result<Vec<String>, Failure> {
    let mut results: Vec<_> = routes.iter().filter(|route| route.runs(load)).map(|route| (route, Vec::new())).collect();
    let tapes = [false, true].map(|waits| load.tape(waits));
    results.iter().try_for_each(|(route, _)| route.prepare(load))?;
    for _ in 0..options.rounds {
        for (route, rounds) in &mut results {
            rounds.push(route.round(
                load,
                &tapes[usize::from(route.waits)],
                Duration::from_secs_f64(options.seconds),
            )?);
        }
    }
    let Load { work, clients, pipeline } = load;
    let row = |(route, rounds): &(&Route, Vec<Round>)| {
        format!("| {acks} | {work} | {clients} | {pipeline} | {} | {} |", route.name, cells(rounds, &results[0].1))
    };
    Ok(results.iter().map(row).collect())
}

fn cells(rounds: &[Round], of_valkey: &[Round]) -> String {
    let median = |metric: fn(&Round) -> f64| summary::median(rounds.iter().map(metric));
    let ratio = |metric: fn(&Round) -> f64| {
        summary::cell(Summary::of_ratios(rounds, of_valkey, metric).filter(|_| !std::ptr::eq(rounds, of_valkey)))
    };
    let [cpu, wake_ups, thousands] = [median(|it| it.cpu), median(|it| it.wake_ups), median(|it| it.throughput / 1e3)];
    format!("{cpu:.2} | {wake_ups:.2} | {thousands:.1} | {} | {}", ratio(|it| it.cpu), ratio(|it| it.throughput))
}
