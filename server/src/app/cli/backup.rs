//! `forebay backup` and `forebay restore`. Keys and functions pass through a node's open port, and
//! the users and groups through its peer port.

use std::error::Error;
use std::io::{self, Write};

use forebay_cluster::Release;
use forebay_cluster::membership::Status;
use forebay_cluster::membership::admin::Admin;
use forebay_cluster::membership::groups::ApplyGroups;
use forebay_cluster::state::{ClusterState, StateChange, Subject};
use forebay_migrate::MigrateError;
use forebay_migrate::backup::{BackupOptions, has_contents, is_open, read_cluster_field};
use forebay_migrate::command_line::ServerOptions;
use forebay_origin::{WriteStrategy, parse_groups};
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use super::migrate;
use crate::app::config::Config;
use crate::cache::groups::{sets, shared_file};
use crate::command::acl::agreed;
use crate::redis::users::Directory;
use crate::redis::users::user::User;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// The parts of a cluster's state that a backup has. It is stored as JSON, so the names must stay.
#[derive(Serialize, Deserialize)]
struct SavedCluster {
    /// The feature level, which decides the formats of the other fields.
    level: String,
    placement: String,
    users: Option<String>,
    /// The groups of `forebay groups apply`, with their sets.
    applied_groups: Option<String>,
    /// The groups of the nodes' configuration.
    configured_groups: Option<String>,
    /// The value that `CONFIG SET` has chosen.
    keyspace_events: Option<String>,
}

/// Returns false if the report has a problem, such as a key that was not copied.
pub(crate) fn run(options: &BackupOptions, config: &Config, runtime: &Runtime) -> Outcome<bool> {
    let _context = runtime.enter();
    let access = config.access_of_command()?;
    if let Some(password) = options.password()? {
        access.password.set(Some(password));
    }
    let admin = Admin::new(&config.node, &access)?;
    let status = runtime.block_on(admin.status())?;
    let server = options.server(&open_port(&status, &config.node)?, migrate::client_settings(config));
    let result = if options.restores {
        restore(options, &admin, &status.state, server, runtime)
    } else {
        back_up(options, &status.state, server, runtime)
    };
    result.map_err(with_login_hint)
}

fn back_up(options: &BackupOptions, state: &ClusterState, server: ServerOptions, runtime: &Runtime) -> Outcome<bool> {
    let saved = SavedCluster::of(state);
    let is_complete = migrate::run_until_signal(&options.export(server, serde_json::to_vec(&saved)?), runtime)?;
    say(if saved.groups().is_some() { "saved the groups" } else { "the cluster has no groups" });
    say(if saved.users.is_some() {
        "saved the users, with their passwords' hashes"
    } else {
        "the cluster has no users"
    });
    let groups = saved.groups().and_then(|text| parse_groups(text, "").ok()).unwrap_or_default();
    if groups.iter().any(|group| group.write == WriteStrategy::Behind) {
        say("warning: the backup lacks pending writes of groups with write = \"behind\", until the database has them");
    }
    Ok(is_complete)
}

/// The groups come first, because they decide which keys the cluster accepts. The users come last,
/// because they may lock this command out.
fn restore(
    options: &BackupOptions,
    admin: &Admin,
    state: &ClusterState,
    server: ServerOptions,
    runtime: &Runtime,
) -> Outcome<bool> {
    let file = options.file.display().to_string();
    let field = read_cluster_field(&options.file)?;
    migrate::run_until_signal(&options.import(server.clone(), false), runtime)?;
    let (saved, present) = (serde_json::from_slice::<SavedCluster>(&field)?, SavedCluster::of(state));
    if state.level() < Release::of(&saved.level) {
        let problem = format!("the backup needs version {}, and the cluster uses {}", saved.level, state.level());
        return Err(format!("{problem}\n  hint: upgrade the nodes, and run `forebay cluster finish-upgrade`").into());
    }
    let was_open = is_open(&server);
    let ends_open = saved.leaves_open(was_open)?;
    if !options.replaces {
        let refuse = |problem| {
            Err(format!("{problem}, so nothing was changed\n  hint: pass --replace if that is meant; keys that the backup lacks stay").into())
        };
        if saved.would_replace(&present) || has_contents(&server)? {
            return refuse("the backup would replace the cluster's keys, functions, users or applied groups");
        }
        if ends_open && !was_open {
            return refuse("the backup's user `default` has `nopass`, which would remove the cluster's password");
        }
    }
    let restore_all = || -> Outcome<bool> {
        runtime.block_on(saved.apply_groups(admin, &present, &file))?;
        let is_complete = migrate::run_until_signal(&options.import(server, true), runtime)?;
        runtime.block_on(saved.apply_rest(admin, &present)).map(|()| is_complete)
    };
    let is_complete = restore_all().map_err(|error| {
        format!("{error}\nthe restore is incomplete, and the backup's users do not protect its keys yet: repeat it with --replace")
    })?;
    if ends_open {
        say("warning: the cluster serves clients without a password");
    }
    Ok(is_complete)
}

/// The hints of `forebay import` are about its URL, which these commands lack.
fn with_login_hint(error: Box<dyn Error>) -> Box<dyn Error> {
    let text = error.to_string();
    let hint = match error.downcast_ref() {
        Some(MigrateError::Connection { .. }) => "pass --tls and --ca-file only if the open port has TLS",
        Some(MigrateError::Reply { reply, .. }) if reply.starts_with("NOAUTH") => {
            "pass --password-file, and --user for another user than `default`"
        }
        _ => return error,
    };
    format!("{}\n  hint: {hint}", text.lines().next().unwrap_or_default()).into()
}

/// The address of the open port of the node whose peer port is at `node`.
fn open_port(status: &Status, node: &str) -> Outcome<String> {
    let member = status.number.and_then(|number| status.state.member(number));
    let member = member.filter(|_| status.reaches_cluster());
    let member =
        member.ok_or_else(|| format!("{node} cannot reach its cluster\n  hint: name another node with --node"))?;
    let host = node.rsplit_once(':').map_or(node, |(host, _)| host);
    Ok(format!("{host}:{}", member.description.open_port))
}

impl SavedCluster {
    fn of(state: &ClusterState) -> SavedCluster {
        let present = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        SavedCluster {
            level: state.level().to_string(),
            placement: state.placement().as_str().to_owned(),
            users: present(state.users().1),
            applied_groups: state.groups().map(|groups| groups.text.clone()),
            configured_groups: shared_file(state).and_then(present),
            keyspace_events: state.keyspace_events().map(str::to_owned),
        }
    }

    fn groups(&self) -> Option<&String> {
        self.applied_groups.as_ref().or(self.configured_groups.as_ref())
    }

    fn would_replace(&self, present: &SavedCluster) -> bool {
        let differ = |ours: Option<&String>, theirs: Option<&String>| ours.zip(theirs).is_some_and(|(a, b)| a != b);
        differ(self.users.as_ref(), present.users.as_ref()) || differ(self.groups(), present.applied_groups.as_ref())
    }

    /// True if clients need no login after a restore into a cluster that `was_open` or not.
    fn leaves_open(&self, was_open: bool) -> Outcome<bool> {
        let Some(users) = &self.users else { return Ok(was_open) };
        let users = agreed::decode(1, users, &Directory::default())?;
        let User { is_enabled, passwords, .. } = &**users.default_user();
        Ok(*is_enabled && (passwords.any || was_open && passwords.has_requirepass && passwords.hashes.is_empty()))
    }

    async fn apply_rest(&self, admin: &Admin, present: &SavedCluster) -> Outcome {
        if let Some(classes) = &self.keyspace_events {
            admin.propose(StateChange::record([Subject::KeyspaceEvents.fact(classes)])).await?;
        }
        if let Some(users) = &self.users {
            let (version, _) = admin.status().await?.state.users();
            admin.propose(StateChange::replace_versioned(Subject::Users, version + 1, users)).await?;
            say("restored the users");
        }
        if self.placement != present.placement {
            let (saved, present) = (&self.placement, &present.placement);
            say(&format!(
                "warning: the placement is {present}; for the backup's, run `forebay cluster placement {saved}`"
            ));
        }
        Ok(())
    }

    /// Applied groups override the nodes' configuration. So groups from a configuration are only
    /// applied to nodes that have none.
    async fn apply_groups(&self, admin: &Admin, present: &SavedCluster, file: &str) -> Outcome {
        let Some(text) = self.groups() else { return Ok(()) };
        if self.applied_groups.is_none() && present.applied_groups.is_none() && present.configured_groups.is_some() {
            if self.configured_groups != present.configured_groups {
                say("warning: the nodes keep the groups of their configuration, which differ from the backup's");
            }
            return Ok(());
        }
        // The database may not be restored yet.
        let (text, file) = (sets::as_backup(text), file.to_owned());
        let wanted = ApplyGroups { text, file, unchecked: true, may_be_empty: true, ..Default::default() };
        for name in admin.apply_groups(wanted).await?.removed {
            say(&format!("warning: removed the group {name:?}; any pending writes of it become dead letters"));
        }
        say("restored the groups; `forebay check` tests them against the database");
        Ok(())
    }
}

/// A closed pipe must not end a restore halfway.
fn say(line: &str) {
    let _unread = writeln!(io::stdout(), "{line}");
}
