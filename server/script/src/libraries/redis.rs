//! `redis`: commands, replies and the log.

use std::rc::Rc;

use forebay_resp::{Args, FormattedDouble, Protocol, format_double};
use mlua::{Lua, Table, Value};
use smallvec::SmallVec;

use super::{Builder, LibraryCall};
use crate::context::Context;
use crate::error::{ScriptError, line_of, refuse};
use crate::stack::{self, StackArgs, StackValue};
use crate::{REDIS_VERSION, Sha, library, number, replies};

const LOG_LEVELS: [&str; 4] = ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"];
const REPLICATION: [(&str, u8); 5] =
    [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)];

/// The buffer for replies shrinks to this many bytes after a larger one.
const KEPT_REPLY: usize = 64 << 10;

/// An argument of a command.
enum Argument<'a> {
    Text(&'a [u8]),
    Integer(SmallVec<u8, 24>),
    Double(FormattedDouble),
}

/// The library of running scripts.
pub(crate) fn library(lua: &Lua, context: &Rc<Context>) -> mlua::Result<Table> {
    let library = common(lua, context)?;
    type TakesCommand = fn(&Lua, &Context, &StackArgs) -> mlua::Result<Value>;
    let functions: [(&str, TakesCommand); 3] = [("call", call), ("pcall", pcall), ("acl_check_cmd", may_call)];
    for (name, run) in functions {
        let context = Rc::clone(context);
        library.table.raw_set(name, stack::function(lua, move |lua, args| run(lua, &context, args))?)?;
    }
    library.add("error_reply", |call| one_field(&call, "err", with_code))?;
    library.add("status_reply", |call| one_field(&call, "ok", str::to_owned))?;
    library.add("setresp", set_protocol)?;
    library.add("sha1hex", sha1)?;
    // Replicas always get all effects of a script, and there is no debugger.
    library.add("replicate_commands", |_| Ok(true))?;
    library.add("set_repl", check_replication)?;
    library.add("breakpoint", |_| Ok(false))?;
    library.add("debug", |_| Ok(()))?;
    for (name, flags) in REPLICATION {
        library.table.raw_set(name, flags)?;
    }
    Ok(library.table)
}

/// The library that the code of `FUNCTION LOAD` sees.
pub(crate) fn library_for_loading(lua: &Lua, context: &Rc<Context>) -> mlua::Result<Table> {
    let library = common(lua, context)?;
    library.add("register_function", register)?;
    Ok(library.table)
}

fn common<'b>(lua: &'b Lua, context: &'b Rc<Context>) -> mlua::Result<Builder<'b>> {
    let library = Builder::new(lua, context)?;
    library.add("log", log)?;
    for (level, name) in LOG_LEVELS.into_iter().enumerate() {
        library.table.raw_set(name, level)?;
    }
    let version = REDIS_VERSION.split('.').fold(0, |high, part| high << 8 | part.parse::<u32>().unwrap_or_default());
    library.table.raw_set("REDIS_VERSION", REDIS_VERSION)?;
    library.table.raw_set("REDIS_VERSION_NUM", version)?;
    Ok(library)
}

/// Runs a command. An error reply is thrown.
fn call(lua: &Lua, context: &Context, args: &StackArgs) -> mlua::Result<Value> {
    let mut reply = context.reply.borrow_mut();
    reply.clear();
    with_args(context, args, |args| context.with_host(|host| host.call(args, &mut reply)))?;
    let read = |mut bytes: &[u8]| match bytes {
        [b'-', line @ ..] => Err(error_of(line, args).into()),
        [b':', ..] => replies::read(lua, &mut bytes),
        _ => stack::converting(lua, bytes.len(), || replies::read(lua, &mut bytes)),
    };
    let value = match reply.chunks().next().unwrap_or_default() {
        whole if whole.len() == reply.len() => read(whole),
        // A reply can refer to one large value many times.
        _ => context.step_of_output(reply.len()).and_then(|()| read(&reply.chunks().collect::<Vec<_>>().concat())),
    };
    reply.clear();
    if reply.allocated() > KEPT_REPLY {
        reply.shrink_to(KEPT_REPLY);
    }
    value
}

/// Luau's `..` prints more digits than Redis', and only a fork of Luau could change that.
#[cold]
fn error_of(line: &[u8], args: &StackArgs) -> ScriptError {
    let mut line = String::from_utf8_lossy(line.trim_ascii_end()).into_owned();
    let is_nearly_whole = |value| matches!(value, StackValue::Text(text) if number::is_nearly_whole(text));
    if line.contains("not an integer") && args.iter().any(is_nearly_whole) {
        line += " (`..` prints 17 digits of a number: write tostring(number) to get the 14 of Redis)";
    }
    ScriptError(line)
}

/// As [`call`], but an error reply is returned as a value.
fn pcall(lua: &Lua, context: &Context, args: &StackArgs) -> mlua::Result<Value> {
    call(lua, context, args).or_else(|error| match error.downcast_ref::<ScriptError>() {
        Some(reply) => reply.to_table(lua),
        None => Err(error),
    })
}

fn may_call(_: &Lua, context: &Context, args: &StackArgs) -> mlua::Result<Value> {
    match with_args(context, args, |args| context.with_host(|host| Ok(host.may_call(args))))? {
        Some(is_allowed) => Ok(Value::Boolean(is_allowed)),
        None => refuse("Invalid command passed to redis.acl_check_cmd()"),
    }
}

fn with_args<T>(context: &Context, args: &StackArgs, run: impl FnOnce(Args<'_>) -> mlua::Result<T>) -> mlua::Result<T> {
    let mut arguments = SmallVec::<_, 8>::new();
    for value in args.iter() {
        arguments.push(match value {
            StackValue::Text(text) => Argument::Text(text),
            StackValue::Number(number) => Argument::of_number(number),
            StackValue::Other => return refuse("Lua redis lib command arguments must be strings or integers"),
        });
    }
    if arguments.is_empty() {
        return refuse("Please specify at least one argument for this redis lib call");
    }
    let slices: SmallVec<&[u8], 8> = arguments.iter().map(Argument::as_bytes).collect();
    // One string can be passed many times.
    context.step_of_output(slices.iter().map(|slice| slice.len()).sum())?;
    run(Args::from(&slices[..]))
}

impl Argument<'_> {
    fn of_number(number: f64) -> Self {
        match number::whole(number) {
            Some(integer) => Argument::Integer(SmallVec::from(itoa::Buffer::new().format(integer).as_bytes())),
            None => Argument::Double(format_double(number)),
        }
    }

    fn as_bytes(&self) -> &[u8] {
        match self {
            Argument::Text(text) => text,
            Argument::Integer(digits) => digits,
            Argument::Double(digits) => digits.as_bytes(),
        }
    }
}

fn one_field(call: &LibraryCall<'_>, name: &str, line: fn(&str) -> String) -> mlua::Result<Table> {
    match call.args.front().and_then(Value::as_string).filter(|_| call.args.len() == 1) {
        Some(text) => call.lua.create_table_from([(name, line(&line_of(text)))]),
        None => call.lua.create_table_from([("err", "ERR wrong number or type of arguments")]),
    }
}

/// The first of several words is the error code.
fn with_code(text: &str) -> String {
    let text = text.strip_prefix('-').unwrap_or(text).trim_end_matches(['\r', '\n']);
    if text.contains(' ') { text.to_owned() } else { format!("ERR {text}") }
}

fn set_protocol(call: LibraryCall<'_>) -> mlua::Result<()> {
    let protocol = match (call.args.len(), call.number(1).ok()) {
        (1, Some(2.0)) => Protocol::Resp2,
        (1, Some(3.0)) => Protocol::Resp3,
        (1, _) => return refuse("RESP version must be 2 or 3."),
        _ => return refuse("redis.setresp() requires one argument."),
    };
    call.context.reply.borrow_mut().set_protocol(protocol);
    Ok(())
}

fn sha1(call: LibraryCall<'_>) -> mlua::Result<String> {
    if call.args.len() != 1 {
        return refuse("wrong number of arguments");
    }
    Ok(call.string(1).map_or_else(|_| Sha::of(b""), |text| Sha::of(&text.as_bytes())).to_string())
}

fn check_replication(call: LibraryCall<'_>) -> mlua::Result<()> {
    match (call.args.len(), call.number(1).unwrap_or_default()) {
        (1, 0.0..4.0) => Ok(()),
        (1, _) => refuse("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE."),
        _ => refuse("redis.set_repl() requires one argument."),
    }
}

fn log(call: LibraryCall<'_>) -> mlua::Result<()> {
    /// The most bytes that are logged of each argument, and the most arguments.
    const LOGGED: (usize, usize) = (4096, 64);
    let level = match (call.args.len(), call.number(1)) {
        (..2, _) => return refuse("redis.log() requires two arguments or more."),
        (_, Err(_)) => return refuse("First argument must be a number (log level)."),
        (_, Ok(level @ 0.0..4.0)) => level as u8,
        _ => return refuse("Invalid debug level."),
    };
    let words = (2..=call.args.len()).filter_map(|at| call.string(at).ok()).take(LOGGED.1);
    let shorten = |word: &[u8]| String::from_utf8_lossy(&word[..word.len().min(LOGGED.0)]).into_owned();
    let message = words.map(|word| shorten(&word.as_bytes())).collect::<Vec<_>>().join(" ");
    call.context.with_host(|host| {
        host.log(level, &message);
        Ok(())
    })
}

fn register(call: LibraryCall<'_>) -> mlua::Result<()> {
    let Some(registered) = &mut *call.context.registered.borrow_mut() else {
        return refuse("redis.register_function can only be called on FUNCTION LOAD command");
    };
    let (function, callback) = library::registration(call.lua, call.args)?;
    if registered.iter().any(|(other, _)| other.name.eq_ignore_ascii_case(&function.name)) {
        return refuse("Function already exists in the library");
    }
    registered.push((function, callback));
    call.context.step_of_output(registered.iter().map(|(function, _)| function.bytes()).sum())
}
