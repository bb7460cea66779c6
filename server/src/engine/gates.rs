//! Checks that can stop a request before it runs, in Redis' order: permission for the command,
//! authentication, memory, pause.

use std::sync::atomic::Ordering::Relaxed;

use forebay_cluster::membership::has_member_without_proofs;
use forebay_origin::Value;
use forebay_resp::Args;
use forebay_store::UnixMillis;

use crate::client::session::{EntryPort, Session};
use crate::command::error::CommandError;
use crate::command::pubsub::check_while_subscribed;
use crate::command::spec::Flags;
use crate::command::table::Command;
use crate::node::Node;
use crate::node::identity::DebugCommands;
use crate::node::memory;
use crate::upkeep::{eviction, resident};

/// Entries that are evicted between two checks of memory. With fewer, more time would go into
/// choosing shards of this node's store and taking their locks.
const EVICTIONS_IN_A_ROW: usize = 16;

/// The most entries that one request evicts to make room for itself, which takes about a
/// millisecond. Later requests and the first worker ([`crate::upkeep::eviction`]) evict the rest.
const EVICTIONS_PER_REQUEST: usize = 1024;

/// While eviction is under way, memory may exceed `maxmemory` by one sixteenth of it before writes
/// are refused. Eviction itself needs memory at first, because it remembers evicted keys with some
/// two bytes each. Also, after a large value was stored, the entries that one request evicts may be
/// too small to make enough room.
const OVERSHOOT: u64 = 16;

/// The end of the error for a command that `--disable-commands` names.
pub(crate) const DISABLED: &str = "it is disabled by --disable-commands";

/// The flags of commands that not every client may call, or not at any time.
const RESTRICTED: Flags = Flags::INTERNAL.union(Flags::PROTECTED).union(Flags::COLLECTION).union(Flags::CLUSTER_MODE);

/// Decides whether a request may run now. False if it must wait ([`wait`]), and then ask again.
///
/// # Errors
/// When the request may not run.
#[inline(always)]
pub(super) fn pass(node: &Node, session: &Session, command: &Command) -> Result<bool, CommandError> {
    let flags = command.spec.flags;
    if flags.intersects(RESTRICTED) {
        check_restricted(node, session, command)?;
    }
    if node.identity.disabled_commands.get(command.id) == Some(&true) && !session.is_internal {
        return Err(disabled(command));
    }
    if !session.authenticated || session.is_subscribed {
        check_session(node, session, command)?;
    }
    if flags.contains(Flags::COLLECTION) && !may_store_collections(node) {
        return Ok(false);
    }
    if !make_room(node, session.now) && flags.contains(Flags::DENYOOM) {
        return Err(CommandError::OutOfMemory);
    }
    Ok(!node.gates.holds(writes(flags), session.now) || flags.intersects(Flags::INTERNAL.union(Flags::IGNORES_PAUSE)))
}

/// The error for a request that the cluster port refuses, because Redis Cluster does. The node of
/// the client checks this, because the owner of the keys does not know the client's port.
#[inline]
pub(super) fn refusal_in_cluster(session: &Session, command: &Command, args: Args<'_>) -> Option<CommandError> {
    if session.entry_port != EntryPort::Direct {
        return None;
    }
    command.spec.refused_in_cluster?(args).map(CommandError::text)
}

/// Waits until a request may run that [`pass`] has held back.
///
/// # Errors
/// When the request may not run.
pub(super) async fn wait(node: &Node, command: &Command) -> Result<(), CommandError> {
    if let Some(member) = node.member().filter(|_| command.spec.flags.contains(Flags::COLLECTION))
        && !member.formats.are_agreed()
    {
        member.agree_on_formats().await?;
    }
    node.gates.unpaused(&node.clock).await;
    Ok(())
}

/// True if all nodes of the cluster can store a loaded value.
pub(super) fn may_store(node: &Node, value: Option<&Value>) -> bool {
    let is_collection = matches!(value, Some(Value::List(_) | Value::Set(_) | Value::SortedSet(_)));
    !is_collection || may_store_collections(node)
}

/// True if all nodes of the cluster can store lists, sets and sorted sets.
fn may_store_collections(node: &Node) -> bool {
    node.member().is_none_or(|member| member.formats.are_agreed())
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

/// Refuses commands that a connection may not call before it has authenticated, or while it is
/// subscribed to a channel.
#[cold]
fn check_session(node: &Node, session: &Session, command: &Command) -> Result<(), CommandError> {
    if session.entry_port == EntryPort::Peer && !session.authenticated {
        return check_unproven_peer(node, command);
    }
    if !session.authenticated && !command.spec.flags.contains(Flags::NO_AUTH) && node.settings.needs_password() {
        return Err(CommandError::NoAuth);
    }
    match session.is_subscribed {
        true => check_while_subscribed(session.client.protocol.load(Relaxed) < 3, command.full_name),
        false => Ok(()),
    }
}

/// A node or frontend that has proved neither the cluster's secret nor this node's password may
/// forward requests for keys. It may neither flush nor call administrative commands, such as
/// CONFIG.
fn check_unproven_peer(node: &Node, command: &Command) -> Result<(), CommandError> {
    let spec = command.spec;
    let is_upgrading =
        || node.member().is_some_and(|member| has_member_without_proofs(&member.membership.state().borrow()));
    match spec.flags.contains(Flags::ADMIN) || spec.replaces_databases() && !is_upgrading() {
        false => Ok(()),
        true => Err(CommandError::text(
            "NOPERM a node demands its password for this command, but other nodes may have run it: give all nodes and \
             frontends the same FOREBAY_CLUSTER_SECRET",
        )),
    }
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

/// Evicts entries until memory is below `maxmemory`, but at most [`EVICTIONS_PER_REQUEST`]. Returns
/// true if there is room. Loads call this, too, and do not store the loaded value if there is no
/// room.
#[inline]
pub(crate) fn make_room(node: &Node, now: UnixMillis) -> bool {
    match node.settings.memory_budget() {
        None => true,
        Some(budget) => memory::used() <= budget || evict(node, budget, now),
    }
}

/// Evicts a little more than necessary, so that the next requests need not evict.
#[cold]
fn evict(node: &Node, budget: u64, now: UnixMillis) -> bool {
    let (mut evicted, before, mark) = (0, memory::used(), eviction::mark(node, budget, now));
    while memory::used() > mark && evicted < EVICTIONS_PER_REQUEST {
        let step = eviction::step(node, now, EVICTIONS_IN_A_ROW);
        if step.evicted == 0 {
            // If evictable entries are rare, a later step finds them.
            if step.exhausted {
                return false;
            }
            break;
        }
        evicted += step.evicted;
    }
    let (limit, used) = (node.settings.maxmemory.load(Relaxed), memory::used());
    if evicted > 0 {
        resident::after_eviction(node, before.saturating_sub(used));
    }
    used <= limit.max(node.settings.lowering.tolerated(used)) + limit / OVERSHOOT
}

/// True if `CLIENT PAUSE … WRITE` holds back a command with these flags.
#[inline]
pub(super) fn writes(flags: Flags) -> bool {
    flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE)
}
