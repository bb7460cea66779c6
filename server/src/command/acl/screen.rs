//! Screens requests and logins by the users' rules, and notes the refused ones in `ACL LOG`.

use std::sync::atomic::Ordering::Relaxed;

use forebay_resp::Args;

use crate::base::error::CommandError;
use crate::command::call::command::Command;
use crate::command::call::permission;
use crate::command::call::spec::Flags;
use crate::command::client::list;
use crate::command::session::Session;
use crate::node::Node;
use crate::redis::clients::{Client, Order};
use crate::redis::users::log::{Denial, DenialReason};
use crate::redis::users::user::User;

/// The name in `ACL LOG` for a login with an unknown user, because that name may be a password.
const UNKNOWN_USER: &str = "(redacted)";

/// Refuses a client's request that is disabled, or that its user may not send.
///
/// # Errors
/// When the request is refused.
#[inline(always)]
pub(crate) fn request(node: &Node, session: &Session, command: &Command, args: Args<'_>) -> Result<(), CommandError> {
    if node.users.screens(session.account.as_deref()) { screen(node, session, command, args) } else { Ok(()) }
}

/// True if [`request`] would accept the request now. Notes nothing.
#[inline]
pub(crate) fn would_pass(node: &Node, session: &Session, command: &Command, args: Args<'_>) -> bool {
    !node.users.screens(session.account.as_deref())
        || is_exempt(session)
        || permission::check_enabled(node, command).is_ok() && denial(node, session, command, args).is_none()
}

/// Refuses a command of a script that the script's user may not call.
///
/// # Errors
/// When the command is refused.
#[inline]
pub(crate) fn nested(node: &Node, session: &Session, command: &Command, args: Args<'_>) -> Result<(), CommandError> {
    let Some(denial) = denial(node, session, command, args) else { return Ok(()) };
    note(node, &session.client, &denial, "lua");
    Err(format!("ERR ACL failure in script: {}", denial.sentence(false)).into())
}

/// The error for a command of a transaction that its user may no longer call.
pub(crate) fn at_exec(node: &Node, session: &Session, command: &Command, args: Args<'_>) -> Option<CommandError> {
    let denial = denial(node, session, command, args)?;
    note(node, &session.client, &denial, "multi");
    let action = match denial.reason {
        DenialReason::Command | DenialReason::Auth => "execute the command or subcommand",
        DenialReason::Key => "touch the specified keys",
        DenialReason::Channel => "access one of the channels used as arguments",
    };
    Some(CommandError::from(format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command \
         is no longer allowed for the following reason: no permission to {action}"
    )))
}

/// The reason why the session's user may not send a request. A removed user may call no command.
#[inline]
pub(crate) fn denial(node: &Node, session: &Session, command: &Command, args: Args<'_>) -> Option<Denial> {
    let account = session.account.as_deref();
    if !node.users.restricts(account) {
        return None;
    }
    match &*node.users.user_of(account) {
        Some(user) => permission::denial(user, command, args),
        None => permission::denial(&User::new(account?.name.clone(), 0), command, args),
    }
}

/// Notes a wrong user or password.
pub(crate) fn failed_login(node: &Node, client: &Client, command: &[u8], name: &[u8]) {
    let user = node.users.account(name).map_or_else(|| UNKNOWN_USER.to_owned(), |account| account.name.clone());
    note(node, client, &Denial { reason: DenialReason::Auth, object: command.to_vec(), user }, "toplevel");
}

/// Logs the session in. False if the user or the password is wrong.
pub(crate) fn log_in(node: &Node, session: &mut Session, name: &[u8], password: &[u8]) -> bool {
    let Some(account) = node.users.log_in(name, password) else { return false };
    // Without an account, the default user's requests take the shortest path.
    session.set_account(Some(account).filter(|account| !account.is_default()));
    session.authenticated = true;
    session.client.has_logged_in.store(true, Relaxed);
    true
}

/// True for the node's own requests, and for parts of a request that was screened as a whole.
fn is_exempt(session: &Session) -> bool {
    session.caller.is_internal || session.caller.is_part || session.caller.is_postgres_port
}

#[inline(never)]
fn screen(node: &Node, session: &Session, command: &Command, args: Args<'_>) -> Result<(), CommandError> {
    if is_exempt(session) {
        // A part can wait. After a change it ends without effect, and is screened again.
        let is_outdated = session.run.allowed_by.is_some_and(|version| version != node.users.short_version());
        return if is_outdated { Err(CommandError::NoElement) } else { Ok(()) };
    }
    permission::check_enabled(node, command)?;
    if !session.authenticated && !command.spec.flags.contains(Flags::NO_AUTH) && node.users.needs_password() {
        return Err(CommandError::NoAuth);
    }
    note_denial(node, session, command, args).map_or(Ok(()), Err)
}

/// The error for a request that the session's user may not send.
pub(crate) fn note_denial(node: &Node, session: &Session, command: &Command, args: Args<'_>) -> Option<CommandError> {
    let denial = denial(node, session, command, args)?;
    if node.users.user_of(session.account.as_deref()).is_none() {
        // The login was under way when the user's connections were closed.
        session.client.order(Order::Kill);
        return Some(CommandError::NoAuth);
    }
    let context = if session.is_queueing || session.run.is_in_exec { "multi" } else { "toplevel" };
    note(node, &session.client, &denial, context);
    Some(format!("NOPERM {}", denial.sentence(false)).into())
}

#[cold]
fn note(node: &Node, client: &Client, denial: &Denial, context: &'static str) {
    let (now, limit) = (node.clock.unix_millis(), node.settings.acllog_max_len.load(Relaxed));
    node.users.log.add(denial, context, &list::line(client, now), now, limit);
}
