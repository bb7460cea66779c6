//! The configuration: reads command line, environment and file into checked values, and reports all
//! errors at once.

mod access;
mod bind;
mod cluster;
mod command_line;
mod disabled;
mod environment;
mod file;
mod help;
mod kafka;
mod origin;
mod origin_url;
mod parameters;
mod parse;
mod port_offset;
mod postgres_port;
mod preset;
mod reader;
mod secret_arguments;
mod setting;
mod table;
mod task;

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use forebay_advisor::{TableSelection, WithheldTable};
use forebay_cluster::peer::ClusterSecrets;
use forebay_cluster::topology::address;
use forebay_cluster::{NodeId, PeerTlsFiles};
use forebay_origin::{Diagnostic, GroupConfig, OriginConfig, TextFileError, read_text_file};
use forebay_store::EvictionPolicy;

use crate::base::ecs;
use crate::base::events::Classes;
use crate::command::server::config::ParameterValue;
use crate::core::identity::{DebugCommands, OnUnsure, Preset};
use crate::front::tls::TlsConfig;
use crate::replication::read_leases::ReplicaReads;
use access::{read_aclfile, read_other_password, read_peer_tls, read_secrets, read_tls};
use command_line::CommandLine;
use file::ConfigFile;
use origin::{read_groups, read_origin, read_tables};
use reader::{BadValue, Environment, SettingsReader};
use table::{CONFIG_FILE, settings};

pub use bind::{Bind, BindAddress};
pub use cluster::{ClusterConfig, ClusterRole, FrontendConfig};
pub use command_line::command;
pub use environment::{UnknownVariables, unknown_variables};
pub use postgres_port::PostgresPortConfig;
pub use secret_arguments::mask_secrets;
pub use task::{ChangeOptions, CheckOutput, ClusterAction, DemoOptions, FeedAction, GroupsAction, Suggestion, Task};

/// The default of `--peer-port`.
const PEER_PORT: u16 = 8001;

/// A task, and the configuration for it.
#[derive(Debug)]
pub struct Invocation {
    pub task: Task,
    pub config: Config,
}

/// The checked values of all settings.
#[derive(Debug, Clone)]
pub struct Config {
    /// The configuration file, as the user named it.
    pub file: Option<PathBuf>,
    /// The node that a command to a running cluster connects to, as host and peer port. Empty for
    /// other tasks.
    pub node: String,
    pub listeners: ListenerConfig,
    /// `None` if the Postgres port is off.
    pub postgres: Option<PostgresPortConfig>,
    /// The value of `--port-offset`. All ports here include it.
    pub port_offset: u16,
    pub identity: IdentityConfig,
    pub role: ClusterRole,
    pub peer_tls: Option<PeerTlsFiles>,
    pub cluster_secrets: Option<ClusterSecrets>,
    /// With the placement `spread`, descriptions of the cluster for clients name replicas.
    pub announce_replicas: bool,
    /// The reads that this process sends to replicas.
    pub replica_reads: ReplicaReads,
    /// The open port describes this node as the only one.
    pub announce_alone: bool,
    /// The open port names the cluster ports of the nodes.
    pub announce_cluster_ports: bool,
    /// The host and the port under which the open port describes this process as the only node.
    pub announce_address: Option<(String, u16)>,
    /// The task metadata endpoint of Amazon ECS, if the process runs in an ECS task.
    pub ecs_metadata: Option<String>,
    /// Threads that serve connections.
    pub threads: usize,
    /// True unless `--threads` is given.
    pub packs_connections: bool,
    pub maxclients: usize,
    /// Bytes; 0 for no limit.
    pub maxmemory: u64,
    /// `None` for the default.
    pub maxmemory_policy: Option<EvictionPolicy>,
    pub databases: u16,
    /// The first values of parameters of `CONFIG SET` that have no field here.
    pub parameters: Vec<ParameterValue>,
    pub origin: Option<OriginConfig>,
    pub groups: Vec<GroupConfig>,
    /// The tables that are served without a group in the configuration.
    pub tables: Option<TableSelection>,
    /// The lines that the start logs about these tables.
    pub tables_log: Vec<String>,
    /// The tables that `--tables` selects, but does not serve.
    pub withheld_tables: Vec<WithheldTable>,
    /// Probable mistakes that do not prevent a start.
    pub warnings: Vec<Diagnostic>,
    /// The most changes per second for which the cluster checks whether a node still serves the old
    /// value; 0 for none.
    pub freshness_samples: u64,
    pub audit_interval: Option<Duration>,
    pub notify_keyspace_events: Classes,
    /// When this many bytes of write-behind writes are pending, writes of further keys are refused.
    pub write_behind_max: u64,
    pub requirepass: Option<String>,
    /// A second valid password, while `requirepass` is being changed.
    pub other_requirepass: Option<String>,
    pub aclfile: Option<PathBuf>,
    /// True if a password or the file's rules make clients log in.
    pub demands_login: bool,
    pub tls: Option<TlsConfig>,
    /// The network is trusted: clients need no password or certificate, and peers need no secret.
    pub insecure: bool,
    pub debug_commands: DebugCommands,
    pub preset: Preset,
    /// `None` for the default.
    pub on_unsure: OnUnsure,
    /// The full names of the commands that clients may not call.
    pub disabled_commands: Vec<&'static str>,
    /// The host names of `--http-host`.
    pub http_hosts: Vec<String>,
    /// How long a shutdown waits for connections to end.
    pub grace: Duration,
    /// The interval of snapshots.
    pub save: Option<Duration>,
    pub appendonly: bool,
    pub restore_wait: Duration,
    pub log: LogConfig,
    /// Warnings about variables that have no effect.
    pub ignored_variables: Vec<Diagnostic>,
}

/// The listeners. Port 0 takes a free port; `None` opens no listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerConfig {
    pub bind: Bind,
    /// The open port: RESP for any client.
    pub port: u16,
    /// The cluster port: RESP for cluster-aware clients.
    pub direct_port: Option<u16>,
    pub http_port: Option<u16>,
    pub metrics_port: Option<u16>,
}

/// The identity of the node.
#[derive(Debug, Clone)]
pub struct IdentityConfig {
    /// The directory for the node's identity, the Raft log and pending writes; `None`: nothing is
    /// kept on disk.
    pub data_dir: Option<PathBuf>,
    /// `None`: the node takes the id in the data directory. If there is none, it derives one from
    /// the ECS task, or takes a random one.
    pub node_id: Option<NodeId>,
    /// The host by which clients and other nodes reach this node. `None`: the address in `--bind`.
    /// If that stands for all addresses, as 0.0.0.0 does, the address of the ECS task or of the
    /// machine.
    pub advertise: Option<String>,
    pub zone: Option<String>,
}

/// How the log is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogConfig {
    pub level: tracing::Level,
    pub format: LogFormat,
}

/// The format of the log, which has one line per event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    Json,
}

/// Why the configuration cannot be used.
#[derive(Debug)]
pub enum ConfigError {
    /// The command line is invalid, for example because of an unknown flag, or asks for help or the
    /// version.
    CommandLine(clap::Error),
    /// All errors.
    Diagnostics(Vec<Diagnostic>),
}

impl Invocation {
    /// Reads the command line (the program's name first), the environment and the configuration
    /// file.
    ///
    /// # Errors
    /// If the command line is invalid, for example because of an unknown flag, only its first error
    /// is reported. Otherwise all errors of the settings are reported at once.
    pub fn read(
        arguments: impl IntoIterator<Item = OsString>,
        environment: &Environment<'_>,
    ) -> Result<Invocation, ConfigError> {
        let command_line = CommandLine::parse(arguments).map_err(ConfigError::CommandLine)?;
        Invocation::with_settings(command_line, environment)
    }

    fn with_settings(command_line: CommandLine, environment: &Environment<'_>) -> Result<Invocation, ConfigError> {
        let mut diagnostics = Vec::new();
        let path = config_path(&command_line, environment).filter(|_| command_line.task.has_settings());
        let file = path.as_ref().and_then(|path| {
            let text = read_file(path, &CONFIG_FILE.flag(), &mut diagnostics)?;
            let has_groups = command_line.task.has_groups();
            Some(ConfigFile::parse(path.display().to_string(), text, has_groups, &mut diagnostics))
        });
        let mut reader = SettingsReader {
            command_line: &command_line,
            environment,
            file,
            diagnostics,
            ignored: Vec::new(),
            preset: Preset::None,
        };
        reader.preset = reader.value("preset", preset::parse);
        let config = Config::read(&mut reader, path);
        access::refuse_member_without_proof(&mut reader, &config);
        let diagnostics = reader.diagnostics;
        if diagnostics.is_empty() {
            return Ok(Invocation { task: command_line.task, config });
        }
        if !matches!(command_line.task, Task::Migrate(_)) {
            return Err(ConfigError::Diagnostics(diagnostics));
        }
        // These commands have no flags for settings, so without the environment nothing is invalid.
        let mut invocation = Invocation::with_settings(command_line, &|_| None)?;
        invocation.config.warnings = diagnostics;
        Ok(invocation)
    }
}

impl Config {
    fn read(reader: &mut SettingsReader<'_>, file: Option<PathBuf>) -> Config {
        refuse_flags_of_nodes(reader);
        let node = read_node(reader);
        let listeners = ListenerConfig::read(reader);
        let identity = IdentityConfig::read(reader);
        let mut origin = read_origin(reader);
        let (groups, warnings) = read_groups(reader, file.as_ref(), origin.is_some());
        let tables = read_tables(reader, origin.as_mut());
        let requirepass = reader.optional("requirepass", parse::text).filter(|password| !password.is_empty());
        let other_requirepass = read_other_password(reader, requirepass.is_some());
        let (aclfile, demands_login) = read_aclfile(reader, file.as_ref(), requirepass.is_some());
        let tls = read_tls(reader);
        let role = ClusterRole::read(reader);
        let appendonly = reader.appendonly(role.member().is_some());
        let peer_tls = read_peer_tls(reader);
        let insecure = reader.value("insecure", parse::switch);
        let demands_tls = tls.as_ref().is_some_and(|tls| !tls.is_optional);
        let demands_certificate = demands_tls && tls.as_ref().is_some_and(|tls| tls.ca.is_some());
        refuse_open_listeners(reader, listeners.bind.main(), insecure || demands_login || demands_certificate);
        let postgres = PostgresPortConfig::read(reader, origin.as_ref(), insecure || demands_tls);
        let threads = reader.optional("threads", parse::at_least_one);
        let threads = threads.or((reader.command_line.task == Task::Sidecar).then_some(1));
        Config {
            file,
            node,
            listeners,
            postgres,
            port_offset: reader.port_offset(),
            appendonly,
            identity,
            role,
            peer_tls,
            cluster_secrets: read_secrets(reader),
            replica_reads: reader.value("replica-reads", parse::replica_reads),
            announce_replicas: reader.value("announce-replicas", parse::switch),
            announce_alone: reader.value("announce-alone", parse::switch),
            announce_cluster_ports: reader.value("announce-cluster-ports", parse::switch),
            announce_address: reader.optional("announce-address", parse::client_address),
            ecs_metadata: (reader.environment)(ecs::ENDPOINT).and_then(|endpoint| endpoint.into_string().ok()),
            threads: threads.unwrap_or_else(cores),
            packs_connections: threads.is_none(),
            maxclients: reader.value("maxclients", parse::at_least_one),
            maxmemory: reader.value("maxmemory", parse::size),
            maxmemory_policy: reader.optional("maxmemory-policy", parse::policy),
            databases: reader.value("databases", parse::databases),
            parameters: parameters::read_parameters(reader),
            origin,
            groups,
            tables,
            tables_log: Vec::new(),
            withheld_tables: Vec::new(),
            warnings,
            audit_interval: reader.value("audit-interval", parse::interval_or_off),
            freshness_samples: reader.value("freshness-samples", parse::samples),
            notify_keyspace_events: reader.value("notify-keyspace-events", parse::event_classes),
            write_behind_max: reader.value("write-behind-max", parse::size),
            requirepass,
            other_requirepass,
            aclfile,
            demands_login,
            tls,
            insecure,
            debug_commands: reader.value("enable-debug-command", parse::debug_commands),
            preset: reader.preset,
            on_unsure: reader.value("on-unsure", parse::on_unsure),
            disabled_commands: reader.all("disable-commands", disabled::commands).concat(),
            http_hosts: reader.all("http-host", parse::host),
            grace: reader.value("grace", parse::time),
            save: reader.save_interval(appendonly),
            restore_wait: reader.value("restore-wait", parse::time),
            log: LogConfig {
                level: reader.value("log-level", parse::log_level),
                format: reader.value("log-format", parse::log_format),
            },
            ignored_variables: std::mem::take(&mut reader.ignored),
        }
    }
}

/// True if a configuration file may have a setting of this name.
pub fn is_setting(key: &str) -> bool {
    settings().any(|setting| setting.key() == key)
}

impl ListenerConfig {
    fn read(reader: &mut SettingsReader<'_>) -> ListenerConfig {
        ListenerConfig {
            bind: if reader.command_line.task.is_command() {
                IpAddr::V4(Ipv4Addr::LOCALHOST).into()
            } else {
                Bind::read(reader)
            },
            port: reader.port("port"),
            direct_port: reader.port_or_off("direct-port"),
            http_port: reader.port_or_off("http-port"),
            metrics_port: reader.port_or_off("metrics-port"),
        }
    }
}

impl IdentityConfig {
    fn read(reader: &mut SettingsReader<'_>) -> IdentityConfig {
        IdentityConfig {
            data_dir: reader.data_dir(),
            node_id: reader.optional("node-id", parse::node_id),
            advertise: reader.optional("advertise", parse::host),
            zone: reader.optional("zone", parse::text),
        }
    }
}

fn config_path(command_line: &CommandLine, environment: &Environment<'_>) -> Option<PathBuf> {
    let given = command_line.values(&CONFIG_FILE).pop();
    given.or_else(|| reader::variable(environment, &CONFIG_FILE)).map(PathBuf::from)
}

fn read_file(path: &Path, place: &str, diagnostics: &mut Vec<Diagnostic>) -> Option<String> {
    match read_text_file(path) {
        Ok(text) => Some(text),
        Err(TextFileError::Encoding(diagnostic)) => {
            diagnostics.push(diagnostic);
            None
        }
        Err(TextFileError::Io(error)) => {
            let problem = format!("{} cannot be read: {error}", path.display());
            diagnostics.push(Diagnostic::unplaced(place, problem, ""));
            None
        }
    }
}

/// The node that a command connects to: by default the node of this machine.
fn read_node(reader: &mut SettingsReader<'_>) -> String {
    if !reader.command_line.task.is_command() {
        return String::new();
    }
    let given = reader.optional("node", parse::host_and_port);
    given.unwrap_or_else(|| {
        let bind = Bind::read(reader).main();
        // `off` and 0 do not say which port another process has, so the default is the best guess.
        let port = reader.port_or_off("peer-port").filter(|port| *port > 0);
        local_address(bind, port.unwrap_or(PEER_PORT))
    })
}

/// The address at which a node's own machine reaches one of its ports.
pub(super) fn local_address(bind: IpAddr, port: u16) -> String {
    let host = match bind {
        IpAddr::V4(all) if all.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(all) if all.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        own => own,
    };
    address(&host.to_string(), port)
}

/// Refuses flags that a frontend does not have.
fn refuse_flags_of_nodes(reader: &mut SettingsReader<'_>) {
    let task = &reader.command_line.task;
    let flags: Vec<_> =
        settings().filter(|setting| !task.has(setting) && !reader.command_line.values(setting).is_empty()).collect();
    for setting in flags {
        let why = setting.not_for_frontends.unwrap_or_default();
        let hint = "leave it out; `forebay frontend --help` lists the settings of a frontend";
        reader.refuse(setting.name, BadValue::new(why, hint));
    }
}

/// Refuses a `--bind` that other machines can connect to, unless clients need a password or a
/// certificate, or `--insecure` is given.
fn refuse_open_listeners(reader: &mut SettingsReader<'_>, bind: IpAddr, is_guarded: bool) {
    if reader.command_line.task.is_command() || matches!(reader.command_line.task, Task::Migrate(_) | Task::Sidecar) {
        return;
    }
    if !bind.is_loopback() && !is_guarded {
        let problem = format!("other machines can connect to {bind}, and clients need no password or certificate");
        reader.refuse(
            "bind",
            BadValue::new(problem, "set FOREBAY_REQUIREPASS, or give --insecure if the network is trusted"),
        );
    }
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// True if `port` is the default of the setting with this name.
pub(crate) fn is_default_port(name: &str, port: u16) -> bool {
    setting::Setting::named(name).default.parse() == Ok(port)
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
