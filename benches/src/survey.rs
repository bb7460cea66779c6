//! Times each family of commands and each interface beside the program that a user would run
//! instead, and lists the ratios, the worst first.

mod commands;
mod data;
mod http;
mod tools;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::failure::Failure;
use crate::option_values::count;
use crate::summary::Summary;

/// Times commands, HTTP, the command line and the Postgres port, with small and large inputs.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// Only these interfaces.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Interface::value_variants().to_vec())]
    only: Vec<Interface>,
    /// Only the commands whose case contains this text.
    #[arg(long, default_value = "")]
    containing: String,
    /// The elements of each collection.
    #[arg(long, value_delimiter = ',', default_values_t = [20, 50_000], value_parser = count::<usize>())]
    sizes: Vec<usize>,
    /// Number of rounds.
    #[arg(long, default_value_t = 3, value_parser = count::<usize>())]
    rounds: usize,
    /// A valkey-server to compare with, as `make bench` names it.
    #[arg(long, env = "VALKEY_SERVER", value_name = "BINARY")]
    valkey: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Interface {
    /// RESP at a single node.
    Owner,
    /// The same commands, each from a script.
    Script,
    /// RESP at one of three nodes that owns no key, compared with a Valkey primary with two replicas.
    OtherNode,
    /// HTTP, compared with RESP at Valkey.
    Http,
    /// `import`, `export`, `backup` and `check`.
    Tools,
    /// The benchmark `port`, which prints its own tables.
    Port,
}

/// The times of one case in each round.
struct Finding {
    interface: Interface,
    case: String,
    size: usize,
    own: Vec<Duration>,
    other: Vec<Duration>,
}

/// Prints the table.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let valkey: &Path = options.valkey.as_deref().ok_or(Failure::NoValkey)?;
    let mut findings = Vec::new();
    for &interface in options.only.iter().filter(|interface| **interface != Interface::Port) {
        for &size in &options.sizes {
            eprintln!("{interface:?}, size {size}");
            findings.extend(match interface {
                Interface::Http => http::measure(options, valkey, size)?,
                Interface::Tools => tools::measure(options, valkey, size)?,
                _ => commands::measure(options, valkey, interface, size)?,
            });
        }
    }
    findings.sort_by(|one, other| other.ratio().median.total_cmp(&one.ratio().median));
    println!("The servers' CPU time for a case, in µs. For the tools, it is the time until they have ended.\n");
    println!("| interface | case | size | Forebay | the peer | ratio |\n|---|---|--:|--:|--:|--:|");
    for finding @ Finding { interface, case, size, own, other } in &findings {
        let [own, other] = [own, other].map(|times| crate::summary::median(times.iter().map(micros)));
        println!("| {interface:?} | `{case}` | {size} | {own:.1} | {other:.1} | {} |", finding.ratio());
    }
    println!();
    if options.only.contains(&Interface::Port) { crate::run_line("port") } else { Ok(()) }
}

impl Finding {
    /// Calls `own` and `other` in turn, once more than `rounds` times, because the first round warms up.
    fn measure(
        (interface, case, size): (Interface, &str, usize),
        rounds: usize,
        mut own: impl FnMut() -> Result<Duration, Failure>,
        mut other: impl FnMut() -> Result<Duration, Failure>,
    ) -> Result<Finding, Failure> {
        let round = |_| crate::progress::unless_interrupted().and_then(|()| Ok((own()?, other()?)));
        let times = (0..=rounds).map(round).collect::<Result<Vec<_>, Failure>>();
        let (own, other) = times.inspect_err(|_| eprintln!("in the case {case}:"))?.into_iter().skip(1).unzip();
        Ok(Finding { interface, case: case.to_owned(), size, own, other })
    }

    fn ratio(&self) -> Summary {
        Summary::of_ratios(&self.own, &self.other, micros).expect("there is at least one round")
    }
}

fn micros(time: &Duration) -> f64 {
    time.as_secs_f64() * 1e6
}
