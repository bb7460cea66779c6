//! Facts about this process that never change while it runs.

use std::path::PathBuf;

use forebay_cluster::NodeId;
use forebay_store::UnixMillis;

/// The Redis version that commands and replies follow. Clients choose features by it.
pub const REDIS_VERSION: &str = forebay_script::REDIS_VERSION;

/// Facts about the process.
#[derive(Debug, Clone)]
pub struct Identity {
    /// Identifies the node in the cluster. After a restart with the same data directory, the node
    /// has the same id.
    pub node_id: NodeId,
    /// 40 hexadecimal digits, new with every start (Redis' `run_id`).
    pub run_id: String,
    pub started_at: UnixMillis,
    /// Threads that run requests.
    pub worker_threads: usize,
    pub port: u16,
    /// The addresses of the listeners, with spaces between them.
    pub bind: String,
    /// True if only the password keeps clients on other machines out.
    pub relies_on_password: bool,
    pub http_hosts: HttpHosts,
    /// For each command, by its id: true if clients may not call it. Empty if they may call all.
    pub disabled_commands: Box<[bool]>,
    pub databases: u16,
    pub executable: PathBuf,
    pub config_file: Option<PathBuf>,
    pub zone: Option<String>,
    /// The value of `--enable-debug-command`.
    pub debug_commands: DebugCommands,
    pub preset: Preset,
    pub on_unsure: OnUnsure,
    /// The files with damaged content that the data directory had after the start.
    pub damaged_files: usize,
}

/// The clients that may call `DEBUG`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DebugCommands {
    No,
    Local,
    Yes,
}

/// How a Redis client learns that the result of its request is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnUnsure {
    Error,
    /// As when a Redis server fails. Job queues recover from that, but take an error as final.
    Disconnect,
}

impl OnUnsure {
    pub fn name(self) -> &'static str {
        match self {
            OnUnsure::Error => "error",
            OnUnsure::Disconnect => "disconnect",
        }
    }
}

/// The value of `--preset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Preset {
    None,
    SingleServer,
}

impl Preset {
    pub fn name(self) -> &'static str {
        match self {
            Preset::None => "none",
            Preset::SingleServer => "single-server",
        }
    }
}

/// The host names under which the HTTP API answers, besides `localhost` and IP addresses.
#[derive(Debug, Clone)]
pub enum HttpHosts {
    Any,
    /// These names, and names without a dot. Any name while a password is set.
    Local(Vec<String>),
    Only(Vec<String>),
}
