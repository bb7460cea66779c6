//! `forebay import`, `forebay export` and `forebay check --from`: the way from Redis, Valkey or
//! ElastiCache to Forebay, and back. They are clients of the open port, with a thread for each
//! shard of the source.
//!
//! **Invariant.** *An import writes neither to its source nor to the database behind Forebay.*
//!
//! 1. Only a [`target::Target`] sends writes. It refuses a server that is not Forebay, or that is
//!    the source itself.
//! 2. Its only write of a key is RESTORE, also for a removal. The key's owner refuses RESTORE for
//!    each key of a group, and no other key reaches the database.

#![forbid(unsafe_code)]

mod activity;
mod address;
mod assess;
pub mod backup;
pub mod command_line;
mod connection;
mod dump;
mod export;
mod files;
mod follow;
mod instance;
mod live;
mod progress;
mod resume;
mod source;
mod target;
mod verify;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use forebay_rdb::RdbError;

use crate::command_line::{ImportOptions, Migration};
pub use address::ServerAddress;
use progress::Progress;

/// Why a command has ended early.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    #[error("{server}: {error}")]
    Connection { server: String, error: io::Error },
    #[error("{server} answers {command} with: {reply}")]
    Reply { server: String, command: String, reply: String },
    #[error("{}: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    #[error("{}: {error}", path.display())]
    Rdb { path: PathBuf, error: RdbError },
    #[error("{problem}\n  hint: {hint}")]
    Refused { problem: String, hint: &'static str },
    #[error("interrupted before the end")]
    Interrupted,
    #[error("signals cannot be received: {0}")]
    Signals(io::Error),
}

/// Finds a command of Forebay by a name such as `client|list`.
pub type CommandLookup = fn(&str) -> Option<CommandTraits>;

pub struct CommandTraits {
    /// As in `COMMAND DOCS`.
    pub group: &'static str,
    pub writes: bool,
    pub blocks: bool,
    pub runs_script: bool,
    /// True for transactions, scripts, and commands with several keys that cannot be split.
    pub needs_one_owner: bool,
}

type Outcome<T = ()> = Result<T, MigrateError>;

/// Runs the command and prints its report. False if the report has a problem, such as a key that
/// was not copied. `on_signal` gets the function that interrupts a long command.
///
/// # Errors
/// When the command cannot go on.
pub fn run(
    migration: &Migration,
    commands: CommandLookup,
    on_signal: impl FnOnce(Box<dyn Fn() + Send>) -> io::Result<()>,
) -> Result<bool, MigrateError> {
    let progress = Arc::new(Progress::new());
    let stopped = Arc::clone(&progress);
    let watch_signals = || on_signal(Box::new(move || stopped.request_stop())).map_err(MigrateError::Signals);
    let outcome = match migration {
        Migration::Assess(source) => return assess::assess(&ServerAddress::parse(source)?, commands),
        Migration::Import(options) => watch_signals().and_then(|()| import(options, commands, &progress)),
        Migration::Export(options) => watch_signals().and_then(|()| export::export(options, &progress)),
    };
    let is_complete = progress.print_report();
    outcome.map(|()| is_complete)
}

fn import(options: &ImportOptions, commands: CommandLookup, progress: &Progress) -> Outcome {
    let target = ServerAddress::parse(&options.target)?;
    match &options.server {
        Some(source) if options.files.is_empty() => {
            live::import(&ServerAddress::parse(source)?, &target, options, commands, progress)
        }
        Some(_) => Err(refused("an import has one server or only files", "name one node to copy its whole cluster")),
        None if options.follows || options.prunes => {
            Err(refused("--follow and --prune need a running server", "give its URL in place of the files"))
        }
        None => files::import(&target, options, progress),
    }
}

fn refused(problem: impl Into<String>, hint: &'static str) -> MigrateError {
    MigrateError::Refused { problem: problem.into(), hint }
}

fn file_error(path: &Path) -> impl Fn(io::Error) -> MigrateError {
    move |error| MigrateError::File { path: path.to_owned(), error }
}

/// This machine's time in milliseconds.
fn unix_now() -> i64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as i64)
}
