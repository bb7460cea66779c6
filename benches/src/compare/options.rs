//! The command-line options of `compare`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::matrix::{self, Point};
use crate::contender::Kind;
use crate::failure::Failure;
use crate::load::keys::Spread;
use crate::load::workload::Workload;
use crate::option_values::{count, seconds};
use crate::{forebay_binary, processor};

/// The names of the newest peers in the tables: with the threads of `--threads`, and with one.
pub(super) const PEERS: [[&str; 2]; 2] = [["Valkey", "Valkey, 1 thread"], ["Redis 8", "Redis 8, 1 thread"]];

/// Compares Forebay with Valkey, Redis and memcached; the servers take turns in one run.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// All combinations of workload, pipeline, value size, clients and key spread; takes more than
    /// an hour.
    #[arg(long, conflicts_with = "quick")]
    pub(crate) full: bool,
    /// Only GET and SET at each pipeline, in two short rounds.
    #[arg(long)]
    pub(crate) quick: bool,
    /// Only these workloads.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) only: Vec<Workload>,
    /// Only these pipelines (requests sent together). With --pipelines, --values, --clients or
    /// --spread, all combinations of their arguments are measured, and nothing else. If --pipelines
    /// is not among them, the pipelines are 1, 16 and 64.
    #[arg(long, value_delimiter = ',', value_parser = count::<usize>())]
    pub(crate) pipelines: Vec<usize>,
    /// Size of a value in bytes.
    #[arg(long, value_delimiter = ',')]
    pub(crate) values: Vec<usize>,
    /// Number of connections.
    #[arg(long, value_delimiter = ',', value_parser = count::<usize>())]
    pub(crate) clients: Vec<usize>,
    /// How requests are spread over the keys.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) spread: Vec<Spread>,
    /// Number of keys; fewer if their values would exceed 256 MiB.
    #[arg(long, default_value_t = 1_000_000, value_parser = count::<usize>())]
    pub(crate) keys: usize,
    /// Rounds of each server for each combination [default: 5, with --quick 2].
    #[arg(long, value_parser = count::<usize>())]
    pub(crate) rounds: Option<usize>,
    /// Seconds of a round [default: 1, with --quick 0.5].
    #[arg(long, value_parser = seconds)]
    pub(crate) seconds: Option<f64>,
    /// A second Forebay binary to compare with, such as one built before a change.
    #[arg(long, value_name = "BINARY")]
    pub(crate) baseline: Option<PathBuf>,
    /// A valkey-server to compare with, as `make bench` names it.
    #[arg(long, env = "VALKEY_SERVER", value_name = "BINARY")]
    pub(crate) valkey: Option<PathBuf>,
    /// A redis-server of version 8 to compare with, as `make bench` names it.
    #[arg(long, env = "REDIS_8_SERVER", value_name = "BINARY")]
    pub(crate) redis_8: Option<PathBuf>,
    /// Leave memcached out.
    #[arg(long)]
    pub(crate) without_memcached: bool,
    /// Leave out the redis-server in PATH, which is version 7.0 on Debian 12.
    #[arg(long)]
    pub(crate) without_redis: bool,
    /// Number of threads of each server. In Valkey and Redis, these are io-threads, which also
    /// read requests. If N is above 1, Forebay, Valkey and Redis 8 are measured with one thread as
    /// well. With this option, the servers and the load share all processors.
    #[arg(long, value_name = "N", value_parser = count::<usize>())]
    pub(crate) threads: Option<usize>,
    /// The load driver polls for replies instead of sleeping, so that no server spends time on
    /// waking it.
    #[arg(long)]
    pub(crate) spin: bool,
    /// The processor for the servers; the load runs on the next one. Ignored with --threads.
    #[arg(long, default_value_t = 0)]
    pub(crate) server_cpu: usize,
    /// Writes the results of every round to this file as JSON.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
}

/// The processors for the servers and for the load.
pub(crate) struct Placement {
    pub(crate) servers: Vec<usize>,
    pub(crate) load: Vec<usize>,
}

impl Options {
    /// The servers to compare. The report compares the last one, Forebay, with each of the others.
    pub(crate) fn contenders(&self) -> Result<Vec<(&'static str, Kind)>, Failure> {
        let threads = self.threads.unwrap_or(1);
        let binary = forebay_binary()?;
        let forebay = |threads| Kind::forebay(&binary, threads);
        let mut contenders = Vec::new();
        if !self.without_redis {
            contenders.push(("redis-server", Kind::redis(threads)));
        }
        if !self.without_memcached {
            contenders.push(("memcached", Kind::Memcached { threads }));
        }
        for ([name, unthreaded], binary) in PEERS.into_iter().zip([&self.valkey, &self.redis_8]) {
            let Some(program) = binary else { continue };
            let kind = |io_threads| Kind::Redis { program: program.clone(), io_threads };
            contenders.push((name, kind(threads)));
            contenders.extend((threads > 1).then(|| (unthreaded, kind(1))));
        }
        if let Some(binary) = &self.baseline {
            // Each server runs in its own directory, so the path must be absolute.
            let binary = binary.canonicalize().map_err(|_| Failure::NoBinary(binary.clone()))?;
            contenders.push(("baseline", Kind::forebay(&binary, threads)));
        }
        if threads > 1 {
            contenders.push(("Forebay, 1 thread", forebay(1)));
        }
        contenders.push(("Forebay", forebay(threads)));
        Ok(contenders)
    }

    pub(crate) fn placement(&self) -> Placement {
        match self.threads {
            Some(_) => Placement::shared(),
            None => Placement::apart(self.server_cpu),
        }
    }

    pub(crate) fn points(&self) -> Vec<Point> {
        let points = match (self.names_axes(), self.full, self.quick) {
            (true, _, _) => self.product(),
            (false, true, _) => matrix::full(self.keys),
            (false, false, true) => matrix::quick(self.keys),
            (false, false, false) => matrix::curated(self.keys),
        };
        points.into_iter().filter(|point| self.only.is_empty() || self.only.contains(&point.workload)).collect()
    }

    pub(crate) fn rounds(&self) -> usize {
        self.rounds.unwrap_or(if self.quick { 2 } else { 5 })
    }

    pub(crate) fn round(&self) -> Duration {
        Duration::from_secs_f64(self.seconds.unwrap_or(if self.quick { 0.5 } else { 1.0 }))
    }

    fn names_axes(&self) -> bool {
        !(self.pipelines.is_empty() && self.values.is_empty() && self.clients.is_empty() && self.spread.is_empty())
    }

    fn product(&self) -> Vec<Point> {
        matrix::product(self.keys, &self.pipelines, &self.values, &self.clients, &self.spread)
    }
}

impl Placement {
    /// Servers on one processor and the load on the next one, if the machine has two.
    pub(crate) fn apart(server_cpu: usize) -> Placement {
        let count = processor::count();
        let server = server_cpu.min(count - 1);
        Placement { servers: vec![server], load: vec![(server + 1) % count] }
    }

    /// Servers and load on all processors.
    fn shared() -> Placement {
        let all: Vec<_> = (0..processor::count()).collect();
        Placement { servers: all.clone(), load: all }
    }
}
