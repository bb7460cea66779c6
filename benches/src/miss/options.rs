//! The options of `miss`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::keys::KeyType;
use super::plan::{Case, Part};
use crate::option_values::{count, seconds, within};

/// Measures misses and writes through Forebay, compared with the query alone and with cache-aside
/// code. Takes four minutes.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The parts to measure.
    #[arg(long, value_delimiter = ',', default_value = "loads,pooler,writes")]
    pub(super) only: Vec<Part>,
    /// The types of the primary key.
    #[arg(long, value_delimiter = ',', default_value = "integer,text")]
    pub(super) keys: Vec<KeyType>,
    /// The numbers of clients and their pipelines.
    #[arg(long, value_delimiter = ',', default_value = "lone,many,pipeline")]
    pub(super) cases: Vec<Case>,
    /// Number of rounds.
    #[arg(long, default_value_t = 5, value_parser = count::<usize>())]
    pub(super) rounds: usize,
    /// The duration of one route's turn. A turn ends earlier if it has asked for every row.
    #[arg(long, default_value_t = 0.5, value_parser = seconds)]
    pub(super) seconds: f64,
    /// Number of rows in each table.
    #[arg(long, default_value_t = 2_000_000, value_parser = within(10_000..=100_000_000))]
    pub(super) rows: usize,
    /// Another Forebay binary to compare with.
    #[arg(long, value_name = "BINARY")]
    pub(super) baseline: Option<PathBuf>,
    /// The valkey-server for cache-aside, as `make bench` names it. Without it, redis-server runs.
    #[arg(long, env = "VALKEY_SERVER", value_name = "BINARY")]
    pub(super) valkey: Option<PathBuf>,
}

impl Options {
    /// The selected parts. Writes are last, because they leave dead rows in the tables.
    pub(super) fn parts(&self) -> impl Iterator<Item = Part> {
        Part::value_variants().iter().copied().filter(|part| self.only.contains(part))
    }
}
