//! SCRIPT, and FOREBAY.SCRIPT, by which nodes reach each other's scripts.

use std::sync::Arc;

use forebay_script::{Script, Sha};

use crate::base::error::CommandError;
use crate::command::call::spec::{Categories, Flags, Spec};
use crate::command::call::{Call, Flow};
use crate::command::table::help;
use crate::redis::scripts::cache::{ScriptCache, ScriptOrigin};
use crate::redis::scripts::request::{ScriptKind, ScriptTask};

pub(super) const ALL_SHARDS: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];
pub(super) const ONE_SHARD: &[&str] = &["request_policy:all_shards", "response_policy:one_succeeded"];
const ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

/// These commands take no lock of the store.
const OF_NODES: Flags = Flags::INTERNAL.union(Flags::ALLOW_BUSY);

pub(crate) const TABLE: &[Spec] = &[
    Spec::new("script", -2, Flags::empty(), Categories::empty()).subcommands(SCRIPT).docs(
        "scripting",
        "2.6.0",
        "Depends on subcommand.",
        "Manages cached scripts.",
        "",
    ),
    Spec::new("forebay.script", -2, Flags::INTERNAL, Categories::empty()).subcommands(BETWEEN_NODES).docs(
        "scripting",
        "7.2.0",
        "Depends on subcommand.",
        "Manages the scripts of one node.",
        "",
    ),
];

const SCRIPT: &[Spec] = &[
    row("debug", 3, Flags::empty()).on_node(debug).differs("There is no debugger, so only `NO` is accepted.").docs(
        "scripting",
        "3.2.0",
        "O(1)",
        "Switches the debugger on or off.",
        "<YES | SYNC | NO>",
    ),
    row("exists", -3, Flags::empty())
        .on_node(|call| Ok(hand_over(call, ScriptTask::Find(call.args.iter().skip(2).map(Sha::parse).collect()))))
        .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"])
        .docs(
            "scripting",
            "2.6.0",
            "O(N), N being the number of scripts",
            "Checks for cached scripts.",
            "sha1 [sha1 ...]",
        ),
    row("flush", -2, Flags::empty()).on_node(flush).tips(ALL_NODES).docs(
        "scripting",
        "2.6.0",
        "O(N), N being the number of scripts",
        "Removes the cached scripts of all nodes.",
        "[ASYNC | SYNC]",
    ),
    help::row(Categories::SCRIPTING, "scripting", "5.0.0"),
    row("kill", 2, Flags::ALLOW_BUSY).on_node(|call| kill(call, ScriptKind::Script)).tips(ONE_SHARD).docs(
        "scripting",
        "2.6.0",
        "O(1)",
        "Ends a long script that has not written, on any node.",
        "",
    ),
    row("load", 3, Flags::STALE).on_node(load).tips(ALL_NODES).docs(
        "scripting",
        "2.6.0",
        "O(N), N being the length of the script",
        "Caches a script on all nodes, and returns its SHA-1.",
        "script",
    ),
];

const BETWEEN_NODES: &[Spec] = &[
    of_nodes("flush", 2, "Removes the node's scripts.", "").on_node(flush_here),
    of_nodes("get", 3, "Returns the source of a script.", "sha1").on_node(get),
    of_nodes("kill", 3, "Ends a long script.", "<SCRIPT | FUNCTION>").on_node(kill_here),
    of_nodes("put", 4, "Caches a script.", "<EVAL | LOAD> script").on_node(put),
];

pub(super) const fn row(name: &'static str, arity: i16, flags: Flags) -> Spec {
    Spec::new(name, arity, flags.union(Flags::NOSCRIPT), Categories::SCRIPTING)
}

const fn of_nodes(name: &'static str, arity: i16, summary: &'static str, syntax: &'static str) -> Spec {
    Spec::new(name, arity, OF_NODES, Categories::empty()).docs("scripting", "7.2.0", "O(1)", summary, syntax)
}

/// Leaves the rest of the request, and its reply, to the engine.
pub(super) fn hand_over(call: &mut Call<'_>, task: ScriptTask) -> Flow {
    call.session.run.script.get_or_insert_default().task = Some(task);
    Flow::Scripts
}

/// Kills a script of this node, or else of another one.
pub(super) fn kill(call: &mut Call<'_>, kind: ScriptKind) -> Result<Flow, CommandError> {
    if !call.node.scripts.long.kill(kind)? {
        return Ok(hand_over(call, ScriptTask::Kill(kind)));
    }
    call.reply_ok()
}

/// True if a FLUSH has no option, or a valid one.
pub(super) fn has_flush_options(call: &Call<'_>) -> bool {
    call.args.len() == 2 || call.args.len() == 3 && (call.is(2, "SYNC") || call.is(2, "ASYNC"))
}

fn debug(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if call.is(2, "YES") || call.is(2, "SYNC") {
        return Err(CommandError::text("ERR this server has no debugger for scripts: use redis.log or MONITOR"));
    }
    if !call.is(2, "NO") {
        return Err(CommandError::text("ERR Use SCRIPT DEBUG YES/SYNC/NO"));
    }
    call.reply_ok()
}

fn flush(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if !has_flush_options(call) {
        return Err(CommandError::text("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    *call.node.scripts.cache.write() = ScriptCache::default();
    Ok(hand_over(call, ScriptTask::Flush))
}

fn load(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let script = compiled(call, call.arg(2))?;
    Ok(hand_over(call, ScriptTask::Share(script)))
}

fn compiled(call: &Call<'_>, source: &[u8]) -> Result<Arc<Script>, CommandError> {
    let cached = call.node.scripts.cache.read().get(&Sha::of(source));
    Ok(cached.map_or_else(|| Script::compile(source).map(Arc::new), Ok)?)
}

fn flush_here(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    *call.node.scripts.cache.write() = ScriptCache::default();
    call.reply_ok()
}

fn get(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    match Sha::parse(call.arg(2)).and_then(|name| call.node.scripts.cache.read().get(&name)) {
        Some(script) => call.reply.bulk(&script.source),
        None => call.reply.null(),
    }
    Ok(Flow::Continue)
}

fn kill_here(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let kind = if call.is(2, "FUNCTION") { ScriptKind::Function } else { ScriptKind::Script };
    call.reply.integer(call.node.scripts.long.kill(kind)?.into());
    Ok(Flow::Continue)
}

fn put(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let origin = if call.is(2, "LOAD") { ScriptOrigin::Load } else { ScriptOrigin::Eval };
    let script = compiled(call, call.arg(3))?;
    call.node.scripts.cache.write().insert(script, origin);
    call.reply_ok()
}
