//! Runs whole clusters under faults, in one thread and on simulated time. One seed decides
//! everything. See docs/internals/simulator.md.
//!
//! | module | content |
//! |---|---|
//! | `campaign` | runs many seeds, each in a process of its own |
//! | `run`, `plan`, `trace` | one seed: its phases, its settings, and its log |
//! | `faults`, `operator` | the things that happen to the cluster |
//! | `clients`, `promise` | the requests, and the checks of their replies |
//! | `machine`, `network`, `disk`, `database`, `system` | the surroundings of a node |

mod campaign;
mod clients;
mod database;
mod disk;
mod faults;
mod machine;
mod network;
mod operator;
mod plan;
mod promise;
mod run;
mod system;
mod trace;

use std::process::ExitCode;
use std::time::UNIX_EPOCH;

use clap::Parser;
use clap::builder::PossibleValuesParser;
use forebay::guards::Guard;

/// Runs Forebay clusters under faults, on simulated time.
#[derive(Parser)]
struct Options {
    /// Replay this seed, and print its trace
    #[arg(long, conflicts_with_all = ["from", "seeds", "twice"])]
    seed: Option<u64>,
    /// Also print each request and its reply
    #[arg(long, requires = "seed")]
    requests: bool,
    /// The first seed [default: a fresh one]
    #[arg(long)]
    from: Option<u64>,
    /// The number of seeds
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// Run each seed twice, and compare the traces
    #[arg(long)]
    twice: bool,
    /// Switch this guard off, and succeed at the first seed that notices it
    #[arg(long, value_name = "GUARD", value_parser = PossibleValuesParser::new(Guard::ALL.map(Guard::as_str)))]
    without: Option<String>,
    /// Run the seed in this process and its working directory, and print the report as JSON
    #[arg(long, hide = true, requires = "seed")]
    here: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    if !cfg!(all(target_os = "linux", target_env = "gnu")) {
        eprintln!("error: the simulator replaces functions of glibc, so it needs Linux");
        return ExitCode::FAILURE;
    }
    let has_passed = match options.seed {
        Some(seed) if options.here => run::run(seed, options.without, options.requests),
        Some(seed) => campaign::replay(seed, &options),
        None => {
            let first = options.from.unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
            campaign::run(first..first.saturating_add(options.seeds), &options)
        }
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
