//! The errors for requests with an unknown result. Their prefix is `UNSURE`.
//!
//! After `CLUSTERDOWN`, `TRYAGAIN` or `LOADING`, client libraries send the command again by
//! themselves, because these errors say that it did not run. If it has run nevertheless, an INCR
//! counts twice. So a command that may have run gets `UNSURE`, after which no library repeats it.

use crate::base::error::CommandError;

/// Another node may have run the command.
pub const NO_ANSWER: &str = "UNSURE the key's owner did not confirm the command, or its connection ended before: the command may or may not have been carried out";

/// A command about all keys, such as FLUSHALL, ran on some of the nodes only.
pub const SOME_NODES: &str =
    "UNSURE some nodes cannot be reached now: the command was carried out at the other nodes only";

/// The command ran for some of its keys only.
pub const PARTLY_DONE: &str = "UNSURE some of the keys have no owner that can be reached now: the command was carried out for the other keys only";

/// The command has run, but the reply must not be sent.
pub const TOO_FEW_REPLICAS: &str = "UNSURE too few replicas have confirmed the data in time: it may be lost with this node, whether the command wrote or read it";

/// The command has run, but the reply must not be sent.
pub const NOT_SYNCED: &str =
    "UNSURE the append-only log was not synced in time: the command was carried out, but a crash may undo it";

/// The write goes on without its client.
pub const JOURNAL_HANGS: &str =
    "UNSURE the disk of the write-behind journal hangs: the write may be carried out when it works again";

/// The command has run, but the reply must not be sent.
pub const NO_LEASE: &str = "UNSURE this node has lost contact with its cluster: a write may be lost, and a value that was read may be outdated";

/// The error of a write that has run in part. `instead` replaces an error that says that nothing
/// has run, and invites a retry.
pub(in crate::engine) fn after_a_part(error: CommandError, instead: &'static str) -> CommandError {
    let invites_retry =
        matches!(CommandError::code(&error.line()), "CLUSTERDOWN" | "BUSY" | "MISCONF" | "NOREPLICAS" | "ORIGINBEHIND");
    if invites_retry { CommandError::text(instead) } else { error }
}
