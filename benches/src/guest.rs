//! Measures what a change feed costs the database. Each feed has its own Postgres, and they take turns.

mod schemas;
mod writes;

use std::time::{Duration, Instant};

use clap::ValueEnum;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

use crate::failure::Failure;
use crate::option_values::{count, seconds};
use crate::processor::running_time;
use crate::progress::within;

const FEEDS: [&str; 2] = ["wal", "notify"];

const TIMEOUT: Duration = Duration::from_secs(300);

/// Compares an application's writes with and without a change feed, and small schemas with large ones.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The parts to run.
    #[arg(long, value_delimiter = ',', default_value = "writes,schemas")]
    only: Vec<Part>,
    /// The turns of each feed.
    #[arg(long, default_value_t = 5, value_parser = count::<usize>())]
    rounds: usize,
    /// The length of a turn.
    #[arg(long, default_value_t = 2.0, value_parser = seconds)]
    seconds: f64,
    /// The sizes of the schemas.
    #[arg(long, value_delimiter = ',', default_value = "200,2000", value_parser = count::<usize>())]
    tables: Vec<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Commits a second, COPY, and the delay to the invalidation.
    Writes,
    /// The start, the idle cost, FOREBAY.SYNC and the stop.
    Schemas,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    crate::forebay_binary()?;
    if options.only.contains(&Part::Writes) {
        writes::run(options)?;
    }
    if options.only.contains(&Part::Schemas) { schemas::run(&options.tables) } else { Ok(()) }
}

/// A node with `--tables all`.
struct Guest {
    node: Forebay,
    client: Connection,
}

impl Guest {
    fn start(database: &Database, feed: &str) -> Result<Guest, Failure> {
        let node = Forebay::with_database(
            database,
            "",
            &["--audit-interval", "10s", "--tables", "all", "--feed", &feed.replace("wal", "auto")],
        );
        let mut guest = Guest { client: node.connect(), node };
        guest.sync().map(|_| guest)
    }

    /// Returns the time until all commits had taken effect.
    fn sync(&mut self) -> Result<Duration, Failure> {
        let began = Instant::now();
        if !within(TIMEOUT, || self.client.command("FOREBAY.SYNC") == Reply::ok())? {
            return Err(Failure::NoFeed(self.node.process().output()));
        }
        Ok(began.elapsed())
    }
}

/// The CPU time that the server's present processes use during `work`.
fn cpu_of(database: &Database, work: impl FnOnce() -> Result<(), Failure>) -> Result<Duration, Failure> {
    let before = Vec::from_iter(database.processes().into_iter().filter_map(|it| Some((it, running_time(it)?))));
    work()?;
    Ok(before.into_iter().filter_map(|(process, time)| running_time(process)?.checked_sub(time)).sum())
}
