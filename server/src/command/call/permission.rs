//! Decides which commands a session may call. This applies to nested calls, too.

use forebay_resp::Args;

use super::command::Command;
use super::spec::{ChannelArguments, Flags, KeyUse};
use crate::base::error::CommandError;
use crate::command::session::{EntryPort, Session};
use crate::core::identity::DebugCommands;
use crate::node::Node;
use crate::redis::users::log::{Denial, DenialReason};
use crate::redis::users::user::{KeyAccess, Selector, User};

/// The end of the error for a command that `--disable-commands` names.
pub(crate) const DISABLED: &str = "it is disabled by --disable-commands";

/// The flags of commands that not every client may call, or not at any time.
const RESTRICTED: Flags = Flags::INTERNAL.union(Flags::PROTECTED).union(Flags::CLUSTER_MODE);

/// Refuses a command that this session may not call.
///
/// # Errors
/// When the command is internal or protected.
#[inline(always)]
pub fn check(node: &Node, session: &Session, command: &Command) -> Result<(), CommandError> {
    if command.spec.flags.intersects(RESTRICTED) {
        check_restricted(node, session, command)?;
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

/// The reason why a user may not send a request, if none of its selectors allows it. Internal
/// commands are left to [`check`].
pub fn denial(user: &User, command: &Command, args: Args<'_>) -> Option<Denial> {
    if command.spec.flags.intersects(Flags::NO_AUTH | Flags::INTERNAL) {
        return None;
    }
    let mut furthest = (DenialReason::Command, 0);
    for selector in &user.selectors {
        furthest = furthest.max(obstacle(selector, command, args)?);
    }
    let (reason, at) = furthest;
    let object = if reason == DenialReason::Command { command.full_name.as_bytes() } else { &args[at] };
    Some(Denial { reason, object: object.to_vec(), user: user.name.clone() })
}

/// True if a selector that allows the request may read any key, as the patterns of SORT can.
pub fn reads_all_keys(node: &Node, session: &Session, command: &Command, args: Args<'_>) -> bool {
    let allows = |selector: &Selector| selector.reads_all_keys() && obstacle(selector, command, args).is_none();
    node.users.user_of(session.account.as_deref()).as_ref().is_some_and(|user| user.selectors.iter().any(allows))
}

/// The first part of a request that a selector refuses, with the index of its argument.
fn obstacle(selector: &Selector, command: &Command, args: Args<'_>) -> Option<(DenialReason, usize)> {
    if !selector.has_command(command.id, args.get(1)) {
        return Some((DenialReason::Command, 0));
    }
    let of_key = refused_key(selector, command, args).map(|at| (DenialReason::Key, at));
    of_key.or_else(|| refused_channel(selector, command, args).map(|at| (DenialReason::Channel, at)))
}

/// A request with an invalid number of arguments or keys uses no key, because it fails.
fn refused_key(selector: &Selector, command: &Command, args: Args<'_>) -> Option<usize> {
    let spec = command.spec;
    let is_refused = |(at, uses): &(usize, KeyUse)| !selector.has_key(&args[*at], access_for(*uses));
    let refused = if selector.has_all_keys || !spec.accepts(args.len()) {
        None
    } else if command.has_one_key {
        Some((1, spec.use_of(&spec.keys[0], args, 1))).filter(is_refused)
    } else {
        spec.key_uses(args).unwrap_or_default().into_iter().filter(|(at, _)| *at < args.len()).find(is_refused)
    };
    refused.map(|(at, _)| at)
}

/// A command such as EXISTS needs no access, so any pattern that matches its key allows it.
fn access_for(uses: KeyUse) -> KeyAccess {
    let mut access = KeyAccess::empty();
    access.set(KeyAccess::READ, uses.contains(KeyUse::ACCESS));
    access.set(KeyAccess::WRITE, uses.intersects(KeyUse::INSERT | KeyUse::UPDATE | KeyUse::DELETE));
    access
}

fn refused_channel(selector: &Selector, command: &Command, args: Args<'_>) -> Option<usize> {
    let end = match command.spec.channels {
        ChannelArguments::None => return None,
        ChannelArguments::First => args.len().min(2),
        ChannelArguments::All | ChannelArguments::Patterns => args.len(),
    };
    (1..end).find(|at| !selector.has_channel(&args[*at], command.spec.channels == ChannelArguments::Patterns))
}

#[inline(always)]
fn is_disabled(node: &Node, command: &Command) -> bool {
    node.identity.disabled_commands.get(command.id) == Some(&true)
}

/// Refuses commands that only other nodes may call, DEBUG unless it is enabled, and CLUSTER at the
/// open port if the client should see a single server.
fn check_restricted(node: &Node, session: &Session, command: &Command) -> Result<(), CommandError> {
    let flags = command.spec.flags;
    if flags.contains(Flags::INTERNAL) && !session.caller.is_internal {
        return Err(CommandError::from(format!("ERR unknown command '{}'", command.full_name)));
    }
    if flags.contains(Flags::CLUSTER_MODE) && session.entry_port == EntryPort::Open && node.is_single_server() {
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
