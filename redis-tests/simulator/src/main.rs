//! Runs whole clusters under faults, in one thread and on simulated time. One seed decides
//! everything. See docs/internals/simulator.md.
//!
//! | module | content |
//! |---|---|
//! | `campaign` | runs many seeds, each in a process of its own |
//! | `run`, `plan`, `trace` | one seed: its phases, its settings, and its log |
//! | `faults`, `operator`, `scenes` | the things that happen to the cluster |
//! | `clients`, `promise` | the requests, and the checks of their replies |
//! | `mutations` | the guards that it switches off, to test the checks |
//! | `machine`, `network`, `disk`, `database`, `system` | the surroundings of a node |

mod campaign;
mod clients;
mod database;
mod disk;
mod faults;
mod machine;
mod mutations;
mod network;
mod operator;
mod plan;
mod process;
mod promise;
mod run;
mod scenes;
mod sidecar;
mod system;
mod trace;

use std::process::ExitCode;
use std::time::UNIX_EPOCH;

use clap::builder::PossibleValuesParser;
use clap::{Parser, ValueEnum};

use mutations::MUTATIONS;
use run::Case;
use scenes::Scene;

/// Runs Forebay clusters under faults, on simulated time.
#[derive(Parser)]
struct Options {
    /// Replay this seed, and print its trace
    #[arg(long, conflicts_with_all = ["from", "seeds", "twice", "scenes", "guards"])]
    seed: Option<u64>,
    /// Also print each request, commit, load and glitch
    #[arg(long, requires = "seed", conflicts_with_all = ["from", "seeds", "twice", "scenes", "guards"])]
    requests: bool,
    /// The first seed [default: a fresh one]
    #[arg(long)]
    from: Option<u64>,
    /// The number of seeds
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Run each seed twice, and compare the traces
    #[arg(long, conflicts_with_all = ["without", "guards"])]
    twice: bool,
    /// Play this scene in place of random faults
    #[arg(long, group = "mode")]
    scene: Option<Scene>,
    /// Play all scenes with each seed, and those of the guards also without their guard
    #[arg(long, group = "mode")]
    scenes: bool,
    /// Give each seed an append-only log, frequent power failures and no glitches
    #[arg(long, conflicts_with_all = ["scene", "scenes"])]
    power_failures: bool,
    /// Switch this guard off, and search for a seed that notices it. A replay fails if it does
    #[arg(long, conflicts_with_all = ["scenes", "guards"], value_name = "GUARD")]
    #[arg(value_parser = PossibleValuesParser::new(MUTATIONS.iter().map(|mutation| mutation.guard.as_str())))]
    without: Option<String>,
    /// Do the same for one guard after another
    #[arg(long, group = "mode")]
    guards: bool,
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
    if !options.here
        && let Err(error) = tempfile::tempdir()
    {
        eprintln!("error: the nodes need a temporary directory, so check TMPDIR: {error}");
        return ExitCode::FAILURE;
    }
    if passes(&options) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn passes(options: &Options) -> bool {
    let without = MUTATIONS.iter().find(|mutation| options.without.as_deref() == Some(mutation.guard.as_str()));
    let case = |seed| Case { seed, scene: options.scene, has_power_failures: options.power_failures, without };
    match options.seed {
        Some(seed) if options.here => run::run(case(seed), options.requests),
        Some(seed) => return campaign::replay(case(seed), options.requests),
        None => {}
    }
    let first = options.from.unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
    let last = first.saturating_add(options.seeds - 1);
    println!("seeds {first} to {last}");
    let cases = (first..=last).map(case);
    if options.guards {
        MUTATIONS.iter().filter(|mutation| !campaign::search(cases.clone(), mutation)).count() == 0
    } else if let Some(mutation) = without {
        campaign::search(cases, mutation)
    } else if options.scenes {
        campaign::run(Vec::from_iter((first..=last).flat_map(all_scenes)).into_iter(), options.twice)
    } else {
        campaign::run(cases, options.twice)
    }
}

fn all_scenes(seed: u64) -> impl Iterator<Item = Case> {
    let guarded = Scene::value_variants().iter().map(|scene| (*scene, None));
    let unguarded = MUTATIONS.iter().flat_map(|it| it.scenes.iter().map(move |scene| (*scene, Some(it))));
    guarded.chain(unguarded).map(move |(scene, without)| Case {
        seed,
        scene: Some(scene),
        has_power_failures: false,
        without,
    })
}
