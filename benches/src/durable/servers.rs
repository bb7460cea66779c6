//! One or three servers of a product, with their logs.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use forebay_redis_tests::faulty_disk::FaultyDisk;
use forebay_redis_tests::process::{ServerProcess, loopback};
use forebay_redis_tests::server::{ForebayOptions, ForebayPorts, RedisServer};

use super::{Shape, VALUE_BYTES};
use crate::failure::Failure;
use crate::load::driver::Driver;
use crate::load::replies::Wire;
use crate::load::tape::Tape;
use crate::load::workload::{Dataset, Kind};
use crate::nodes::{Nodes, Program};
use crate::processor::CpuTime;
use crate::{progress, wire};

/// The longest compaction, full sync or start.
pub(super) const LIMIT: Duration = Duration::from_secs(600);

/// The time in which replicas apply their last writes.
const REST: Duration = Duration::from_millis(100);

/// A server's binary.
#[derive(Clone, Copy)]
pub(super) enum Product<'p> {
    Valkey(&'p Path),
    Forebay(&'p Path),
}

#[derive(Clone, Copy)]
pub(super) struct Setup {
    pub(super) shape: Shape,
    /// `None` without a log.
    pub(super) fsync: Option<&'static str>,
    /// The time that is added to each sync.
    pub(super) delay: Duration,
    /// Forebay's worker threads, or `None` for its default.
    pub(super) threads: Option<usize>,
}

/// The owner or primary comes first.
pub(super) struct Servers {
    all: Vec<Server>,
    setup: Setup,
    is_valkey: bool,
}

pub(super) struct Server {
    pub(super) process: ServerProcess,
    pub(super) address: SocketAddr,
}

impl Servers {
    /// Starts the servers, and fills them with keys.
    pub(super) fn start(product: Product<'_>, setup: Setup, keys: usize) -> Result<Servers, Failure> {
        let disk = (!setup.delay.is_zero()).then(|| FaultyDisk::with_slow_syncs(setup.delay));
        let variables = disk.iter().flat_map(FaultyDisk::environment);
        let mut options = ForebayOptions::with(&setup.fsync.map_or(vec![], |it| log_arguments(it).to_vec()));
        options.env.extend(variables.map(|(name, value)| (name.to_owned(), value.display().to_string())));
        if let (Product::Forebay(_), Some(threads)) = (product, setup.threads) {
            options.args.push(format!("--threads={threads}"));
        }
        let all = match (product, setup.shape) {
            (_, Shape::Single) => vec![Server::start(product, &options, None)?],
            (Product::Valkey(_), _) => start_replicated(product, &options)?,
            (Product::Forebay(binary), shape) => {
                let acks = 1 + u8::from(shape == Shape::TwoAcks);
                options.args.extend(["--placement=together".to_owned(), format!("--min-acks={acks}")]);
                let nodes = Nodes::start_together(&Program { binary: binary.to_owned(), options }, 3)?;
                nodes.members.into_iter().map(|node| Server { process: node.process, address: node.open }).collect()
            }
        };
        all[0].fill(keys)?;
        Ok(Servers { all, setup, is_valkey: matches!(product, Product::Valkey(_)) })
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.all[0].address
    }

    /// The command with which a client of Valkey gets the promise of two acks.
    pub(super) fn wait(&self) -> &'static [&'static [u8]] {
        match self.setup.fsync {
            _ if !self.is_valkey || self.setup.shape != Shape::TwoAcks => &[],
            Some("always") => &[b"WAITAOF", b"1", b"1", b"0"],
            _ => &[b"WAIT", b"1", b"0"],
        }
    }

    /// Compacts all logs, and waits for the end.
    pub(super) fn compact(&self) -> Result<(), Failure> {
        // Forebay sends the command to all nodes.
        for server in self.all.iter().take(if self.is_valkey { usize::MAX } else { 1 }) {
            server.ask("BGREWRITEAOF")?;
        }
        self.all.iter().try_for_each(Server::await_compaction)
    }

    /// The CPU time of all servers and their children, once no log is being compacted.
    pub(super) fn cpu_time_at_rest(&self) -> Result<Duration, Failure> {
        progress::pause(REST)?;
        self.all.iter().try_for_each(Server::await_compaction)?;
        let of_children = |server: &Server| -> f64 {
            let seconds = |name| wire::info(server.address, "cpu", name).ok()?.parse::<f64>().ok();
            ["used_cpu_sys_children", "used_cpu_user_children"].into_iter().filter_map(seconds).sum()
        };
        Ok(self
            .all
            .iter()
            .map(|it| CpuTime::of(it.process.id()).total + Duration::from_secs_f64(of_children(it)))
            .sum())
    }
}

impl Server {
    /// Starts a server, with the files of `former` if there is one.
    pub(super) fn start(
        product: Product<'_>,
        options: &ForebayOptions,
        former: Option<&Server>,
    ) -> Result<Server, Failure> {
        let command = |own: &Path| {
            let directory = former.map_or(own, |former| former.process.directory());
            match product {
                Product::Valkey(binary) => {
                    let (mut command, port) = RedisServer::command(binary, &["--repl-diskless-sync-delay", "0"]);
                    command.args(&options.args).envs(options.env.iter().cloned()).arg("--dir").arg(directory);
                    (command, loopback(port))
                }
                Product::Forebay(binary) => {
                    let ports = ForebayPorts::free();
                    (options.command(Command::new(binary), directory, ports), loopback(ports.resp))
                }
            }
        };
        let (process, address) = ServerProcess::start(product.name(), command, |&at| wire::answers(at, Wire::Resp))?;
        Ok(Server { process, address })
    }

    /// Writes each key once.
    pub(super) fn fill(&self, keys: usize) -> Result<(), Failure> {
        let (dataset, mut filled) = (Dataset { kind: Kind::Strings, value_bytes: VALUE_BYTES, keys }, 0);
        while filled < keys {
            let tape = Tape::creating(&dataset, Wire::Resp, filled);
            filled += tape.len();
            Driver::connect(self.address, Wire::Resp, 16, 256, &tape)?.run_through()?;
        }
        Ok(())
    }

    pub(super) fn ask(&self, request: &str) -> Result<String, Failure> {
        wire::ask(self.address, request).map_err(Failure::Statistics)
    }

    pub(super) fn await_compaction(&self) -> Result<(), Failure> {
        let is_idle = |info: String| {
            let fields = ["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0", "aof_last_bgrewrite_status:ok"];
            fields.iter().all(|field| info.contains(field))
        };
        let has_ended = progress::within(LIMIT, || wire::text(self.address, "INFO persistence").is_ok_and(is_idle))?;
        if has_ended { Ok(()) } else { Err(Failure::Client(io::Error::other("the compaction has failed"))) }
    }
}

impl Product<'_> {
    pub(super) fn name(self) -> &'static str {
        match self {
            Product::Valkey(_) => "valkey-server",
            Product::Forebay(_) => "Forebay",
        }
    }
}

/// Both products have the same flags.
pub(super) fn log_arguments(fsync: &str) -> [&str; 4] {
    ["--appendonly", "yes", "--appendfsync", fsync]
}

fn start_replicated(valkey: Product<'_>, options: &ForebayOptions) -> Result<Vec<Server>, Failure> {
    let all = (0..3).map(|_| Server::start(valkey, options, None)).collect::<Result<Vec<_>, _>>()?;
    for replica in &all[1..] {
        replica.ask(&format!("REPLICAOF {} {}", all[0].address.ip(), all[0].address.port()))?;
    }
    let has_both = progress::within(LIMIT, || all[0].ask("WAIT 2 100").is_ok_and(|count| count == ":2"))?;
    if has_both { Ok(all) } else { Err(Failure::NoCluster) }
}
