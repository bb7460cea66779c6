//! EVAL, EVALSHA and FCALL. [`crate::redis::scripts`] has the rules by which scripts run.

pub(super) mod function;
mod host;
pub(crate) mod script;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use forebay_resp::{Args, Reply};
use forebay_script::{Input, LuaHost, Script, ScriptError, ScriptFlags, Sha, Vm};
use forebay_store::{Keyspace, parse_integer};

use super::server::monitor;
use crate::base::error::CommandError;
use crate::command::call::command::Command;
use crate::command::call::spec::{Categories, Code, Flags, KeySpec, KeyUse, Load, Spec};
use crate::command::call::{Call, KeyedRequest};
use crate::keyspace::upkeep::room;
use crate::node::Node;
use crate::redis::scripts::cache::ScriptOrigin;
use crate::redis::scripts::request::{MissingScript, ScriptKind, ScriptTask};
use crate::redis::scripts::{memory_limit, with_vm};
use host::ScriptHost;

const RUNS: Flags = Flags::NOSCRIPT
    .union(Flags::STALE)
    .union(Flags::SKIP_MONITOR)
    .union(Flags::NO_MANDATORY_KEYS)
    .union(Flags::MOVABLE_KEYS)
    .union(Flags::OTHER_KEYS)
    .union(Flags::READS);

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

const READ: &[KeySpec] = &[KeySpec::counted(KeyUse::RO.union(KeyUse::ACCESS), 2)];
const WRITTEN: &[KeySpec] = &[KeySpec::counted(KeyUse::RW.union(KeyUse::ACCESS).union(KeyUse::UPDATE), 2)];

pub(super) const TABLE: &[Spec] = &[
    row("eval", Code::Source, Flags::WRITE, "2.6.0", "Runs a Lua script.").differs("See [scripts](scripts.md)."),
    row("eval_ro", Code::Source, Flags::READONLY, "7.0.0", "Runs a Lua script that only reads."),
    row("evalsha", Code::Digest, Flags::WRITE, "2.6.0", "Runs a cached script by its SHA-1."),
    row("evalsha_ro", Code::Digest, Flags::READONLY, "7.0.0", "Runs a cached script that only reads."),
    row("fcall", Code::Function, Flags::WRITE, "7.0.0", "Calls a function."),
    row("fcall_ro", Code::Function, Flags::READONLY, "7.0.0", "Calls a function that only reads."),
];

const fn row(name: &'static str, code: Code, access: Flags, since: &'static str, summary: &'static str) -> Spec {
    let syntax = match code {
        Code::Source => "script numkeys [key [key ...]] [arg [arg ...]]",
        Code::Digest => "sha1 numkeys [key [key ...]] [arg [arg ...]]",
        Code::Function => "function numkeys [key [key ...]] [arg [arg ...]]",
    };
    Spec::new(name, -3, RUNS.union(access), Categories::SCRIPTING)
        .keys(if access.contains(Flags::READONLY) { READ } else { WRITTEN })
        .load(Load::AllBefore)
        .code(code)
        .on_keys(if matches!(code, Code::Function) { call_function } else { evaluate })
        .docs("scripting", since, "Depends on the script", summary, syntax)
}

/// True if the request runs a script that has the flag `no-writes`.
pub(crate) fn only_reads(node: &Node, command: &Command, args: Args<'_>) -> bool {
    let flags = match command.spec.code {
        Some(Code::Source) => Script::flags_of(&args[1]).ok().flatten(),
        Some(Code::Digest) => cached(node, Code::Digest, &args[1]).and_then(|script| script.flags),
        Some(Code::Function) => node.scripts.libraries.load().find(&args[1]).map(|(of, at)| of.functions[at].flags),
        None => None,
    };
    flags.is_some_and(|flags| flags.contains(ScriptFlags::NO_WRITES))
}

/// Ends the run if the node lacks a script of these requests, unless it has already sought them.
///
/// # Errors
/// [`CommandError::Restart`].
pub(super) fn require_scripts<'a>(
    call: &mut Call<'_>,
    requests: impl IntoIterator<Item = (&'a Command, Args<'a>)>,
) -> Result<(), CommandError> {
    let lacks = |(command, args): (&Command, Args<'_>)| match command.spec.code? {
        code if code == Code::Function || cached(call.node, code, &args[1]).is_some() => None,
        Code::Source => Some(MissingScript::Source(args[1].to_vec())),
        _ => Sha::parse(&args[1]).map(MissingScript::Named),
    };
    let wanted: Vec<MissingScript> = requests.into_iter().filter_map(lacks).collect();
    if wanted.is_empty() || call.session.run.script.as_ref().is_some_and(|request| request.has_sought) {
        return Ok(());
    }
    call.session.run.script.get_or_insert_default().task = Some(ScriptTask::Obtain(wanted));
    Err(CommandError::Restart)
}

/// True if no other node gets this new script, and compiling it holds the locks only briefly. The run then
/// need not be repeated.
fn stays_here(node: &Node, source: &[u8]) -> bool {
    /// Compiling this many bytes takes about a tenth of a millisecond.
    const SHORT: usize = 1024;
    source.len() <= SHORT && node.scripts.share_limit.is_reached(Instant::now())
}

fn cached(node: &Node, code: Code, argument: &[u8]) -> Option<Arc<Script>> {
    let name = if code == Code::Source { Sha::of(argument) } else { Sha::parse(argument)? };
    node.scripts.cache.read().get(&name)
}

fn evaluate(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let code = call.command.spec.code;
    if code == Some(Code::Digest) && call.arg(1).len() != Sha::DIGITS {
        return Err(CommandError::text(NO_SCRIPT));
    }
    let input = read_input(call, CommandError::NotAnInteger)?;
    let script = match code.and_then(|code| cached(call.node, code, call.arg(1))) {
        Some(script) => script,
        None if code == Some(Code::Source) && stays_here(call.node, call.arg(1)) => {
            let script = Arc::new(Script::compile(call.arg(1))?);
            call.node.scripts.cache.write().insert(Arc::clone(&script), ScriptOrigin::Eval);
            script
        }
        None => {
            // A transaction has sought its scripts before its first command.
            if !keyspace.has_changed() {
                require_scripts(call, [(call.command, call.args)])?;
            }
            if code != Some(Code::Source) {
                return Err(CommandError::text(NO_SCRIPT));
            }
            Arc::new(Script::compile(call.arg(1))?)
        }
    };
    run(call, keyspace, ScriptKind::Script, script.flags, |vm, host, reply| vm.run_script(&script, input, host, reply))
}

fn call_function(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let libraries = call.node.scripts.libraries.load_full();
    let (library, index) = libraries.find(call.arg(1)).ok_or(CommandError::text("ERR Function not found"))?;
    let input = read_input(call, CommandError::text("ERR Bad number of keys provided"))?;
    run(call, keyspace, ScriptKind::Function, Some(library.functions[index].flags), |vm, host, reply| {
        vm.run_function(library, index, input, host, reply)
    })
}

fn read_input<'c>(call: &Call<'c>, no_number: CommandError) -> Result<Input<'c>, CommandError> {
    let count = usize::try_from(parse_integer(call.arg(2)).ok_or(no_number)?);
    let count = count.map_err(|_| CommandError::text("ERR Number of keys can't be negative"))?;
    let keys = call.args.skip(3).take(count);
    let keys = keys.ok_or(CommandError::text("ERR Number of keys can't be greater than number of args"))?;
    let unpack_limit = call.node.settings.lua_unpack_limit.load(Relaxed) as u32;
    Ok(Input { keys, args: call.args.skip(3 + count), memory: memory_limit(call.node), unpack_limit })
}

/// Runs a script that has these flags, or none.
fn run(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    kind: ScriptKind,
    declared: Option<ScriptFlags>,
    script: impl FnOnce(&mut Vm, &mut dyn LuaHost, &mut Reply) -> Result<(), ScriptError>,
) -> Result<(), CommandError> {
    let flags = admit(call, keyspace, declared)?;
    if call.session.is_counted() {
        monitor::show_script(call.node, call.session, call.command, call.args);
    }
    let Call { command, args, keys, session, reply, node, .. } = call;
    let mut host = ScriptHost::new(node, session, keyspace, KeyedRequest { command, args: *args, keys }, kind, flags);
    let result = with_vm(|vm| script(vm, &mut host, reply));
    host.end(result)
}

/// Checks that the script may run, and returns the flags that apply to it.
fn admit(call: &Call<'_>, keyspace: &Keyspace<'_>, declared: Option<ScriptFlags>) -> Result<ScriptFlags, CommandError> {
    let other_slot = call.keys.iter().find(|key| key.slot() != call.keys[0].slot());
    if let Some(other) = other_slot.filter(|_| !keyspace.holds_all()) {
        return Err(CommandError::cross_slot(call.keys[0].bytes(), other.bytes()));
    }
    let is_read_only = call.command.spec.flags.contains(Flags::READONLY);
    let Some(flags) = declared else {
        return Ok(if is_read_only { ScriptFlags::NO_WRITES } else { ScriptFlags::empty() });
    };
    let refusal = if flags.contains(ScriptFlags::NO_CLUSTER) && !keyspace.holds_all() {
        "ERR Can not run script on cluster, 'no-cluster' flag is set."
    } else if is_read_only && !flags.contains(ScriptFlags::NO_WRITES) {
        "ERR Can not execute a script with write flag using *_ro command."
    } else if !flags.intersects(ScriptFlags::NO_WRITES | ScriptFlags::ALLOW_OOM) && room::is_full(&call.node.upkeep) {
        "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'"
    } else {
        return Ok(flags);
    };
    Err(CommandError::text(refusal))
}
