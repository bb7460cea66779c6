//! Measures the costs that appear only at a large size, or only without requests.

pub(crate) mod client;
mod flush;
mod idle;
mod pressure;
mod requests;

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::contender::Kind;
use crate::failure::Failure;
use crate::forebay_binary;
use crate::option_values::within;

pub(crate) use flush::longest_wait_for_flush;

/// Measures large requests, a full memory, FLUSHALL of many keys, and idle servers, with Forebay
/// and with redis-server.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// Only these tables.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Table>,
    /// Divides the sizes of requests and the number of flushed keys, for machines with little
    /// memory.
    #[arg(long, default_value_t = 1, value_parser = within(1..=requests::LARGEST_DIVISOR))]
    divided_by: usize,
    /// A second Forebay binary to compare with, in all tables except `requests`.
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
    /// A valkey-server to compare with in the table `flush`, as `make bench` names it.
    #[arg(long, env = "VALKEY_SERVER", value_name = "BINARY")]
    valkey: Option<PathBuf>,
    /// Leave redis-server out of the tables `pressure` and `flush`.
    #[arg(long)]
    without_redis: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Table {
    /// Single large requests, each in two sizes.
    Requests,
    /// Memory and hit ratio at `maxmemory`, with values of mixed sizes.
    Pressure,
    /// The wait of another client during and after FLUSHALL.
    Flush,
    /// Processor time and wake-ups without requests.
    Idle,
}

/// Prints the tables.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let mut binaries: Vec<_> = options.baseline.iter().map(|binary| ("baseline", binary.clone())).collect();
    binaries.push(("Forebay", forebay_binary()?));
    let mut servers = Vec::from_iter((!options.without_redis).then(|| ("redis-server", Kind::redis(1))));
    servers.extend(
        binaries.iter().map(|(name, binary)| (*name, Kind::Member { binary: binary.clone(), threads: Some(1) })),
    );
    for table in Table::value_variants().iter().filter(|table| options.only.is_empty() || options.only.contains(table))
    {
        match table {
            Table::Requests => requests::run(options.divided_by)?,
            Table::Pressure => pressure::run(&servers)?,
            Table::Flush => {
                let valkey = options.valkey.iter().map(|binary| ("valkey-server", Kind::valkey(binary, 1)));
                flush::run(&Vec::from_iter(valkey.chain(servers.iter().cloned())), options.divided_by)?;
            }
            Table::Idle => idle::run(&binaries)?,
        }
        println!();
    }
    Ok(())
}
