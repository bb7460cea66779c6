//! The command lines and the file of `forebay backup` and `forebay restore`. A backup is an export
//! with one more AUX field, whose content only the caller knows.

use std::fs::File;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use forebay_rdb::{RdbItem, RdbReader, RdbVersion};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::address::ServerAddress;
use super::command_line::{CA_FILE, ExportOptions, FILE, ImportOptions, LocalNode, Migration, ServerOptions};
use super::command_line::{ca_file, file, switch};
use super::instance::{Held, Instance};
use super::{MigrateError, file_error, refused};

/// The name of the AUX field. It precedes all keys.
pub(super) const CLUSTER_FIELD: &[u8] = b"forebay-cluster";

const USER: &str = "user";
const PASSWORD: &str = "password-file";
const TLS: &str = "tls";
const REPLACE: &str = "replace";

/// The arguments of both commands, besides the settings of `forebay cluster`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupOptions {
    pub file: PathBuf,
    /// True for `forebay restore`.
    pub restores: bool,
    /// True if a restore may replace keys, users and groups.
    pub replaces: bool,
    user: Option<String>,
    password_file: Option<PathBuf>,
    uses_tls: bool,
    ca_file: Option<PathBuf>,
}

impl BackupOptions {
    /// `None` for another subcommand.
    pub fn of(subcommand: &str, matches: &ArgMatches) -> Option<BackupOptions> {
        let restores = match subcommand {
            "backup" => false,
            "restore" => true,
            _ => return None,
        };
        let path = |name| matches.get_one::<PathBuf>(name).cloned();
        Some(BackupOptions {
            file: path(FILE)?,
            restores,
            replaces: restores && matches.get_flag(REPLACE),
            user: matches.get_one(USER).cloned(),
            password_file: path(PASSWORD),
            uses_tls: matches.get_flag(TLS),
            ca_file: path(CA_FILE),
        })
    }

    /// The password in `--password-file`.
    ///
    /// # Errors
    /// When the file cannot be read, or does not have exactly one password.
    pub fn password(&self) -> Result<Option<Vec<u8>>, crate::MigrateError> {
        self.password_file.as_deref().map(crate::address::read_password).transpose()
    }

    /// The way to the open port at `address`. The flags take precedence over a node's settings.
    pub fn server(&self, address: &str, settings: LocalNode) -> ServerOptions {
        let scheme = if self.uses_tls || settings.tls.is_some() { "rediss" } else { "redis" };
        let user = self.user.as_ref().map(|user| format!("{}@", utf8_percent_encode(user, NON_ALPHANUMERIC)));
        let password = settings.password.filter(|_| self.password_file.is_none());
        ServerOptions {
            url: format!("{scheme}://{}{address}", user.unwrap_or_default()),
            password_file: self.password_file.clone(),
            ca_file: self.ca_file.clone(),
            local: Some(LocalNode { password, ..settings }),
        }
    }

    /// The export that writes the backup, with `cluster` in its AUX field.
    pub fn export(&self, source: ServerOptions, cluster: Vec<u8>) -> Migration {
        let (file, cluster) = (self.file.clone(), Some(cluster));
        Migration::Export(ExportOptions { file, source, newest: RdbVersion::VALKEY_9, cluster })
    }

    /// The import of the backup's keys and functions. Without `copies`, it only checks the file.
    pub fn import(&self, target: ServerOptions, copies: bool) -> Migration {
        Migration::Import(ImportOptions {
            server: None,
            files: vec![self.file.clone()],
            target,
            copies,
            follows: false,
            verifies: false,
            prunes: false,
            resume: None,
            is_restore: true,
        })
    }
}

/// Adds the arguments of both commands.
pub fn with_arguments(command: Command) -> Command {
    let replace = switch(REPLACE, "Overwrite the cluster's keys, users and groups");
    let replace = (command.get_name() == "restore").then_some(replace);
    let backup = Arg::new(FILE).value_name("FILE").required(true).value_parser(value_parser!(PathBuf));
    let user = Arg::new(USER).long(USER).value_name("NAME").action(ArgAction::Set).requires(PASSWORD);
    command
        .arg(backup.help("The backup"))
        .args(replace)
        .arg(user.help("The user for the open port"))
        .arg(file(PASSWORD, "The password for the open port"))
        .arg(switch(TLS, "The open port has TLS"))
        .arg(ca_file())
}

/// The AUX field of a backup. The import checks it later, with the file's checksum.
///
/// # Errors
/// If the file cannot be read, or is no backup.
pub fn read_cluster_field(path: &Path) -> Result<Vec<u8>, MigrateError> {
    let unreadable = |error| MigrateError::Rdb { path: path.to_owned(), error };
    let mut reader = RdbReader::new(File::open(path).map_err(file_error(path))?).map_err(unreadable)?;
    while let Some(RdbItem::Aux { name, value }) = reader.next_item().map_err(unreadable)? {
        if name == CLUSTER_FIELD {
            return Ok(value.to_vec());
        }
    }
    let problem = format!("{} is not a file of `forebay backup`", path.display());
    Err(refused(problem, "`forebay import` copies the keys of any RDB file"))
}

/// True if the cluster has functions, or keys that it has not loaded from the database.
///
/// # Errors
/// If the server does not answer, or is not Forebay.
pub fn has_contents(server: &ServerOptions) -> Result<bool, MigrateError> {
    let mut forebay = Instance::open_forebay(&ServerAddress::parse(server)?, "--node names a Forebay node")?;
    let stop_at_value = |_: &[Vec<u8>], states: Vec<Held>| {
        let has_value = states.iter().any(|held| matches!(held, Held::Value { .. }));
        if has_value { Err(MigrateError::Interrupted) } else { Ok(()) }
    };
    match forebay.scan(|forebay, db, keys| forebay.read(db, keys, stop_at_value)) {
        Err(MigrateError::Interrupted) => Ok(true),
        scanned => scanned.and_then(|()| Ok(!forebay.functions()?.is_empty())),
    }
}

/// True if the server answers a client that does not log in.
pub fn is_open(server: &ServerOptions) -> bool {
    let anonymous = ServerAddress::parse(server).map(|address| ServerAddress { credentials: Vec::new(), ..address });
    anonymous.is_ok_and(|address| Instance::open(&address).is_ok())
}
