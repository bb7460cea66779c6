//! Checks that can stop a request before it runs, in Redis' order: permission for the command,
//! authentication, long scripts, memory, pause.

use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use forebay_resp::Args;

use crate::base::error::CommandError;
use crate::base::stall;
use crate::command::call::command::Command;
use crate::command::call::permission;
use crate::command::call::spec::Flags;
use crate::command::pubsub::check_while_subscribed;
use crate::command::scripting;
use crate::command::session::{EntryPort, Session};
use crate::engine::Request;
use crate::keyspace::upkeep::{reserve, room};
use crate::node::Node;

/// The time between two checks of a request that waits for a long script.
const STALL_CHECK: Duration = Duration::from_millis(10);

/// Decides whether a request may run now. False if it must wait ([`wait`]), and then ask again.
///
/// # Errors
/// When the request may not run.
#[inline(always)]
pub(in crate::engine) fn pass(node: &Node, session: &Session, command: &Command) -> Result<bool, CommandError> {
    let flags = command.spec.flags;
    permission::check(node, session, command)?;
    if !session.authenticated || session.is_subscribed {
        check_session(node, session, command)?;
    }
    if stall::is_on() {
        return pass_during_stall(node, command);
    }
    if room::is_tight(&node.upkeep) && !pass_while_tight(node, session, flags)? {
        return Ok(false);
    }
    // Scripts and transactions write without the flag `DENYOOM`, so they evict, too.
    if !flags.contains(Flags::READONLY)
        && !room::make_room_for_keys(&node.upkeep, session.now)
        && flags.contains(Flags::DENYOOM)
    {
        return Err(CommandError::OutOfMemory);
    }
    if flags.contains(Flags::DENYOOM) {
        node.snapshots.check_last_save()?;
    }
    Ok(!node.gates.holds(writes(flags), session.now) || flags.intersects(Flags::INTERNAL.union(Flags::IGNORES_PAUSE)))
}

/// Frees memory. False if the request must wait for memory that a save or a transfer holds.
#[cold]
fn pass_while_tight(node: &Node, session: &Session, flags: Flags) -> Result<bool, CommandError> {
    room::loosen(&node.upkeep, session.now);
    if !flags.contains(Flags::DENYOOM) {
        return Ok(true);
    }
    if node.snapshots.has_stalled() && reserve::is_exhausted(&node.upkeep) {
        return Err(CommandError::text(
            "OOM the disk does not take the snapshot, which holds the memory of old values",
        ));
    }
    Ok(!awaits_memory(node))
}

/// True if a write should wait, because memory is about to be freed.
pub(in crate::engine) fn awaits_memory(node: &Node) -> bool {
    reserve::must_wait(&node.upkeep, node.snapshots.is_saving() && !node.snapshots.has_stalled())
}

/// Admits only commands that take no lock of the store ([`stall`]).
#[cold]
fn pass_during_stall(node: &Node, command: &Command) -> Result<bool, CommandError> {
    if command.spec.flags.contains(Flags::ALLOW_BUSY) {
        return Ok(true);
    }
    if is_refused_as_busy(command) { Err(node.scripts.long.refusal()) } else { Ok(false) }
}

/// Invalidations and the nodes' own requests wait for as long as the script runs.
fn is_refused_as_busy(command: &Command) -> bool {
    let flags = command.spec.flags;
    stall::is_overdue() && (flags.contains(Flags::GETS_BUSY) || !flags.intersects(Flags::INTERNAL | Flags::INVALIDATES))
}

/// True if only `CLIENT PAUSE … WRITE` holds back the request, and its script has the flag
/// `no-writes`.
#[cold]
pub(in crate::engine) fn spares_script(
    node: &Node,
    session: &Session,
    Request { command, args, .. }: &Request<'_>,
) -> bool {
    !stall::is_on() && !node.gates.holds(false, session.now) && scripting::only_reads(node, command, *args)
}

/// The error for a request that the cluster port refuses, because Redis Cluster does. The node of
/// the client checks this, because the owner of the keys does not know the client's port.
#[inline]
pub(in crate::engine) fn refusal_in_cluster(
    session: &Session,
    command: &Command,
    args: Args<'_>,
) -> Option<CommandError> {
    if session.entry_port != EntryPort::Direct {
        return None;
    }
    command.spec.refused_in_cluster?(args).map(CommandError::text)
}

/// Waits until a request may run that [`pass`] has held back. False if it must not run, because its
/// client has left. As in Redis, that holds for a paused request. It also holds for one that would take
/// an element, which no client would get.
pub(in crate::engine) async fn wait(node: &Node, session: &mut Session, command: &Command, args: Args<'_>) -> bool {
    let has_left = || !session.caller.is_part && session.client.has_left.load(Relaxed);
    // The other parts of a request may have passed the gates.
    session.client.awaits_script.store(!session.caller.is_part, Relaxed);
    while stall::is_on() && !is_refused_as_busy(command) {
        tokio::time::sleep(STALL_CHECK).await;
    }
    session.client.awaits_script.store(false, Relaxed);
    if command.spec.flags.contains(Flags::DENYOOM) && awaits_memory(node) {
        tokio::time::sleep(reserve::CHECK_INTERVAL).await;
    }
    if !stall::is_on() && node.gates.holds(writes(command.spec.flags), node.clock.unix_millis()) {
        // The connection polls its request when the client leaves, so this needs no waker.
        let left = std::future::poll_fn(|_| if has_left() { Poll::Ready(()) } else { Poll::Pending });
        tokio::select! {
            biased;
            () = left => return false,
            () = node.gates.unpaused(&node.clock) => {}
        }
    }
    !(has_left() && command.spec.is_waiting(args))
}

/// Refuses commands that a connection may not call before it has authenticated, or while it is
/// subscribed to a channel.
#[cold]
fn check_session(node: &Node, session: &Session, command: &Command) -> Result<(), CommandError> {
    if session.entry_port == EntryPort::Peer && !session.authenticated {
        return check_unproven_peer(command);
    }
    if !session.authenticated && !command.spec.flags.contains(Flags::NO_AUTH) && node.users.needs_password() {
        return Err(CommandError::NoAuth);
    }
    if session.is_subscribed {
        check_while_subscribed(session.client.protocol.load(Relaxed) < 3, command)?;
    }
    Ok(())
}

/// A node or frontend that has proved neither the cluster's secret nor this node's password may
/// forward requests for keys. It may neither flush nor call administrative commands, such as
/// CONFIG.
fn check_unproven_peer(command: &Command) -> Result<(), CommandError> {
    let spec = command.spec;
    if spec.flags.contains(Flags::ADMIN) || spec.replaces_databases() {
        return Err(CommandError::text(
            "NOPERM a node demands its password for this command, but other nodes may have run it: give all nodes and \
             frontends the same FOREBAY_CLUSTER_SECRET",
        ));
    }
    Ok(())
}

/// True if `CLIENT PAUSE … WRITE` holds back a command with these flags.
#[inline]
pub(crate) fn writes(flags: Flags) -> bool {
    flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE)
}
