//! MONITOR: shows the commands of clients.

use std::collections::BTreeSet;
use std::fmt;
use std::fmt::{Display, Write};
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_resp::Args;

use crate::base::error::CommandError;
use crate::command::call::command::Command;
use crate::command::call::spec::{Categories, Flags, Spec};
use crate::command::call::{Call, Flow};
use crate::command::session::Session;
use crate::node::Node;
use crate::redis::pubsub::channels::Reach;

const FLAGS: Flags =
    Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE).union(Flags::ALL_PROCESSES);

pub(crate) const TABLE: &[Spec] = &[Spec::new("monitor", 1, FLAGS, Categories::empty())
    .on_node(monitor)
    .differs("Without the [preset](cluster.md#clients-of-all-processes), shows only the clients of the connected node. A command that waits appears when it ends.")
    .docs("server", "1.0.0", "", "Shows each command that clients send, without passwords.", "")];

fn monitor(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if call.session.run.is_in_exec || call.session.caller.is_internal {
        return Err(CommandError::text("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    call.node.pubsub.channels.monitors.add(&call.session.client, call.session.reach(call.node));
    call.reply.ok();
    Ok(Flow::Transcripts)
}

/// Notes the time of the client's requests. Monitors of the whole cluster sort their lines by it,
/// so that a forwarded script precedes its commands.
#[inline]
pub(crate) fn note_arrival(node: &Node, session: &Session) {
    let micros = if node.pubsub.channels.monitors.exist() { node.clock.unix().as_micros() as u64 } else { 0 };
    session.client.arrival_micros.store(micros, Relaxed);
}

/// Shows a command that has run to all monitors.
#[inline]
pub(crate) fn show(node: &Node, session: &Session, command: &Command, args: Args<'_>) {
    if node.pubsub.channels.monitors.exist() && !command.spec.flags.intersects(Flags::ADMIN | Flags::SKIP_MONITOR) {
        send(node, session, command, args);
    }
}

/// Shows a request that runs a script. It comes before the script's commands.
pub(crate) fn show_script(node: &Node, session: &Session, command: &Command, args: Args<'_>) {
    if node.pubsub.channels.monitors.exist() {
        send(node, session, command, args);
    }
}

#[cold]
fn send(node: &Node, session: &Session, command: &Command, args: Args<'_>) {
    let (now, secrets) = (node.clock.unix().as_micros() as u64, BTreeSet::from_iter((command.spec.secrets)(args)));
    let shown = (0..).zip(args.iter()).map(|(at, arg)| Quoted(if secrets.contains(&at) { b"(redacted)" } else { arg }));
    let shown = shown.map(|arg| arg.to_string()).collect::<Vec<_>>().join(" ");
    let from = if session.run.is_in_script { "lua".to_owned() } else { session.client.peer.to_string() };
    let line = |micros: u64| {
        Bytes::from(format!("+{}.{:06} [{} {from}] {shown}\r\n", micros / 1_000_000, micros % 1_000_000, session.db))
    };
    if session.is_counted() {
        node.pubsub.channels.send_to_monitors(Reach::Process, &line(now));
    }
    let arrival = session.client.arrival_micros.load(Relaxed);
    node.pubsub
        .channels
        .monitors
        .transcribe(|| line(if arrival == 0 || !session.is_counted() { now } else { arrival }));
}

/// An argument as redis-cli prints it.
struct Quoted<'a>(&'a [u8]);

impl Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for byte in self.0 {
            match byte {
                b'\'' => f.write_char('\'')?,
                7 => f.write_str("\\a")?,
                8 => f.write_str("\\b")?,
                _ => byte.escape_ascii().fmt(f)?,
            }
        }
        f.write_char('"')
    }
}
