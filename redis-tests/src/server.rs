//! The servers under test: Forebay, and redis-server as the reference.

use std::env;
use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::connection::Connection;
use crate::database::Database;
use crate::http;
use crate::process::{ServerProcess, StartError, free_ports, loopback};

/// The commits of releases.
pub const RELEASE_0_14: &str = "712e5957";
const RELEASE_0_15: &str = "edf770b3";

/// The server that a test runs against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The reference: a real redis-server, 7.0.15.
    Redis,
    /// The server under test.
    Forebay,
}

impl Target {
    /// Starts a fresh server of this kind with debug commands enabled.
    ///
    /// # Panics
    /// When the server cannot be started. The panic message contains its output.
    pub fn start(self) -> Server {
        let started = match self {
            Self::Redis => RedisServer::start(&[]).map(Server::Redis),
            Self::Forebay => Forebay::start(ForebayOptions::default()).map(Server::Forebay),
        };
        started.unwrap_or_else(|error| panic!("{error}"))
    }
}

/// A running server of either kind.
pub enum Server {
    Redis(RedisServer),
    Forebay(Forebay),
}

impl Server {
    /// The address of the RESP port.
    pub fn address(&self) -> SocketAddr {
        match self {
            Self::Redis(server) => server.address(),
            Self::Forebay(server) => server.address(),
        }
    }

    /// Opens a connection to the server.
    ///
    /// # Panics
    /// When the server does not accept it.
    pub fn connect(&self) -> Connection {
        connect(self.address())
    }
}

/// A running redis-server.
pub struct RedisServer {
    process: ServerProcess,
    port: u16,
}

impl RedisServer {
    /// Starts redis-server with `args` added, and waits until it answers.
    pub fn start(args: &[&str]) -> Result<Self, StartError> {
        let enabled = ["--enable-debug-command", "yes", "--enable-module-command", "yes"];
        Self::start_binary(&redis_server_binary(), &[&enabled, args].concat())
    }

    /// As [`Self::start`], for any release of Redis or Valkey, and without debug commands.
    pub fn start_binary(binary: &Path, args: &[&str]) -> Result<Self, StartError> {
        let command = |_: &Path| Self::command(binary, args);
        let (process, port) = ServerProcess::start("redis-server", command, |port| answers(*port))?;
        Ok(Self { process, port })
    }

    /// The command that starts the server on a free port, and this port.
    pub fn command(binary: &Path, args: &[&str]) -> (Command, u16) {
        let [port] = free_ports();
        let mut command = Command::new(binary);
        command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""]).args(args);
        (command, port)
    }

    /// The address of the RESP port.
    pub fn address(&self) -> SocketAddr {
        loopback(self.port)
    }

    /// Opens a connection to the server.
    pub fn connect(&self) -> Connection {
        connect(self.address())
    }

    /// The process of the server.
    pub fn process(&mut self) -> &mut ServerProcess {
        &mut self.process
    }
}

/// A running Forebay node.
pub struct Forebay {
    process: ServerProcess,
    ports: ForebayPorts,
}

/// Options of a node, except its ports and its directory.
#[derive(Clone, Debug, Default)]
pub struct ForebayOptions {
    /// Further command-line arguments.
    pub args: Vec<String>,
    /// Further environment variables.
    pub env: Vec<(String, String)>,
    /// The text of a configuration file, passed by `--config`.
    pub config: Option<String>,
    /// The value of `--bind`; `None` for the loopback interface.
    pub bind: Option<String>,
    /// True to start the node with `--peer-port off`, so that it needs no memory for a cluster. Use
    /// it in tests that measure memory to the megabyte.
    pub alone: bool,
}

/// Turns one of the [`ForebayPorts`] off.
pub const PORT_OFF: u16 = 0;

/// The ports of a node.
#[derive(Clone, Copy, Debug)]
pub struct ForebayPorts {
    /// The *open port*, for any RESP client. The node forwards requests to the owner of the key.
    pub resp: u16,
    /// The *cluster port*, for cluster clients. The node replies `MOVED` if it is not the owner.
    pub direct: u16,
    pub http: u16,
    pub peer: u16,
    pub raft: u16,
    pub metrics: u16,
}

impl Forebay {
    /// Starts a node and waits until it answers.
    pub fn start(options: ForebayOptions) -> Result<Self, StartError> {
        Self::launch(forebay_command, ForebayPorts::free, &options)
    }

    /// As [`Self::start`], for any binary. Each attempt calls `binary` and `ports` again.
    pub fn launch(
        binary: impl Fn() -> Command,
        ports: impl Fn() -> ForebayPorts,
        options: &ForebayOptions,
    ) -> Result<Self, StartError> {
        let command = |directory: &Path| {
            let ports = ports();
            (options.command(binary(), directory, ports), ports)
        };
        Self::launch_by(command)
    }

    /// As [`Self::start`], with a function that makes the command for each attempt.
    pub fn launch_by(command: impl FnMut(&Path) -> (Command, ForebayPorts)) -> Result<Self, StartError> {
        let (process, ports) = ServerProcess::start("forebay", command, |ports| answers(ports.resp))?;
        Ok(Self { process, ports })
    }

    /// Starts a node that reads through to `database`, with `groups` in TOML and further arguments.
    ///
    /// # Panics
    /// When the node does not start. The panic message contains its output.
    pub fn with_database(database: &Database, groups: &str, args: &[&str]) -> Self {
        let mut options = ForebayOptions::in_front_of(&database.url(), groups);
        options.args.extend(args.iter().map(|arg| (*arg).to_owned()));
        Self::start(options).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Starts a node on the ports of a node that has ended.
    pub fn start_on(ports: ForebayPorts, options: ForebayOptions) -> Result<Self, StartError> {
        Self::launch(forebay_command, || ports, &options)
    }

    /// The status of a GET of `path` on the HTTP port, such as 200, or `None` without a response.
    pub fn http_status(&self, path: &str) -> Option<u16> {
        http::status(loopback(self.ports.http), path)
    }

    /// The address of the open port.
    pub fn address(&self) -> SocketAddr {
        loopback(self.ports.resp)
    }

    /// All ports of the node.
    pub fn ports(&self) -> ForebayPorts {
        self.ports
    }

    /// Opens a connection to the open port.
    pub fn connect(&self) -> Connection {
        connect(self.address())
    }

    /// The process of the node.
    pub fn process(&mut self) -> &mut ServerProcess {
        &mut self.process
    }

    pub fn into_process(self) -> ServerProcess {
        self.process
    }
}

impl ForebayOptions {
    /// Options with only these further arguments.
    pub fn with(args: &[&str]) -> Self {
        Self { args: args.iter().map(ToString::to_string).collect(), ..Self::default() }
    }

    /// Options for a node that reads through to the database at `url`, with `groups` in TOML.
    pub fn in_front_of(url: &str, groups: &str) -> Self {
        // The audit would add to the queries that tests count, and remove old values before tests find them.
        let env = vec![("FOREBAY_AUDIT_INTERVAL".to_owned(), "off".to_owned())];
        Self {
            args: vec!["--origin".to_owned(), url.to_owned()],
            config: Some(crate::groups::followed_only_on_request(groups)),
            env,
            ..Self::default()
        }
    }

    /// Adds the arguments and variables of a node to a `command` that names the binary.
    pub fn command(&self, mut command: Command, directory: &Path, ports: ForebayPorts) -> Command {
        let peer = if self.alone { PORT_OFF } else { ports.peer };
        command.arg("node").args(ForebayPorts { peer, ..ports }.arguments());
        let bind = self.bind.as_deref().unwrap_or("127.0.0.1");
        command.args(["--bind", bind, "--enable-debug-command", "yes", "--data-dir"]);
        command.arg(directory.join("data"));
        if let Some(text) = &self.config {
            let path = directory.join("forebay.toml");
            std::fs::write(&path, text).expect("the configuration file is written");
            command.arg("--config").arg(path);
        }
        command.args(&self.args).envs(self.env.iter().map(|(name, value)| (name, value)));
        command
    }
}

impl ForebayPorts {
    /// Ports that no other test or benchmark uses.
    pub fn free() -> Self {
        let [resp, direct, http, peer, raft, metrics] = free_ports();
        Self { resp, direct, http, peer, raft, metrics }
    }

    /// The command-line flags that set these ports.
    pub fn arguments(self) -> [String; 12] {
        [
            ("--port", self.resp),
            ("--direct-port", self.direct),
            ("--http-port", self.http),
            ("--peer-port", self.peer),
            ("--raft-port", self.raft),
            ("--metrics-port", self.metrics),
        ]
        .map(|(flag, port)| [flag.to_owned(), if port == PORT_OFF { "off".to_owned() } else { port.to_string() }])
        .as_flattened()
        .to_vec()
        .try_into()
        .expect("a flag and a value for each port")
    }
}

fn connect(address: SocketAddr) -> Connection {
    Connection::open(address).unwrap_or_else(|error| panic!("cannot connect to {address}: {error}"))
}

/// True if a server replies to PING. A server with a password replies NOAUTH, which is enough.
fn answers(port: u16) -> bool {
    let Ok(mut connection) = Connection::open(loopback(port)) else {
        return false;
    };
    matches!(connection.call(&["PING"]), Ok(raw) if raw.starts_with(b"+PONG") || raw.starts_with(b"-NOAUTH"))
}

fn redis_server_binary() -> PathBuf {
    env::var_os("REDIS_SERVER_BIN").map_or_else(|| "redis-server".into(), PathBuf::from)
}

/// A command that runs [`forebay_binary`], [`without_settings`] from the test's environment.
pub fn forebay_command() -> Command {
    without_settings(forebay_binary())
}

/// A command that inherits no `FOREBAY_` variable. A developer's `FOREBAY_ORIGIN` must not reach a
/// test's node, and a node warns about the tests' own variables, such as `FOREBAY_SEED`.
pub fn without_settings(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"FOREBAY_")) {
        command.env_remove(name);
    }
    // Otherwise a busy node could serve all clients on one worker, and tests would miss races
    // between workers. Benchmarks are optimized builds, and measure the default.
    if cfg!(debug_assertions) {
        command.env("FOREBAY_THREADS", std::thread::available_parallelism().map_or(1, usize::from).to_string());
    }
    command
}

/// Returns the path in `FOREBAY_BIN`, or else `target/<profile>/forebay`, with the profile of the
/// running test.
///
/// # Panics
/// When `FOREBAY_BIN` is not set and the binary is missing.
pub fn forebay_binary() -> PathBuf {
    if let Some(path) = env::var_os("FOREBAY_BIN") {
        return path.into();
    }
    let test = env::current_exe().expect("the path of the test binary");
    // A test is below target/<profile>/build, and another program in target/<profile>.
    let is_in_build = test.parent().is_some_and(|directory| directory.ends_with("out"));
    let directory = if is_in_build { test.ancestors().find(|it| it.ends_with("build")) } else { Some(&*test) };
    let directory = directory.and_then(Path::parent);
    let built = directory.expect("a build directory").join("forebay");
    assert!(built.exists(), "{} is missing: run `cargo build -p forebay`, or set FOREBAY_BIN", built.display());
    built
}

/// The binary of the earlier release whose commit `FOREBAY_FROM` names. The default is the last
/// release.
pub fn old_forebay_binary() -> PathBuf {
    release_binary(&env::var("FOREBAY_FROM").unwrap_or_else(|_| RELEASE_0_15.to_owned()))
}

/// The binary of an earlier commit.
///
/// # Panics
/// When it can be neither unpacked nor compiled.
pub fn release_binary(commit: &str) -> PathBuf {
    let mut script = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/old-release"));
    script.arg(commit);
    crate::programs::output(script, "").trim_end().into()
}
