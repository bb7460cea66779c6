//! The servers under comparison. Each has its own process, directory and free port.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use forebay_redis_tests::process::{ServerProcess, StartError, free_ports, loopback};
use forebay_redis_tests::server::{ForebayOptions, ForebayPorts, RedisServer};

use crate::failure::Failure;
use crate::load::driver::{Driver, LoadError};
use crate::load::replies::Wire;
use crate::load::tape::Tape;
use crate::load::workload::{Dataset, Workload};
use crate::processor::{self, CpuTime, ProcessId};
use crate::wire;

/// The connections and the pipeline that fill a server with data.
const FILL_CONNECTIONS: usize = 8;
const FILL_PIPELINE: usize = 64;

/// The memory limit of memcached in MiB, which exceeds every dataset.
const MEMCACHED_MEGABYTES: &str = "8192";

/// The kind of a server and its options.
#[derive(Clone, Debug)]
pub(crate) enum Kind {
    /// redis-server, or a program with the same options.
    Redis {
        program: PathBuf,
        io_threads: usize,
    },
    Memcached {
        threads: usize,
    },
    /// Forebay as the only member of a cluster, as it starts by default.
    Member {
        binary: PathBuf,
        /// `None` for the default number.
        threads: Option<usize>,
    },
    Forebay {
        binary: PathBuf,
        threads: usize,
        groups: Groups,
    },
}

/// The groups of a Forebay server. A group is a pattern of keys, with the query that loads missing
/// keys from a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Groups {
    None,
    /// Three groups. One of them matches the keys of every dataset of strings.
    Matching,
}

/// A running server.
pub(crate) struct Contender {
    /// The server's name in the result tables.
    pub(crate) name: &'static str,
    wire: Wire,
    address: SocketAddr,
    pub(crate) process: ServerProcess,
    /// The current data of the server.
    dataset: Option<Dataset>,
}

impl Contender {
    /// Starts a server and waits until it replies.
    pub(crate) fn start(name: &'static str, kind: &Kind) -> Result<Contender, StartError> {
        Contender::start_under(name, kind, &[])
    }

    /// As [`Self::start`], with the command `runner` in front of the server's command line.
    pub(crate) fn start_under(name: &'static str, kind: &Kind, runner: &[String]) -> Result<Contender, StartError> {
        Contender::start_in(name, kind, runner, &|_| {})
    }

    /// As [`Self::start`], with `file` under the name `inside` in the server's directory.
    pub(crate) fn start_with_file(
        name: &'static str,
        kind: &Kind,
        file: &Path,
        inside: &str,
    ) -> Result<Contender, StartError> {
        Contender::start_in(name, kind, &[], &|directory| {
            fs::create_dir_all(directory.join("data")).expect("the directory is ours");
            fs::hard_link(file, directory.join(inside)).expect("all servers have their directories on one disk");
        })
    }

    fn start_in(
        name: &'static str,
        kind: &Kind,
        runner: &[String],
        prepare: &dyn Fn(&Path),
    ) -> Result<Contender, StartError> {
        let wire = kind.wire();
        let command = |directory: &Path| {
            prepare(directory);
            let (command, port) = kind.command(directory);
            let mut command = under(runner, command);
            // Ctrl-C must not reach the servers. They are stopped after the tables are printed.
            command.process_group(0);
            (command, loopback(port))
        };
        let (process, address) = ServerProcess::start(name, command, |&address| wire::answers(address, wire))?;
        Ok(Contender { name, wire, address, process, dataset: None })
    }

    pub(crate) fn wire(&self) -> Wire {
        self.wire
    }

    /// True if the server has the commands of the workload.
    pub(crate) fn runs(&self, workload: Workload) -> bool {
        workload.is_on(self.wire)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn pid(&self) -> ProcessId {
        self.process.id()
    }

    /// Binds the server to these processors.
    pub(crate) fn pin(&self, cpus: &[usize]) {
        processor::pin(self.pid(), cpus);
    }

    /// The processor time since the start.
    pub(crate) fn cpu_time(&self) -> CpuTime {
        CpuTime::of(self.pid())
    }

    /// A number of `INFO memory` or `INFO persistence`.
    pub(crate) fn memory_field(&self, name: &str) -> Result<u64, Failure> {
        let fields = wire::statistics(self.address, self.wire).map_err(Failure::Statistics)?;
        let number = fields.iter().find(|(field, _)| field == name).and_then(|(_, value)| value.parse().ok());
        number.ok_or_else(|| Failure::Statistics(std::io::Error::other(format!("INFO lacks the number {name}"))))
    }

    /// Sends SIGTERM and waits for the end.
    pub(crate) fn end(&mut self) {
        self.process.terminate();
        self.process.ends();
    }

    /// Replaces the server's data with this dataset, unless the server has this dataset already.
    pub(crate) fn load_dataset(&mut self, dataset: &Dataset) -> Result<(), LoadError> {
        if self.dataset.replace(*dataset) == Some(*dataset) {
            return Ok(());
        }
        wire::empty(self.address, self.wire)?;
        let mut filled = 0;
        while filled < dataset.keys {
            let tape = Tape::creating(dataset, self.wire, filled);
            filled += tape.len();
            Driver::connect(self.address, self.wire, FILL_CONNECTIONS, FILL_PIPELINE, &tape)?.run_through()?;
        }
        Ok(())
    }
}

impl Kind {
    pub(crate) fn redis(io_threads: usize) -> Kind {
        Kind::Redis { program: "redis-server".into(), io_threads }
    }

    pub(crate) fn valkey(binary: &Path, io_threads: usize) -> Kind {
        Kind::Redis { program: binary.to_owned(), io_threads }
    }

    /// A Forebay without groups.
    pub(crate) fn forebay(binary: &Path, threads: usize) -> Kind {
        Kind::Forebay { binary: binary.to_owned(), threads, groups: Groups::None }
    }

    pub(crate) fn wire(&self) -> Wire {
        match self {
            Kind::Memcached { .. } => Wire::Memcached,
            Kind::Redis { .. } | Kind::Member { .. } | Kind::Forebay { .. } => Wire::Resp,
        }
    }

    /// The command that starts the server, and its port.
    fn command(&self, directory: &Path) -> (Command, u16) {
        match self {
            Kind::Redis { program, io_threads: ..=1 } => RedisServer::command(program, &[]),
            Kind::Redis { program, io_threads } => RedisServer::command(
                program,
                &["--io-threads", &io_threads.to_string(), "--io-threads-do-reads", "yes"],
            ),
            Kind::Memcached { threads } => memcached(*threads),
            Kind::Member { binary, threads: None } => forebay(binary, &ForebayOptions::default(), directory),
            Kind::Member { binary, threads: Some(threads) } => {
                forebay(binary, &Groups::None.options(*threads, directory), directory)
            }
            Kind::Forebay { binary, threads, groups } => {
                // Forebay runs alone, like the other servers.
                let options = ForebayOptions { alone: true, ..groups.options(*threads, directory) };
                forebay(binary, &options, directory)
            }
        }
    }
}

impl Groups {
    /// The options of a node with these groups. Their database is a file in `directory`.
    pub(crate) fn options(self, threads: usize, directory: &Path) -> ForebayOptions {
        let mut options = ForebayOptions::with(&["--threads", &threads.to_string()]);
        if self == Groups::Matching {
            options.args.extend(["--origin".into(), format!("sqlite://{}/origin.db?mode=rwc", directory.display())]);
            options.config = Some(GROUPS.to_owned());
        }
        options
    }
}

fn under(runner: &[String], command: Command) -> Command {
    let Some((program, arguments)) = runner.split_first() else {
        return command;
    };
    let mut run = Command::new(program);
    run.args(arguments).arg(command.get_program()).args(command.get_args());
    run
}

fn memcached(threads: usize) -> (Command, u16) {
    let [port] = free_ports();
    let mut command = Command::new("memcached");
    // memcached refuses to run as root without `-u root`. For other users the option has no effect.
    command.args(["-u", "root", "-l", "127.0.0.1", "-p", &port.to_string(), "-t", &threads.to_string()]);
    command.args(["-m", MEMCACHED_MEGABYTES, "-c", "4096"]);
    (command, port)
}

fn forebay(binary: &Path, options: &ForebayOptions, directory: &Path) -> (Command, u16) {
    let ports = ForebayPorts::free();
    (options.command(Command::new(binary), directory, ports), ports.resp)
}

/// Groups whose queries need no table. The last one matches `key:…`, the keys of string datasets.
/// It accepts writes, because the benchmarks write these keys.
const GROUPS: &str = r#"
[[group]]
name = "user"
key = "user:{id}"
load = "SELECT 'user ' || $1 AS name"
as = "hash"
invalidated_by = []

[[group]]
name = "product"
key = "product:{id}"
load = "SELECT 'product ' || $1 AS name"
as = "json"
invalidated_by = []
ttl = "10m"

[[group]]
name = "key"
key = "key:{id}"
load = "SELECT 'value of ' || $1"
as = "string"
invalidated_by = []
read_only = false
ttl = "10m"
"#;
