//! Measures the memory of a key: the growth of a server's memory, divided by the number of keys.
//! [`rows`] measures a full cache.

mod rows;
mod tables;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::load::replies::Wire;
use crate::load::workload::{self, Dataset};
use crate::option_values::count;
use crate::progress::pause;
use crate::{forebay_binary, wire};

/// Measures the memory of a key, by each server's own statistics and by its resident memory, and
/// the rows that a full cache keeps.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// Only this part.
    #[arg(long, value_enum)]
    only: Option<Part>,
    /// The tables of the parts `rows` and `learning`.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = tables::Table::value_variants().to_vec())]
    tables: Vec<tables::Table>,
    /// The resident memory in the part `rows`, in MiB.
    #[arg(long, value_delimiter = ',', default_values_t = [128, 1024], value_parser = count::<u64>())]
    resident: Vec<u64>,
    /// Number of keys.
    #[arg(long, default_value_t = 1_000_000, value_parser = count::<usize>())]
    keys: usize,
    /// Size of a value in bytes.
    #[arg(long, value_delimiter = ',', default_values_t = [8, 32, 64, 256])]
    values: Vec<usize>,
    /// Measure lists, sets and sorted sets with these numbers of elements instead. The number of
    /// keys is then lower, so that there are as many elements as --keys.
    #[arg(long, value_delimiter = ',', value_parser = count::<usize>())]
    elements: Vec<usize>,
    /// A valkey-server to compare with, as `make bench` names it.
    #[arg(long, env = "VALKEY_SERVER", value_name = "BINARY")]
    valkey: Option<PathBuf>,
    /// A second Forebay binary to compare with.
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The memory of a key that a client has written.
    Keys,
    /// The rows that Forebay and Valkey keep in the same memory.
    Rows,
    /// The latency of requests while a node learns its first dictionary.
    Learning,
}

/// The memory of a process in bytes.
#[derive(Clone, Copy)]
pub(crate) struct Footprint {
    /// Allocated memory.
    pub(crate) used: u64,
    resident: u64,
}

/// The size of a value in the strings with a ttl and in the hashes.
const SMALL_VALUE: usize = 8;

/// A server gets this time to return the memory that only its start or the writes have needed.
const SETTLING: Duration = Duration::from_secs(2);

/// Prints the tables.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let is_wanted = |part| options.only.is_none_or(|only| only == part);
    if is_wanted(Part::Keys) {
        measure_keys(options)?;
    }
    if is_wanted(Part::Learning) {
        rows::time_learning(&options.tables)?;
    }
    if is_wanted(Part::Rows) {
        rows::run(&options.tables, &options.resident, options.valkey.as_deref().ok_or(Failure::NoValkey)?)?;
    }
    Ok(())
}

fn measure_keys(options: &Options) -> Result<(), Failure> {
    let mut contenders = vec![("redis-server", Kind::redis(1)), ("memcached", Kind::Memcached { threads: 1 })];
    if let Some(binary) = &options.valkey {
        contenders.push(("valkey-server", Kind::valkey(binary, 1)));
    }
    if let Some(binary) = &options.baseline {
        contenders.push(("baseline", Kind::Member { binary: binary.clone(), threads: None }));
    }
    contenders.push(("Forebay", Kind::Member { binary: forebay_binary()?, threads: None }));
    println!(
        "{} keys of 15 bytes; \"over\" is the memory beyond the bytes of key and value (for a hash: key, fields and values).\n",
        options.keys
    );
    println!("| value | server | allocated bytes per key | over | resident bytes per key | over | resident MiB |");
    println!("| --- | --- | ---: | ---: | ---: | ---: | ---: |");
    for dataset in options.datasets() {
        for (name, kind) in &contenders {
            eprintln!("{}: {name}", describe(&dataset));
            if dataset.kind.is_on(kind.wire()) {
                print(&dataset, name, kind)?;
            }
        }
    }
    println!();
    Ok(())
}

impl Options {
    fn datasets(&self) -> Vec<Dataset> {
        if !self.elements.is_empty() {
            let kinds = [workload::Kind::Lists, workload::Kind::Sets, workload::Kind::SortedSets];
            let of_size = |&elements: &usize| {
                let keys = (self.keys / elements).max(1);
                kinds.map(|kind| Dataset { kind: kind(elements), value_bytes: workload::ELEMENT_BYTES, keys })
            };
            return self.elements.iter().flat_map(of_size).collect();
        }
        let dataset = |kind, value_bytes| Dataset { kind, value_bytes, keys: self.keys };
        let strings = self.values.iter().map(|&bytes| dataset(workload::Kind::Strings, bytes));
        let others = [workload::Kind::ExpiringStrings, workload::Kind::Hashes].map(|kind| dataset(kind, SMALL_VALUE));
        strings.chain(others).collect()
    }
}

fn print(dataset: &Dataset, name: &'static str, kind: &Kind) -> Result<(), Failure> {
    let mut contender = Contender::start(name, kind)?;
    pause(SETTLING)?;
    let before = Footprint::of(&contender)?;
    contender.load_dataset(dataset)?;
    pause(SETTLING)?;
    let after = Footprint::of(&contender)?;
    // For a collection, the figures are those of one element.
    let parts = if dataset.kind.is_collection() { dataset.kind.values() } else { 1 };
    let count = (dataset.keys * parts) as f64;
    let each = |before: u64, after: u64| after.saturating_sub(before) as f64 / count;
    let (used, resident) = (each(before.used, after.used), each(before.resident, after.resident));
    let own = dataset.bytes_each() as f64 / parts as f64;
    let (over, resident_over) = (used - own, resident - own);
    println!(
        "| {} | {name} | {used:.1} | {over:.1} | {resident:.1} | {resident_over:.1} | {} |",
        describe(dataset),
        after.resident >> 20
    );
    Ok(())
}

impl Footprint {
    /// Reads the server's statistics and its resident memory.
    pub(crate) fn of(contender: &Contender) -> Result<Footprint, Failure> {
        let statistics = wire::statistics(contender.address(), contender.wire()).map_err(Failure::Statistics)?;
        let names: &[&str] = match contender.wire() {
            Wire::Resp => &["used_memory"],
            // Items with their headers, and the hash table.
            Wire::Memcached => &["bytes", "hash_bytes"],
        };
        let parts = statistics.iter().filter(|(name, _)| names.contains(&name.as_str()));
        let used = parts.filter_map(|(_, value)| value.parse::<u64>().ok()).sum();
        Ok(Footprint { used, resident: contender.process.resident_bytes() })
    }
}

fn describe(dataset: &Dataset) -> String {
    match dataset.kind {
        workload::Kind::Strings => format!("a string of {} B", dataset.value_bytes),
        workload::Kind::Counters => "a counter".to_owned(),
        workload::Kind::ExpiringStrings => format!("a string of {} B with a ttl", dataset.value_bytes),
        workload::Kind::Hashes => format!("a hash of 5 fields of {} B", dataset.value_bytes),
        workload::Kind::Lists(elements) => format!("an element of a list of {elements}"),
        workload::Kind::Sets(elements) => format!("a member of a set of {elements}"),
        workload::Kind::SortedSets(elements) => format!("a member of a sorted set of {elements}"),
    }
}
