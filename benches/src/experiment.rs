//! Experiments that test the claims of Forebay's design with real processes. Each writes a report
//! with its hypothesis, set-up, figures and verdict. docs/experiments/README.md explains them.

mod faults;
mod html;
mod machine;
mod plot;
mod report;
mod scale;
mod settling;
mod stampede;

use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};

use crate::failure::Failure;
use crate::interrupt;
use report::Report;

/// Tests a claim of the design, and writes a report as HTML, as JSON and for Prometheus.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(subcommand)]
    experiment: Experiment,
    /// The folder for the report.
    #[arg(long, global = true, value_name = "DIR", default_value = "target/experiments")]
    out: PathBuf,
}

#[derive(Subcommand, Debug)]
enum Experiment {
    Scale(scale::Options),
    Stampede(stampede::Options),
    Faults(faults::Options),
}

/// Runs the experiment, prints its figures, and writes its report.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let out = &options.out;
    std::fs::create_dir_all(out).map_err(|error| Failure::Report { path: out.clone(), error })?;
    machine::build_forebay()?;
    let report = without_panic(|| match &options.experiment {
        Experiment::Scale(options) => scale::run(options),
        Experiment::Stampede(options) => stampede::run(options),
        Experiment::Faults(options) => faults::run(options),
    })?;
    println!("{report}");
    write(out, &report)?;
    println!("The report is {}", out.join(report.name).with_extension("html").display());
    Ok(())
}

/// The code that starts servers is made for tests, and panics if a server fails. The servers are
/// ended while the panic unwinds. After Ctrl-C, the servers have got the signal too, so their
/// failure is not reported.
fn without_panic(experiment: impl FnOnce() -> Result<Report, Failure>) -> Result<Report, Failure> {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if !interrupt::requested() {
            print(panic);
        }
    }));
    let result = panic::catch_unwind(AssertUnwindSafe(experiment)).unwrap_or(Err(Failure::Experiment));
    if interrupt::requested() { Err(Failure::Interrupted) } else { result }
}

fn write(folder: &Path, report: &Report) -> Result<(), Failure> {
    let json = serde_json::to_string(report).expect("a report has only texts and numbers") + "\n";
    for (extension, text) in [("json", json), ("prom", report.for_prometheus()), ("html", html::page(report))] {
        let path = folder.join(report.name).with_extension(extension);
        std::fs::write(&path, text).map_err(|error| Failure::Report { path, error })?;
    }
    Ok(())
}
