//! The tasks of the process: its subcommands, and which settings each of them reads.

use std::path::PathBuf;

use clap_complete::Shell;
use forebay_cluster::state::Placement;
use forebay_migrate::backup::BackupOptions;
use forebay_migrate::command_line::Migration;

use super::setting::Setting;

/// The settings of `forebay feed`, which connects to a database and to no node. `forebay groups
/// suggest` also has `--tables`, `--feed` and `--feed-replica-identity`.
const SETTINGS_OF_DATABASE: [&str; 8] = [
    "origin",
    "origin-file",
    "origin-password-file",
    "feed-origin",
    "feed-origin-file",
    "feed-name",
    "log-level",
    "log-format",
];

/// The settings by which `forebay import` and `forebay export` reach this machine's node.
const SETTINGS_OF_CLIENT_PORT: [&str; 9] =
    ["bind", "port", "port-offset", "requirepass", "requirepass-file", "tls-cert", "tls-key", "tls-ca", "tls-optional"];

/// The settings of `forebay sidecar`.
const SETTINGS_OF_SIDECAR: &str = "origin origin-file cache cache-file cache-ca local-memory postgres-port postgres-bind postgres-socket \
    bind http-port metrics-port port-offset maxclients threads tls-cert tls-key tls-ca tls-optional insecure grace \
    log-level log-format";

/// The task of the process: the subcommand.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    Node,
    Frontend,
    Sidecar,
    Check(CheckOutput),
    Demo(DemoOptions),
    Cluster(ClusterAction),
    Groups(GroupsAction),
    Feed(FeedAction),
    Migrate(Box<Migration>),
    Backup(BackupOptions),
    Completions(Shell),
    /// Writes man pages into this directory.
    Manual(PathBuf),
}

/// The parts that `forebay check` prints on request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CheckOutput {
    pub has_sql: bool,
    pub has_groups: bool,
}

/// An action of `forebay feed` on the objects that change feeds have created in the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FeedAction {
    List,
    Remove,
}

/// An action of `forebay cluster`. A node is named by its number, the beginning of its id, or its
/// host and peer port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterAction {
    Status,
    Drain {
        node: String,
    },
    Undrain {
        node: String,
    },
    Remove {
        node: String,
    },
    Rebalance,
    Place(Placement),
    FinishUpgrade,
    /// `forebay feed pause` and `forebay feed resume`.
    PauseFeeds,
    ResumeFeeds,
    /// `forebay queries`.
    ListQueries {
        shows_all: bool,
    },
    /// Without `is_confirmed`, the command asks first.
    Recover {
        is_confirmed: bool,
    },
}

/// An action of `forebay groups`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupsAction {
    Apply {
        file: String,
        options: ChangeOptions,
    },
    /// Applies a former version again. Without one, it undoes the last change.
    Rollback {
        version: Option<u64>,
        options: ChangeOptions,
    },
    History,
    /// Serves a table whose group was held back.
    Release {
        name: String,
    },
    /// Loads the keys that a group's `preload` names.
    Warm {
        name: String,
    },
    /// Compares the cached entries of one group, or of all, with the database.
    Verify {
        name: Option<String>,
    },
    List,
    Show {
        name: String,
    },
    /// Prints groups for a database. The other actions concern a running cluster.
    Suggest(Suggestion),
}

/// The flags of `forebay groups apply` and `forebay groups rollback`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeOptions {
    pub set: Option<String>,
    pub unchecked: bool,
    pub allow_empty: bool,
    pub dry_run: bool,
}

/// The source of the groups that `forebay groups suggest` prints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Suggestion {
    Tables,
    Workload { top: u16 },
    Sql { file: String },
}

/// The flags that only `forebay demo` has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DemoOptions {
    /// Stop after this many seconds.
    pub seconds: Option<u64>,
    /// Also run clients.
    pub load: bool,
}

impl Task {
    /// The default of a setting. Some tasks have defaults of their own.
    pub(super) fn default_of(&self, setting: &Setting) -> &'static str {
        match (self, setting.name) {
            (Task::Demo(_), "data-dir") => "",
            (Task::Demo(_), "log-level") => "warn",
            // Nothing connects to it from outside the demo, and port 7000 is often in use.
            (Task::Demo(_), "raft-port") => "0",
            (Task::Frontend, "direct-port") => "off",
            (Task::Frontend, "data-dir") => "",
            // Several sidecars must fit on one host, and each must outlast its application.
            (Task::Sidecar, "postgres-port") => "7432",
            (Task::Sidecar, "http-port" | "metrics-port") => "off",
            (Task::Sidecar, "grace") => "1h",
            _ => setting.default,
        }
    }

    /// True if the task reads the setting. Otherwise the setting is ignored in the environment and
    /// in the file, because these can be shared with a node.
    pub(super) fn has(&self, setting: &Setting) -> bool {
        match self {
            Task::Groups(GroupsAction::Suggest(_)) => {
                matches!(setting.name, "tables" | "feed" | "feed-replica-identity")
                    || SETTINGS_OF_DATABASE.contains(&setting.name)
            }
            Task::Migrate(migration) => migration.is_local() && SETTINGS_OF_CLIENT_PORT.contains(&setting.name),
            Task::Sidecar => SETTINGS_OF_SIDECAR.split(' ').any(|name| name == setting.name),
            Task::Completions(_) | Task::Manual(_) => false,
            Task::Feed(_) => SETTINGS_OF_DATABASE.contains(&setting.name),
            // By default, the command connects to this machine's node, whose address these settings
            // give.
            Task::Cluster(_) | Task::Groups(_) | Task::Backup(_) if matches!(setting.name, "bind" | "peer-port") => {
                true
            }
            Task::Backup(_) if SETTINGS_OF_CLIENT_PORT.contains(&setting.name) => true,
            Task::Cluster(_) | Task::Groups(_) | Task::Backup(_) => setting.is_of_commands(),
            Task::Frontend => setting.is_of_servers() && setting.not_for_frontends.is_none(),
            Task::Node | Task::Check(_) | Task::Demo(_) => setting.is_of_servers(),
        }
    }

    /// True for `forebay cluster`, `groups`, `feed`, `backup` and `restore`. `forebay check` does not
    /// count as a command here, because it reads the settings of a node.
    pub fn is_command(&self) -> bool {
        matches!(self, Task::Cluster(_) | Task::Groups(_) | Task::Feed(_) | Task::Backup(_))
    }

    /// False if the task reads no configuration, so that it works even if the configuration is
    /// invalid.
    pub(super) fn has_settings(&self) -> bool {
        match self {
            Task::Migrate(migration) => migration.is_local(),
            other => !matches!(other, Task::Completions(_) | Task::Manual(_)),
        }
    }

    /// True if the task reads the groups of the configuration.
    pub(super) fn has_groups(&self) -> bool {
        matches!(self, Task::Node | Task::Check(_) | Task::Demo(_))
    }
}
