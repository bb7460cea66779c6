//! MONITOR: shows the commands of this process' clients.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Write};

use forebay_resp::Args;

use crate::call::command::Command;
use crate::call::spec::{Categories, Flags, Spec};
use crate::call::{Call, Flow};
use crate::client::session::Session;
use crate::error::CommandError;
use crate::node::Node;

const FLAGS: Flags = Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE);

pub(crate) const TABLE: &[Spec] = &[Spec::new("monitor", 1, FLAGS, Categories::empty())
    .on_node(monitor)
    .differs("Shows only the clients of the connected node. A command that waits appears when it ends.")
    .docs("server", "1.0.0", "", "Shows each command that clients send, without passwords.", "")];

fn monitor(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if call.session.is_in_exec || call.session.is_internal {
        return Err(CommandError::text("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    call.node.channels.add_monitor(&call.session.client);
    call.reply.ok();
    Ok(Flow::Continue)
}

/// Shows a command that has run to all monitors.
#[inline]
pub(crate) fn show(node: &Node, session: &Session, command: &Command, args: Args<'_>) {
    if node.channels.has_monitors() && !command.spec.flags.intersects(Flags::ADMIN | Flags::SKIP_MONITOR) {
        send(node, session, command, args);
    }
}

/// Shows a request that runs a script. It comes before the script's commands.
pub(crate) fn show_script(node: &Node, session: &Session, command: &Command, args: Args<'_>) {
    if node.channels.has_monitors() {
        send(node, session, command, args);
    }
}

#[cold]
fn send(node: &Node, session: &Session, command: &Command, args: Args<'_>) {
    let (now, secrets) = (node.clock.unix(), BTreeSet::from_iter((command.spec.secrets)(args)));
    let shown = (0..).zip(args.iter()).map(|(at, arg)| Quoted(if secrets.contains(&at) { b"(redacted)" } else { arg }));
    let shown = shown.map(|arg| arg.to_string()).collect::<Vec<_>>().join(" ");
    let from = if session.is_in_script { "lua".to_owned() } else { session.client.peer.to_string() };
    let line = format!("+{}.{:06} [{} {from}] {shown}\r\n", now.as_secs(), now.subsec_micros(), session.db);
    node.channels.send_to_monitors(&line.into());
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
