//! FUNCTION: libraries of functions, on which the cluster agrees.

use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_rdb::{RdbProblem, payload};
use forebay_resp::{Args, Reply};
use forebay_script::{Library, LuaHost, Stop};

use super::host;
use super::script::{ALL_SHARDS, ONE_SHARD, hand_over, has_flush_options, kill, row};
use crate::base::error::CommandError;
use crate::base::glob;
use crate::command::call::spec::{Categories, Flags, Spec};
use crate::command::call::{AsyncAction, Call, Flow};
use crate::command::key::dump::bad_payload;
use crate::command::table::help;
use crate::node::Node;
use crate::redis::scripts::libraries::MAX_SOURCES;
use crate::redis::scripts::request::{LibraryEdit, RestorePolicy, ScriptKind, ScriptTask};
use crate::redis::scripts::{memory_limit, with_vm};

/// The longest time that a library may take to register its functions, as in Redis.
const LOAD_TIME: Duration = Duration::from_millis(500);

/// The longest time for all libraries of a FUNCTION RESTORE together.
const RESTORE_TIME: Duration = Duration::from_secs(2);

const WRONG_POLICY: &str = "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.";

const PER_FUNCTION: &str = "O(N), N being the number of functions";

pub(crate) const TABLE: &[Spec] = &[Spec::new("function", -2, Flags::empty(), Categories::empty())
    .subcommands(FUNCTION)
    .docs("scripting", "7.0.0", "Depends on subcommand.", "Manages functions that run on the server.", "")];

const FUNCTION: &[Spec] = &[
    row("delete", 3, Flags::WRITE)
        .on_node(|call| Ok(edit(call, LibraryEdit::Delete(call.text(2)))))
        .tips(ALL_SHARDS)
        .docs("scripting", "7.0.0", "O(1)", "Removes a library and its functions.", "library-name"),
    row("dump", 2, Flags::empty()).on_node(dump).docs(
        "scripting",
        "7.0.0",
        PER_FUNCTION,
        "Returns all libraries as a payload for `FUNCTION RESTORE`.",
        "",
    ),
    row("flush", -2, Flags::WRITE).on_node(flush).tips(ALL_SHARDS).docs(
        "scripting",
        "7.0.0",
        PER_FUNCTION,
        "Removes all libraries.",
        "[ASYNC | SYNC]",
    ),
    help::row(Categories::SCRIPTING, "scripting", "7.0.0"),
    row("kill", 2, Flags::ALLOW_BUSY).on_node(|call| kill(call, ScriptKind::Function)).tips(ONE_SHARD).docs(
        "scripting",
        "7.0.0",
        "O(1)",
        "Ends a long function that has not written, on any node.",
        "",
    ),
    row("list", -2, Flags::empty()).on_node(list).tips(&["nondeterministic_output_order"]).docs(
        "scripting",
        "7.0.0",
        PER_FUNCTION,
        "Lists the libraries and their functions.",
        "[LIBRARYNAME library-name-pattern] [WITHCODE]",
    ),
    row("load", -3, Flags::WRITE.union(Flags::DENYOOM))
        .on_node(load)
        .tips(ALL_SHARDS)
        .differs("One call reaches all nodes. A cluster client that calls each node needs `REPLACE`.")
        .docs("scripting", "7.0.0", "O(1)", "Adds a library, and returns its name.", "[REPLACE] function-code"),
    row("restore", -3, Flags::WRITE.union(Flags::DENYOOM))
        .on_node(restore)
        .tips(ALL_SHARDS)
        .differs("One call reaches all nodes. A cluster client that calls each node needs `REPLACE` or `FLUSH`.")
        .docs(
            "scripting",
            "7.0.0",
            PER_FUNCTION,
            "Adds the libraries of a payload, all of them or none.",
            "serialized-value [FLUSH | APPEND | REPLACE]",
        ),
    row("stats", 2, Flags::ALLOW_BUSY)
        .on_node(stats)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs("scripting", "7.0.0", "O(1)", "Returns the node's running function, and the number of functions.", ""),
];

/// The host of a library that registers its functions.
struct LoadingHost<'l> {
    node: &'l Node,
    deadline: Instant,
}

fn edit(call: &mut Call<'_>, edit: LibraryEdit) -> Flow {
    if call.node.is_frontend() {
        Flow::AsyncAction(AsyncAction::AtMember)
    } else {
        hand_over(call, ScriptTask::Edit(edit))
    }
}

fn flush(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if call.args.len() > 3 {
        return Err(call.subcommand_syntax());
    }
    if !has_flush_options(call) {
        return Err(CommandError::text("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    Ok(edit(call, LibraryEdit::Flush))
}

fn load(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let last = call.args.len() - 1;
    if let Some(at) = (2..last).find(|at| !call.is(*at, "REPLACE")) {
        return Err(format!("ERR Unknown option given: {}", call.text(at)).into());
    }
    let library = load_library(call.node, call.arg(last), Instant::now() + LOAD_TIME)?;
    Ok(edit(call, LibraryEdit::Load { library, replaces: last > 2 }))
}

fn load_library(node: &Node, source: &[u8], deadline: Instant) -> Result<Arc<Library>, CommandError> {
    let (mut host, memory) = (LoadingHost { node, deadline }, memory_limit(node));
    with_vm(|vm| Library::load(source, vm, &mut host, memory)).map(Arc::new)
}

fn dump(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if call.node.is_frontend() {
        return Ok(Flow::AsyncAction(AsyncAction::AtMember));
    }
    let libraries = call.node.scripts.libraries.load();
    call.reply.bulk(&payload::of_functions(libraries.all.iter().map(|library| &library.source[..])));
    Ok(Flow::Continue)
}

fn restore(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let policy = match call.args.len() {
        3 => RestorePolicy::Append,
        5.. => return Err(call.subcommand_syntax()),
        _ if call.is(3, "APPEND") => RestorePolicy::Append,
        _ if call.is(3, "REPLACE") => RestorePolicy::Replace,
        _ if call.is(3, "FLUSH") => RestorePolicy::Flush,
        _ => return Err(CommandError::text(WRONG_POLICY)),
    };
    let sources = payload::read_functions(call.arg(2), MAX_SOURCES).map_err(|error| match error.problem {
        RdbProblem::Damaged(_) => CommandError::text("ERR given type is not a function"),
        RdbProblem::TooLarge => format!("ERR all libraries together may have {MAX_SOURCES} bytes").into(),
        _ => bad_payload(error),
    })?;
    let deadline = Instant::now() + RESTORE_TIME;
    let libraries = sources.iter().map(|source| load_library(call.node, source, deadline)).collect::<Result<_, _>>()?;
    Ok(edit(call, LibraryEdit::Restore { libraries, policy }))
}

fn list(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if call.node.is_frontend() {
        return Ok(Flow::AsyncAction(AsyncAction::AtMember));
    }
    let (mut with_code, mut pattern, mut rest) = (false, None, call.args.iter().skip(2));
    while let Some(option) = rest.next() {
        if !with_code && option.eq_ignore_ascii_case(b"WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && option.eq_ignore_ascii_case(b"LIBRARYNAME") {
            pattern = Some(rest.next().ok_or(CommandError::text("ERR library name argument was not given"))?);
        } else {
            return Err(format!("ERR Unknown argument {}", String::from_utf8_lossy(option)).into());
        }
    }
    let (libraries, pattern) = (call.node.scripts.libraries.load(), pattern.unwrap_or(b"*").to_ascii_lowercase());
    let is_listed = |library: &&Arc<Library>| glob::matches(&pattern, library.name.to_ascii_lowercase().as_bytes());
    call.reply.array(libraries.all.iter().filter(is_listed).count());
    for library in libraries.all.iter().filter(is_listed) {
        describe(call.reply, library, with_code);
    }
    Ok(Flow::Continue)
}

fn describe(reply: &mut Reply, library: &Library, with_code: bool) {
    reply.map(3 + usize::from(with_code));
    bulks(reply, ["library_name", &library.name, "engine", "LUA", "functions"]);
    reply.array(library.functions.len());
    for function in &library.functions {
        reply.map(3);
        bulks(reply, ["name", &function.name, "description"]);
        reply.optional(function.description.as_deref(), Reply::bulk);
        reply.field("flags").set(function.flags.names().count());
        for name in function.flags.names() {
            reply.simple(name);
        }
    }
    if with_code {
        bulks(reply, [&b"library_code"[..], &library.source]);
    }
}

fn stats(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if call.node.is_frontend() {
        return Ok(Flow::AsyncAction(AsyncAction::AtMember));
    }
    let (scripts, reply) = (&call.node.scripts, &mut *call.reply);
    reply.map(2);
    reply.bulk(b"running_script");
    match scripts.long.first() {
        None => reply.null(),
        Some(script) if script.kind == ScriptKind::Script => return Err(scripts.long.refusal()),
        Some(function) => {
            reply.map(3);
            bulks(reply, [&b"name"[..], &function.request[1], b"command"]);
            reply.bulk_array(&function.request);
            reply.field("duration_ms").integer(function.began.elapsed().as_millis() as i64);
        }
    }
    let libraries = scripts.libraries.load();
    reply.field("engines").map(1);
    reply.field("LUA").map(2);
    for (name, count) in [("libraries_count", libraries.all.len()), ("functions_count", libraries.functions())] {
        reply.field(name).integer(count as i64);
    }
    Ok(Flow::Continue)
}

fn bulks(reply: &mut Reply, strings: impl IntoIterator<Item = impl AsRef<[u8]>>) {
    for string in strings {
        reply.bulk(string.as_ref());
    }
}

impl LuaHost for LoadingHost<'_> {
    fn call(&mut self, _: Args<'_>, _: &mut Reply) -> Result<(), Stop> {
        Err(Stop("ERR a library cannot call commands while it is loaded".to_owned()))
    }

    fn may_call(&self, _: Args<'_>) -> Option<bool> {
        Some(false)
    }

    fn tick(&mut self) -> Result<(), Stop> {
        if Instant::now() < self.deadline { Ok(()) } else { Err(Stop("ERR FUNCTION LOAD timeout".to_owned())) }
    }

    fn log(&mut self, level: u8, message: &str) {
        host::log(self.node, level, message);
    }
}
