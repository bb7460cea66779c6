//! Measures a miss through Forebay, compared with the query alone and with cache-aside code.
//!
//! In each round, the routes take turns in each case, and the first route changes from round to
//! round. A ratio is formed within a round, so that other work on the machine affects both of its
//! sides alike. The tables show medians of the rounds. No process is bound to a CPU.

mod clients;
mod cpu;
mod database;
mod goals;
mod keys;
mod link;
mod node;
mod options;
mod plan;
mod report;
mod results;
mod stage;

use crate::failure::Failure;
use crate::progress::Progress;
use database::Database;
pub(crate) use options::Options;
use plan::Turn;
use results::Results;
use stage::Stage;

/// Measures the selected parts and prints the tables.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    crate::forebay_binary()?;
    let progress = Progress::new(1 + options.only.len() * options.keys.len() * (1 + options.rounds));
    progress.step(format!("creating tables of {} rows", options.rows))?;
    let database = Database::start(options.rows, &options.keys)?;
    let mut results = Results::default();
    let outcome = measure(options, &database, &progress, &mut results);
    drop(progress);
    if !results.is_empty() {
        report::print(options, &results);
        goals::print(options, &results);
    }
    outcome
}

fn measure(options: &Options, database: &Database, progress: &Progress, results: &mut Results) -> Result<(), Failure> {
    for part in options.parts() {
        for &key in &options.keys {
            progress.step(format!("{part}, {key} key: warm-up"))?;
            let mut stage = Stage::start(options, database, part, key)?;
            for round in 0..options.rounds {
                progress.step(format!("{part}, {key} key: round {} of {}", round + 1, options.rounds))?;
                let turns = Turn::of_round(options, part, key, round);
                let measured: Result<Vec<_>, Failure> =
                    turns.into_iter().map(|turn| Ok((turn, stage.measure(turn)?))).collect();
                results.add_round(measured?);
            }
        }
    }
    Ok(())
}
