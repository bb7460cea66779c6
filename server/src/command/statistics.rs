//! Counts commands with their time and their errors, and notes slow commands.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_resp::{Args, Reply};

use crate::base::clock::Instant;
use crate::base::error::CommandError;
use crate::base::telemetry::slowlog::Slow;
use crate::command::call::command::Command;
use crate::command::call::spec::Flags;
use crate::command::session::Session;
use crate::node::Node;

/// Counts a command that began at `clock`, and sets `clock` to its end.
#[inline(always)]
pub(crate) fn count(
    node: &Node,
    session: &Session,
    command: &Command,
    args: Args<'_>,
    clock: &mut Instant,
    failed: bool,
) {
    let ended = node.clock.instant();
    let nanos = node.clock.nanos_between(std::mem::replace(clock, ended), ended);
    node.telemetry.workers.of(session.worker).ran(command.id, nanos, failed);
    super::server::monitor::show(node, session, command, args);
    if node.settings.is_slow(nanos / 1_000) || node.settings.is_spike(nanos / 1_000_000) {
        note_slow(node, session, command, args, nanos);
    }
}

/// Writes an error reply and counts it.
#[cold]
pub(crate) fn answer_error(node: &Node, error: &CommandError, reply: &mut Reply) {
    let mut line = error.line();
    if matches!(error, CommandError::OutOfMemory) {
        line.extend(node.memory_hint().unwrap_or_default().bytes());
    }
    count_error(node, &line);
    reply.error(&line);
}

/// Counts an error reply. The first `CROSSSLOT` is also logged, because applications that work on
/// one node meet it only in a cluster, and many of them hide the errors of their cache.
#[cold]
pub(crate) fn count_error(node: &Node, line: &[u8]) {
    let code = CommandError::code(line);
    if node.telemetry.errors.count(code) && code == "CROSSSLOT" {
        tracing::warn!(
            "a request was refused with CROSSSLOT, because its keys are in different slots. If the application \
             expects one Redis server, run `forebay cluster placement together`, and start the nodes with --preset \
             single-server. Further refusals are only counted, in forebay_errors_total"
        );
    }
}

#[cold]
fn note_slow(node: &Node, session: &Session, command: &Command, args: Args<'_>, nanos: u64) {
    let micros = nanos / 1_000;
    if node.settings.is_slow(micros) && !command.spec.flags.contains(Flags::SKIP_SLOWLOG) {
        log_slow(node, session, command, args, micros);
    }
    let event = if command.spec.flags.contains(Flags::FAST) { "fast-command" } else { "command" };
    node.note_latency(event, Duration::from_nanos(nanos), session.now);
}

fn log_slow(node: &Node, session: &Session, command: &Command, args: Args<'_>, micros: u64) {
    let secrets = (command.spec.secrets)(args);
    let slow = Slow {
        args,
        secrets: &secrets,
        at: session.now / 1000,
        micros,
        peer: session.client.peer.to_string(),
        client_name: session.client.labels.lock().name.clone(),
    };
    let limit = node.settings.slowlog_max_len.load(Relaxed);
    node.telemetry.slowlog.add(slow, limit);
}
