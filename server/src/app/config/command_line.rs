//! The command line, built from the table of settings.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command, ValueHint};
use clap_complete::Shell;
use forebay_cluster::state::Placement;
use forebay_migrate::backup::{self, BackupOptions};
use forebay_migrate::command_line::{
    Migration, {self as migration},
};

use super::setting::Setting;
use super::table::{CONFIG_FILE, settings};
use super::{ChangeOptions, CheckOutput, ClusterAction, DemoOptions, FeedAction, GroupsAction, Suggestion, Task, help};

/// The argument of `forebay cluster` that names a node.
const NODE: &str = "member";

/// The argument of `forebay cluster placement`. The setting `--placement` has the same values.
const PLACEMENT: &str = "new-placement";

/// The flag of `forebay cluster recover`.
const YES: &str = "yes";

/// The flag of `forebay queries`.
const ALL: &str = "all";

/// Arguments of `forebay groups`. No setting has these names.
const FILE: &str = "groups-file";
const UNCHECKED: &str = "unchecked";
const ALLOW_EMPTY: &str = "allow-empty";
const DRY_RUN: &str = "dry-run";
const GROUP: &str = "group";
const SET: &str = "set";
const VERSION: &str = "groups-version";
const WORKLOAD: &str = "workload";
const TOP: &str = "top";
const SQL: &str = "sql";

/// A flag of `forebay check`, beside [`SQL`].
const VERBOSE: &str = "verbose";

/// The arguments of `forebay completions` and `forebay manual`.
const SHELL: &str = "shell";
const DIRECTORY: &str = "directory";

/// A parsed command line: the task, and the settings that are given as flags.
pub(super) struct CommandLine {
    pub(super) task: Task,
    settings: ArgMatches,
}

impl CommandLine {
    /// Parses the arguments, the program's name first.
    ///
    /// # Errors
    /// For an invalid command line, and for `--help` and `--version`.
    pub(super) fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<CommandLine, clap::Error> {
        let arguments: Vec<OsString> = arguments.into_iter().collect();
        let mut matches = match command().try_get_matches_from(&arguments) {
            Err(error) if error.kind() == ErrorKind::DisplayHelp && arguments.iter().any(|word| word == "-h") => {
                help::short().try_get_matches_from(&arguments)?
            }
            parsed => parsed?,
        };
        Ok(match matches.remove_subcommand() {
            None => CommandLine { task: Task::Node, settings: matches },
            Some((name, mut settings)) => match settings.remove_subcommand() {
                None => CommandLine { task: task(&name, &settings), settings },
                Some((action, settings)) if name == "groups" => {
                    CommandLine { task: groups_task(&action, &settings), settings }
                }
                Some((action, settings)) if name == "feed" => CommandLine { task: feed_task(&action), settings },
                Some((action, settings)) => CommandLine { task: cluster_task(&action, &settings), settings },
            },
        })
    }

    /// The values of a setting, in order. Empty if the flag is not given, or if the subcommand does
    /// not have it.
    pub(super) fn values(&self, setting: &Setting) -> Vec<String> {
        let values = self.settings.try_get_many::<String>(setting.name).ok().flatten();
        values.map(|values| values.cloned().collect()).unwrap_or_default()
    }
}

fn task(name: &str, matches: &ArgMatches) -> Task {
    if let Some(migration) = Migration::of(name, matches) {
        return Task::Migrate(Box::new(migration));
    }
    if let Some(options) = BackupOptions::of(name, matches) {
        return Task::Backup(options);
    }
    match name {
        "check" => Task::Check(CheckOutput { has_sql: matches.get_flag(SQL), has_groups: matches.get_flag(VERBOSE) }),
        "frontend" => Task::Frontend,
        "sidecar" => Task::Sidecar,
        "queries" => Task::Cluster(ClusterAction::ListQueries { shows_all: matches.get_flag(ALL) }),
        "completions" => Task::Completions(matches.get_one(SHELL).copied().unwrap_or(Shell::Bash)),
        "manual" => Task::Manual(matches.get_one::<PathBuf>(DIRECTORY).cloned().unwrap_or_default()),
        "demo" => Task::Demo(DemoOptions {
            seconds: matches.get_one::<u64>("seconds").copied(),
            load: matches.get_flag("load"),
        }),
        _ => Task::Node,
    }
}

fn cluster_task(action: &str, matches: &ArgMatches) -> Task {
    let node = matches.try_get_one::<String>(NODE).ok().flatten().cloned().unwrap_or_default();
    Task::Cluster(match action {
        "drain" => ClusterAction::Drain { node },
        "undrain" => ClusterAction::Undrain { node },
        "remove" => ClusterAction::Remove { node },
        "rebalance" => ClusterAction::Rebalance,
        "placement" => {
            let name = matches.get_one::<String>(PLACEMENT);
            ClusterAction::Place(name.and_then(|name| Placement::of(name)).unwrap_or_default())
        }
        "finish-upgrade" => ClusterAction::FinishUpgrade,
        "recover" => ClusterAction::Recover { is_confirmed: matches.get_flag(YES) },
        _ => ClusterAction::Status,
    })
}

fn feed_task(action: &str) -> Task {
    match action {
        "pause" => Task::Cluster(ClusterAction::PauseFeeds),
        "resume" => Task::Cluster(ClusterAction::ResumeFeeds),
        "remove" => Task::Feed(FeedAction::Remove),
        _ => Task::Feed(FeedAction::List),
    }
}

fn groups_task(action: &str, matches: &ArgMatches) -> Task {
    let named = |name| matches.try_get_one::<String>(name).ok().flatten().cloned().unwrap_or_default();
    let options = || ChangeOptions {
        set: matches.get_one(SET).cloned(),
        unchecked: matches.get_flag(UNCHECKED),
        allow_empty: matches.get_flag(ALLOW_EMPTY),
        dry_run: matches.get_flag(DRY_RUN),
    };
    Task::Groups(match action {
        "apply" => GroupsAction::Apply { file: named(FILE), options: options() },
        "rollback" => GroupsAction::Rollback { version: matches.get_one(VERSION).copied(), options: options() },
        "history" => GroupsAction::History,
        "release" => GroupsAction::Release { name: named(GROUP) },
        "verify" => GroupsAction::Verify { name: matches.get_one(GROUP).cloned() },
        "warm" => GroupsAction::Warm { name: named(GROUP) },
        "show" => GroupsAction::Show { name: named(GROUP) },
        "suggest" => GroupsAction::Suggest(match (matches.get_one::<String>(SQL), matches.get_one(TOP)) {
            (Some(file), _) => Suggestion::Sql { file: file.clone() },
            (_, Some(top)) if matches.get_flag(WORKLOAD) => Suggestion::Workload { top: *top },
            _ => Suggestion::Tables,
        }),
        _ => GroupsAction::List,
    })
}

/// The command line with all subcommands and settings.
pub fn command() -> Command {
    let node = Command::new("node").about("Run a cache node, as plain `forebay` does");
    let frontend = Command::new("frontend").about(
        "Run a stateless frontend of a cluster: it serves RESP and HTTP like a node, but has no data and no vote; \
         needs --join or --discover",
    );
    let binary = Command::new("forebay")
        .about("A Redis-wire-compatible, read-through cache in front of Postgres")
        .version(env!("CARGO_PKG_VERSION"))
        .args_conflicts_with_subcommands(true)
        .args(arguments())
        .subcommand(node.args(arguments()))
        .subcommand(frontend.args(frontend_arguments()))
        .subcommand(sidecar())
        .subcommand(migration::with_assessment(check().args(arguments())))
        .subcommand(demo().args(arguments()))
        .subcommand(cluster())
        .subcommand(queries())
        .subcommand(groups())
        .subcommand(feed())
        .subcommand(migration::import())
        .subcommand(migration::export())
        .subcommand(backup::with_arguments(action("backup", "Save the keys, functions, users and groups of a cluster")))
        .subcommand(backup::with_arguments(action("restore", "Load a file of `forebay backup` into a running cluster")))
        .subcommand(completions())
        .subcommand(manual())
        .after_help(
            "Each setting is also an environment variable (--http-port: FOREBAY_HTTP_PORT) and a key in the configuration file \
             (http_port).\nA flag overrides the environment, and the environment overrides the file.",
        );
    help::with_examples(binary)
}

fn check() -> Command {
    Command::new("check")
        .about(
            "Connect to the origin, prepare every group's SQL, and report all errors; to try the feed wal, it creates a \
             temporary replication slot, but it leaves nothing behind",
        )
        .arg(Arg::new(SQL).long(SQL).action(ArgAction::SetTrue).help("Print the SQL for the feeds, and the fixes"))
        .arg(Arg::new(VERBOSE).long(VERBOSE).action(ArgAction::SetTrue).help("List each group with its rules"))
}

fn sidecar() -> Command {
    let own = |setting: &'static Setting| {
        let text = match setting.name {
            "origin" => "The database: postgres://HOST:PORT/DATABASE. It needs no user and no password",
            "postgres-port" => "The port for the application's connections",
            "postgres-socket" => "A directory for a Unix socket of the Postgres port",
            "origin-file" => "A file with the value of --origin",
            "insecure" => "Trust the network: clients of other machines need no password or certificate",
            "bind" => "An IP address of the HTTP port and the metrics port",
            "http-port" => "Health checks at /health and /ready",
            "port-offset" => "Add this to all ports of the process, for a second sidecar on one machine",
            "maxclients" => "The most connections at the same time; further ones are refused",
            "tls-cert" => "The sidecar's certificate chain in PEM; with it, clients must use TLS",
            "threads" => "Threads that take connections in turn [default: 1]",
            "grace" => "How long a shutdown waits until the application has closed its connections",
            _ => setting.help,
        };
        argument(setting).help(with_default(text, Task::Sidecar.default_of(setting)))
    };
    Command::new("sidecar")
        .about("Run the Postgres port beside an application; it relays every statement while the nodes are away")
        .args(settings().filter(|setting| Task::Sidecar.has(setting)).chain([&CONFIG_FILE]).map(own))
}

fn completions() -> Command {
    let shell = Arg::new(SHELL).value_name("SHELL").required(true).value_parser(clap::value_parser!(Shell));
    Command::new("completions").about("Print the completions for a shell").arg(shell.help("The shell"))
}

fn manual() -> Command {
    let directory = Arg::new(DIRECTORY)
        .value_name("DIR")
        .required(true)
        .value_parser(clap::value_parser!(PathBuf))
        .help("The directory for the pages; it is created if it is missing");
    Command::new("manual").about("Write man pages for forebay and its subcommands").arg(directory)
}

fn demo() -> Command {
    let seconds = Arg::new("seconds")
        .long("seconds")
        .value_name("N")
        .value_parser(clap::value_parser!(u64))
        .help("Stop after this many seconds [default: at Ctrl-C]");
    let load = Arg::new("load")
        .long("load")
        .action(ArgAction::SetTrue)
        .help("Also run 100 clients that ask for the same keys");
    Command::new("demo")
        .about("Run three nodes in front of an embedded SQLite database with 34,006 cities, and show what to type next")
        .args([seconds, load])
}

fn cluster() -> Command {
    let node = || {
        Arg::new(NODE)
            .value_name("NODE")
            .required(true)
            .help("The node's number, the beginning of its id, or HOST:PEER_PORT")
    };
    let placement = Arg::new(PLACEMENT)
        .value_name("PLACEMENT")
        .required(true)
        .value_parser([Placement::Together.as_str(), Placement::Spread.as_str()])
        .help("together: any keys can be used in one transaction, as with a single Redis server");
    Command::new("cluster")
        .about("Show a running cluster, and change its nodes")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(action("status", "Show the nodes, the slots of each, and the slots that are moving"))
        .subcommand(action("drain", "Move everything off a node; returns when the node holds nothing").arg(node()))
        .subcommand(action("undrain", "Stop draining a node, and give it slots again").arg(node()))
        .subcommand(action("remove", "Remove a node that is drained or down").arg(node()))
        .subcommand(action("rebalance", "Distribute the slots anew"))
        .subcommand(
            action("placement", "Place all slots on one node, or a share on each; returns when no slot moves")
                .arg(placement),
        )
        .subcommand(action(
            "finish-upgrade",
            "Use the new features of the nodes' release; earlier releases cannot join any more",
        ))
        .subcommand(
            action(
                "recover",
                "After most nodes have lost their disks, make the node at --node a new cluster with its data",
            )
            .arg(Arg::new(YES).long(YES).action(ArgAction::SetTrue).help("Do not ask for confirmation")),
        )
}

fn queries() -> Command {
    let all = Arg::new(ALL).long(ALL).action(ArgAction::SetTrue).help("Show every query, and its whole text");
    action("queries", "Show the applications' queries, with their hits or the reason why they are not cached").arg(all)
}

fn groups() -> Command {
    let file = Arg::new(FILE).value_name("FILE").required(true).help("A groups file: TOML with [[group]] tables");
    let switch =
        |name: &'static str, help: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue).help(help);
    let set = Arg::new(SET).long(SET).value_name("NAME").value_parser(set_name);
    let options = [
        set.help("Replace only the groups of this set, such as those of one service [default: the groups in no set; for a rollback, all]"),
        switch(UNCHECKED, "Do not prepare the groups' SQL at the node's origin first"),
        switch(ALLOW_EMPTY, "Accept a file or a version without groups, which removes the set, or the groups in no set"),
        switch(DRY_RUN, "Check the groups, show which would be added, changed and removed, and change nothing"),
    ];
    let apply =
        action("apply", "Check the groups of a file, and make the whole cluster use them").arg(file).args(&options);
    let version = Arg::new(VERSION).value_name("VERSION").value_parser(clap::value_parser!(u64));
    let rollback = action("rollback", "Apply a former version of the groups again")
        .arg(version.help("A version of `forebay groups history` [default: the one before the last change]"))
        .args(options);
    let group = Arg::new(GROUP).value_name("NAME").required(true).help("The group's name");
    let top = Arg::new(TOP).long(TOP).value_name("N").value_parser(clap::value_parser!(u16).range(1..=1000));
    let sql = Arg::new(SQL).long(SQL).value_name("FILE").conflicts_with_all([WORKLOAD, "tables"]);
    let suggest = Command::new("suggest")
        .about("Print a groups file for the tables of a database, or for its queries; needs no running node")
        .arg(
            switch(WORKLOAD, "Take the reads that cost the most time from pg_stat_statements").conflicts_with("tables"),
        )
        .arg(top.default_value("50").requires(WORKLOAD).help("The most groups for --workload"))
        .arg(sql.help("Take the queries of a file, with `;` between them, and $1, ?, %s or :name for parameters"))
        .args(suggest_arguments());
    Command::new("groups")
        .about("Show and replace the groups of a running cluster, or suggest groups for a database")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(apply)
        .subcommand(action("history", "Show the last versions of the groups, and what each has changed"))
        .subcommand(rollback)
        .subcommand(action("list", "Show the groups and their version"))
        .subcommand(action("show", "Print one group as TOML, with its derived rules").arg(group.clone()))
        .subcommand(
            action("release", "Serve a table that is held back, and delete the keys that could be its rows")
                .arg(group.clone()),
        )
        .subcommand(
            action("verify", "Compare all cached rows with the database, and remove old ones")
                .arg(group.clone().required(false)),
        )
        .subcommand(action("warm", "Load the keys that a group's `preload` names").arg(group))
        .subcommand(suggest)
}

fn set_name(name: &str) -> Result<String, &'static str> {
    let is_plain =
        (1..=64).contains(&name.len()) && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
    is_plain.then(|| name.to_owned()).ok_or("write 1 to 64 letters, digits and -_., such as shop-v2")
}

fn feed() -> Command {
    let at_database = |name: &'static str, about: &'static str| {
        let settings = settings().filter(|setting| Task::Feed(FeedAction::List).has(setting));
        Command::new(name).about(about).args(settings.chain([&CONFIG_FILE]).map(argument))
    };
    Command::new("feed")
        .about("Show or remove Forebay's objects in a database, or pause the change feeds")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(at_database("list", "Show the replication slots, the publication and the triggers; needs no node"))
        .subcommand(at_database("remove", "Drop Forebay's objects in a database, after all nodes have stopped"))
        .subcommand(action("pause", "Make a running cluster drop its replication slot and triggers").after_help(
            "Run it before a major upgrade of Postgres or a blue/green switchover. Until `forebay feed resume`, cached \
             rows expire\nafter --feed-down-ttl, so the database gets more loads, and FOREBAY.SYNC fails. A pause also \
             finishes an upgrade of\nthe cluster, after which no node can go back to an earlier release.",
        ))
        .subcommand(action("resume", "Make the cluster follow the database again; returns when it does"))
}

/// A subcommand that sends a request to a running cluster.
fn action(name: &'static str, about: &'static str) -> Command {
    let settings = settings().filter(|setting| setting.is_of_commands());
    Command::new(name).about(about).args(settings.chain([&CONFIG_FILE]).map(argument))
}

fn arguments() -> Vec<Arg> {
    let settings = settings().filter(|setting| setting.is_of_servers());
    settings.chain([&CONFIG_FILE]).map(argument).collect()
}

fn suggest_arguments() -> Vec<Arg> {
    let task = Task::Groups(GroupsAction::Suggest(Suggestion::Tables));
    let settings = settings().filter(|setting| task.has(setting));
    let own = |setting: &'static Setting| match setting.name {
        "tables" => argument(setting).help("`all`, or names such as users,shop.orders [default: all]"),
        _ => argument(setting),
    };
    settings.chain([&CONFIG_FILE]).map(own).collect()
}

/// All settings of nodes. Settings that a frontend does not have are hidden. They are parsed
/// nevertheless, so that the error can give the reason.
fn frontend_arguments() -> Vec<Arg> {
    let own = |setting: &'static Setting| match setting.name {
        "join" => {
            argument(setting).help("A node of the cluster; if several are given, the frontend uses one that answers")
        }
        "peer-port" => argument(setting).help(format!(
            "The peer port of nodes that --discover lists without a port; the frontend itself opens none [default: {}]",
            setting.default
        )),
        "peer-tls-cert" => argument(setting).help("The frontend's certificate chain in PEM, which it shows to nodes"),
        _ => argument(setting).hide(setting.not_for_frontends.is_some()),
    };
    let settings = settings().filter(|setting| setting.is_of_servers());
    settings.chain([&CONFIG_FILE]).map(own).collect()
}

/// Values stay text here, so that their errors are reported together with those of the environment
/// and the file.
fn argument(setting: &'static Setting) -> Arg {
    let argument = Arg::new(setting.name)
        .long(setting.name)
        .help(with_default(setting.help, setting.default))
        .help_heading(setting.topic.heading());
    if setting.is_switch() {
        argument
            .num_args(0..=1)
            .require_equals(true)
            .value_name("BOOL")
            .hide_possible_values(true)
            .default_missing_value("true")
    } else {
        argument
            .value_name(setting.value)
            .value_hint(value_hint(setting))
            .allow_negative_numbers(true)
            .action(if setting.repeats { ArgAction::Append } else { ArgAction::Set })
    }
}

fn value_hint(setting: &Setting) -> ValueHint {
    match setting.value {
        "FILE" => ValueHint::FilePath,
        "DIR" => ValueHint::DirPath,
        _ => ValueHint::Other,
    }
}

fn with_default(help: &str, default: &str) -> String {
    match default {
        "" | "false" => help.to_owned(),
        default => format!("{help} [default: {default}]"),
    }
}
