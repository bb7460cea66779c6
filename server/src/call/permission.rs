//! Decides which commands a session may call. This applies to nested calls, too.

use super::command::Command;
use super::spec::Flags;
use crate::client::session::{EntryPort, Session};
use crate::error::CommandError;
use crate::node::Node;
use crate::node::identity::DebugCommands;

/// The end of the error for a command that `--disable-commands` names.
pub(crate) const DISABLED: &str = "it is disabled by --disable-commands";

/// The flags of commands that not every client may call, or not at any time.
const RESTRICTED: Flags = Flags::INTERNAL.union(Flags::PROTECTED).union(Flags::CLUSTER_MODE);

/// Refuses a command that this session may not call.
///
/// # Errors
/// When the command is internal, protected or disabled.
#[inline(always)]
pub fn check(node: &Node, session: &Session, command: &Command) -> Result<(), CommandError> {
    if command.spec.flags.intersects(RESTRICTED) {
        check_restricted(node, session, command)?;
    }
    if is_disabled(node, command) && !session.is_internal {
        return Err(disabled(command));
    }
    Ok(())
}

/// Refuses a disabled command in any session. The client's node cannot check the commands of a
/// script.
///
/// # Errors
/// When the command is disabled.
pub fn check_enabled(node: &Node, command: &Command) -> Result<(), CommandError> {
    if is_disabled(node, command) { Err(disabled(command)) } else { Ok(()) }
}

#[inline(always)]
fn is_disabled(node: &Node, command: &Command) -> bool {
    node.identity.disabled_commands.get(command.id) == Some(&true)
}

/// Refuses commands that only other nodes may call, DEBUG unless it is enabled, and CLUSTER at the
/// open port if the client should see a single server.
fn check_restricted(node: &Node, session: &Session, command: &Command) -> Result<(), CommandError> {
    let flags = command.spec.flags;
    if flags.contains(Flags::INTERNAL) && !session.is_internal {
        return Err(CommandError::from(format!("ERR unknown command '{}'", command.full_name)));
    }
    if flags.contains(Flags::CLUSTER_MODE)
        && session.entry_port == EntryPort::Open
        && node.topology.load().is_together()
    {
        return Err(CommandError::text("ERR This instance has cluster support disabled"));
    }
    if flags.contains(Flags::PROTECTED) && !may_debug(node, session) {
        return Err(CommandError::text(
            "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from a local \
             connection, otherwise you need to set this option in the configuration file, and then restart the server.",
        ));
    }
    Ok(())
}

/// Begins as ElastiCache's reply does, because client libraries go on without CONFIG after it.
#[cold]
fn disabled(command: &Command) -> CommandError {
    CommandError::from(format!("ERR unknown command '{}', {DISABLED}", command.full_name))
}

fn may_debug(node: &Node, session: &Session) -> bool {
    match node.identity.debug_commands {
        DebugCommands::No => false,
        DebugCommands::Local => session.client.peer.ip().is_loopback(),
        DebugCommands::Yes => true,
    }
}
