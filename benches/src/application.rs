//! Measures how much work a cache saves the database of an application.
//!
//! Each route has its own Postgres with the same rows, and plays the same operations. The routes
//! take turns. benches/README.md explains the method.

mod client;
mod delay_line;
mod joins;
mod pages;
mod plot;
mod report;
mod stage;
mod turn;
mod tutorial;
mod workload;

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;

use crate::failure::Failure;
use crate::option_values::{count, seconds, within};
use crate::progress::Progress;
use report::Comparison;
use stage::{Route, Stage};
use workload::{Tapes, Workload};

/// The operations a second of one client, and of several together.
const RATE_OF_ONE: f64 = 1000.0;
const RATE_OF_MANY: f64 = 4000.0;

/// Compares the database's work without a cache, with cache-aside, and with Forebay.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The parts to run.
    #[arg(long, value_delimiter = ',', default_value = "shop,site,tutorial,joins")]
    only: Vec<Part>,
    /// The routes that are compared with no cache.
    #[arg(long, value_delimiter = ',', default_value = "aside,one-node,three-nodes,current")]
    routes: Vec<Route>,
    /// The numbers of clients.
    #[arg(long, value_delimiter = ',', default_value = "1,50", value_parser = within(1..=100))]
    clients: Vec<usize>,
    /// The milliseconds that are added to each round trip to Postgres.
    #[arg(long, value_delimiter = ',', default_value = "0,1")]
    round_trips: Vec<u64>,
    /// The turns of each route.
    #[arg(long, default_value_t = 3, value_parser = count::<usize>())]
    rounds: usize,
    /// The length of a turn.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    seconds: f64,
    /// Also print the hit ratio and the pages of each query.
    #[arg(long)]
    queries: bool,
    /// Draw Postgres' CPU time into this SVG file.
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
    /// The valkey-server for cache-aside. Without it, redis-server is measured.
    #[arg(long, env = "VALKEY_SERVER", value_name = "BINARY")]
    valkey: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// A product page.
    Shop,
    /// A publishing site with the queries of Django and Prisma.
    Site,
    /// The site with the groups of `forebay groups suggest --workload`.
    Tutorial,
    /// 2,000 commits a second that need a reverse query.
    Joins,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    crate::forebay_binary()?;
    let mut plotted = Vec::new();
    for (part, workload) in [(Part::Shop, Workload::shop()), (Part::Site, Workload::site())] {
        for (place, round_trip) in options.round_trips.iter().enumerate().filter(|_| options.only.contains(&part)) {
            let comparisons = compare(options, &workload, Duration::from_millis(*round_trip))?;
            plotted.extend(comparisons.into_iter().filter(|_| place == 0));
        }
    }
    if let Some(path) = &options.plot {
        std::fs::write(path, plot::svg(&plotted)).map_err(|error| Failure::Report { path: path.clone(), error })?;
    }
    if options.only.contains(&Part::Tutorial) {
        tutorial::run(options.rounds, (RATE_OF_ONE * options.seconds) as usize).map_err(Failure::Client)?;
    }
    if options.only.contains(&Part::Joins) { joins::run() } else { Ok(()) }
}

/// Prints and returns a comparison for each number of clients.
fn compare(options: &Options, workload: &Workload, round_trip: Duration) -> Result<Vec<Comparison>, Failure> {
    let routes: Vec<Route> = [Route::Direct].into_iter().chain(options.routes.iter().copied()).collect();
    let progress = Progress::new(routes.len() * (1 + options.clients.len() * options.rounds));
    let rate = |clients| if clients == 1 { RATE_OF_ONE } else { RATE_OF_MANY };
    let mut tapes = Tapes::new(workload);
    let mut rounds = |clients| {
        Vec::from_iter((0..options.rounds).map(|_| turn::Script::new(&mut tapes, rate(clients), options.seconds)))
    };
    let scripts: Vec<Vec<turn::Script>> = options.clients.iter().map(|clients| rounds(*clients)).collect();
    let (reads, mut stages) = (tapes.distinct_reads(), Vec::new());
    for route in &routes {
        progress.step(format!("{}, {route}: reading {} keys", workload.name, reads.len()))?;
        let mut stage = Stage::start(workload, *route, round_trip, options.valkey.as_deref())?;
        turn::warm(&mut stage, &reads)?;
        stages.push(stage);
    }
    let mut comparisons = Vec::new();
    for (clients, scripts) in options.clients.iter().zip(&scripts) {
        let mut comparison = Comparison::new(workload, &routes, *clients, round_trip);
        for script in scripts {
            for (stage, (route, turns)) in stages.iter_mut().zip(&mut comparison.routes) {
                progress.step(format!("{}, {route}", comparison.title))?;
                turns.push(turn::run(stage, *clients, script)?);
            }
        }
        comparison.print(workload, options.queries);
        comparisons.push(comparison);
    }
    for stage in &mut stages[1..] {
        turn::verify(stage, &reads)?;
        if stage.route == Route::OneNode && round_trip.is_zero() {
            pages::print(stage, &reads, options.queries)?;
        }
    }
    Ok(comparisons)
}
