//! Commands about the server as a whole.

pub(crate) mod config;
pub(crate) mod debug;
pub(crate) mod info;
pub(crate) mod introspection;
pub(crate) mod latency;
mod lolwut;
pub(crate) mod memory;
pub(crate) mod monitor;
pub(crate) mod replicas;
pub(crate) mod slowlog;
pub(crate) mod snapshots;

use std::sync::atomic::Ordering::Relaxed;

use super::cluster::Role;
use crate::base::error::CommandError;
use crate::base::stall;
use crate::command::call::spec::{Categories, Flags, Spec};
use crate::command::call::{AsyncAction, Call, Flow};
use crate::command::session::EntryPort;
use crate::node::Node;

const ANY_TIME: Flags = Flags::LOADING.union(Flags::STALE);

pub(super) const TABLE: &[Spec] = &[
    Spec::new("lolwut", -1, Flags::IN_SCRIPTS.union(Flags::READONLY).union(Flags::FAST), Categories::empty())
        .on_node(lolwut::lolwut)
        .differs("Ignores `VERSION`.")
        .docs("server", "5.0.0", "", "Draws the pool that this server is named after.", "[VERSION version]"),
    promotion("replicaof", "5.0.0"),
    promotion("slaveof", "1.0.0"),
    Spec::new(
        "role",
        1,
        ANY_TIME.union(Flags::NOSCRIPT).union(Flags::FAST),
        Categories::ADMIN.union(Categories::DANGEROUS),
    )
    .on_node(role)
    .differs(
        "A master without replicas, except at port 6380 with the placement `together`. The offset only shows whether \
         a replica is in sync.",
    )
    .docs("server", "2.8.12", "O(1)", "Returns the replication role.", ""),
    Spec::new(
        "shutdown",
        -1,
        ANY_TIME.union(Flags::ADMIN).union(Flags::NOSCRIPT).union(Flags::NO_MULTI).union(Flags::ALLOW_BUSY),
        Categories::empty(),
    )
    .on_node(shutdown)
    .differs(
        "A node of a cluster first moves its slots to other nodes. `ABORT` cannot stop a shutdown. A failed save \
         prevents it on a single node, and with `SAVE` on any node.",
    )
    .docs(
        "server",
        "1.0.0",
        "O(N) when saving, where N is the total number of keys in all databases when saving data, otherwise O(1)",
        "Shuts the server down cleanly.",
        "[NOSAVE | SAVE] [NOW] [FORCE] [ABORT]",
    ),
    Spec::new("time", 1, ANY_TIME.union(Flags::FAST).union(Flags::IN_SCRIPTS), Categories::empty())
        .on_node(time)
        .tips(&["nondeterministic_output"])
        .docs("server", "2.6.0", "O(1)", "Returns the server's time.", ""),
];

const fn promotion(name: &'static str, since: &'static str) -> Spec {
    let flags = Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::STALE).union(Flags::NO_ASYNC_LOADING);
    Spec::new(name, 3, flags, Categories::empty())
        .on_node(replicaof)
        .differs("Takes only `NO ONE`, which has no effect.")
        .docs("server", since, "O(1)", "Confirms that the server accepts writes.", "NO ONE")
}

fn replicaof(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if call.session.entry_port == EntryPort::Direct {
        return Err(CommandError::text("ERR REPLICAOF not allowed in cluster mode."));
    }
    if !call.is(1, "no") || !call.is(2, "one") {
        return Err(CommandError::text(
            "ERR this server does not use Redis' replication: copy a server with `forebay import --follow`, or add a node with --join",
        ));
    }
    call.reply_ok()
}

/// Replies with the seconds since 1970, and the microseconds of the current second.
fn time(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let now = call.node.clock.unix();
    call.reply.array(2);
    call.reply.bulk_integer(now.as_secs() as i64);
    call.reply.bulk_integer(i64::from(now.subsec_micros()));
    Ok(Flow::Continue)
}

fn role(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let reply = &mut *call.reply;
    match Role::of(call.node, call.session) {
        Role::Master { offset, replicas } => {
            reply.array(3);
            reply.bulk(b"master");
            reply.integer(offset);
            reply.array(replicas.len());
            for (host, port) in replicas {
                reply.array(3);
                reply.bulk(host.as_bytes());
                reply.bulk_integer(i64::from(port));
                reply.bulk_integer(offset);
            }
        }
        Role::Replica { offset, master: (host, port), is_in_sync } => {
            reply.array(5);
            reply.bulk(b"slave");
            reply.bulk(host.as_bytes());
            reply.integer(i64::from(port));
            reply.bulk(if is_in_sync { &b"connected"[..] } else { b"sync" });
            reply.integer(if is_in_sync { offset } else { -1 });
        }
    }
    Ok(Flow::Continue)
}

/// The options of SHUTDOWN.
#[derive(Default)]
struct ShutdownOptions {
    saves: bool,
    does_not_save: bool,
    now: bool,
    force: bool,
    abort: bool,
}

impl ShutdownOptions {
    fn parse(call: &Call<'_>) -> Result<ShutdownOptions, CommandError> {
        let mut options = ShutdownOptions::default();
        for at in 1..call.args.len() {
            let option = match &call.args[at].to_ascii_lowercase()[..] {
                b"nosave" => &mut options.does_not_save,
                b"save" => &mut options.saves,
                b"now" => &mut options.now,
                b"force" => &mut options.force,
                b"abort" => &mut options.abort,
                _ => return Err(CommandError::Syntax),
            };
            *option = true;
        }
        let ends = options.saves || options.does_not_save || options.now || options.force;
        if options.abort && ends || options.saves && options.does_not_save {
            Err(CommandError::Syntax)
        } else {
            Ok(options)
        }
    }
}

/// Only errors get a reply. Otherwise the connection closes, as in Redis. NOW has no effect,
/// because there are no Redis replicas to wait for.
fn shutdown(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let options = ShutdownOptions::parse(call)?;
    if stall::is_on() && options.does_not_save {
        // An orderly shutdown would wait for the script's locks. Replicas have none of its changes.
        tracing::warn!("SHUTDOWN NOSAVE ends the process at once, because a script is running");
        std::process::exit(0);
    }
    if stall::is_overdue() {
        return Err(call.node.scripts.long.refusal());
    }
    if options.abort {
        return Err(CommandError::text(if call.node.gates.is_draining() {
            "ERR The shutdown has begun and cannot be aborted."
        } else {
            "ERR No shutdown in progress."
        }));
    }
    if options.saves && !options.force {
        snapshots::require_directory(call)?;
    }
    if !options.force && !options.does_not_save && must_save_first(call.node, options.saves) {
        return Ok(Flow::AsyncAction(AsyncAction::SaveAndShutDown));
    }
    if options.saves || options.does_not_save {
        let saves = options.saves && call.node.snapshots.path.is_some();
        call.node.snapshots.saves_at_the_end.store(saves, Relaxed);
    }
    call.node.gates.request_shutdown();
    Ok(Flow::Close)
}

/// True if the shutdown must prove that it can save, while it can still be refused. A node with peers
/// needs no proof unless the client `is_explicit`, because it hands its keys over.
fn must_save_first(node: &Node, is_explicit: bool) -> bool {
    let is_only_copy = node.snapshots.saves_at_the_end.load(Relaxed) && node.topology.load().is_alone();
    let is_serving = node.is_taking_part() && !node.gates.is_draining() && !node.snapshots.is_loading();
    (is_explicit || is_only_copy) && is_serving
}
