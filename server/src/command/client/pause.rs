//! CLIENT PAUSE, CLIENT UNPAUSE and CLIENT UNBLOCK.

use crate::base::error::CommandError;
use crate::command::call::{Call, Flow, parse_timeout};
use crate::core::gates::PauseMode;
use crate::redis::clients::Unblocked;

pub(super) fn pause(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let mode = parse_mode(call)?;
    let until = parse_end(call)?;
    call.node.gates.pause(mode, until, call.now);
    call.reply_ok()
}

pub(super) fn unpause(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.node.gates.unpause();
    call.reply_ok()
}

/// Ends another client's wait for an element of a list or sorted set. A `WAIT` is not interrupted.
pub(super) fn unblock(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let how = match call.args.len() {
        3 => Unblocked::AsTimeout,
        4 if call.is(3, "timeout") => Unblocked::AsTimeout,
        4 if call.is(3, "error") => Unblocked::WithError,
        4 => return Err(CommandError::text("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        _ => return Err(call.subcommand_syntax()),
    };
    let id = call.integer(2)?;
    let client = u64::try_from(id).ok().and_then(|id| call.node.clients.get(id));
    call.reply.integer(i64::from(client.is_some_and(|client| client.unblock(how))));
    Ok(Flow::Continue)
}

fn parse_mode(call: &Call<'_>) -> Result<PauseMode, CommandError> {
    match call.args.len() {
        3 => Ok(PauseMode::All),
        4 if call.is(3, "write") => Ok(PauseMode::Writes),
        4 if call.is(3, "all") => Ok(PauseMode::All),
        4 => Err(CommandError::text("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        _ => Err(call.subcommand_syntax()),
    }
}

/// The time when the pause ends.
fn parse_end(call: &Call<'_>) -> Result<i64, CommandError> {
    let timeout = parse_timeout(call.arg(2))?.unwrap_or_default();
    call.now.checked_add(timeout.as_millis() as i64).ok_or(CommandError::text("ERR timeout is out of range"))
}
