//! The globals that scripts and libraries can use. A name that is not listed here does not exist.

use std::rc::Rc;

use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaString, MultiValue, Table, Value};

use crate::context::Context;
use crate::error::{at_caller, for_lua, line_of};
use crate::libraries::{bit, cjson, cmsgpack, random, redis, structs};
use crate::number;
use crate::script::Bytecode;

/// Luau's own globals that scripts get.
const BUILT_IN: &str = "assert coroutine error gcinfo getmetatable ipairs math next pairs rawequal rawget rawset select \
                        setmetatable string table tonumber type unpack";

/// The environments of an interpreter.
pub(super) struct Sandbox {
    pub(super) globals: Table,
    /// The `redis` of a library that is being loaded.
    for_loading: Table,
    /// The metatable that makes unknown names an error.
    strict: Table,
    /// `KEYS` and `ARGV` during a run, for code from `loadstring`.
    pub(super) parameters: Table,
    /// A handler of errors that notes their line.
    pub(super) note_failure: Function,
}

impl Sandbox {
    pub(super) fn new(lua: &Lua, context: &Rc<Context>) -> mlua::Result<Sandbox> {
        let (own, globals) = (lua.globals(), lua.create_table()?);
        for name in BUILT_IN.split_whitespace() {
            globals.raw_set(name, own.raw_get::<Value>(name)?)?;
        }
        for (library, old, new) in [("math", "mod", "fmod"), ("string", "gfind", "gmatch")] {
            let library: Table = own.raw_get(library)?;
            library.raw_set(old, library.raw_get::<Function>(new)?)?;
        }
        add_replacements(lua, &globals)?;
        random::add_to(own.raw_get("math")?, lua, context)?;
        let clock: Function = own.raw_get::<Table>("os")?.raw_get("clock")?;
        globals.raw_set("os", lua.create_table_from([("clock", clock)])?)?;
        globals.raw_set("_VERSION", "Lua 5.1")?;
        globals.raw_set("bit", bit::library(lua, context)?)?;
        globals.raw_set("cjson", cjson::library(lua, context)?)?;
        globals.raw_set("cmsgpack", cmsgpack::library(lua, context)?)?;
        globals.raw_set("redis", redis::library(lua, context)?)?;
        globals.raw_set("server", globals.raw_get::<Table>("redis")?)?;
        globals.raw_set("struct", structs::library(lua, context)?)?;
        globals.raw_set("_G", &globals)?;
        let parameters = lua.create_table_with_capacity(2, 0)?;
        let (strict, for_loading) = (strict(lua, parameters.clone())?, redis::library_for_loading(lua, context)?);
        for table in [&globals, &for_loading] {
            table.set_metatable(Some(strict.clone()))?;
        }
        for table in [&globals, &for_loading, &strict].into_iter().chain(&lua.type_metatable::<LuaString>()) {
            freeze(table)?;
        }
        // Lets Luau look up `redis.call` and the like once, when it loads a script.
        globals.set_safeenv(true);
        let context = Rc::clone(context);
        let note_failure = lua.create_function(move |lua, error: Value| {
            context.note_failure(lua);
            Ok(error)
        })?;
        Ok(Sandbox { globals, for_loading, strict, parameters, note_failure })
    }

    /// The globals of one library while it is being loaded.
    pub(super) fn globals_for_loading(&self, lua: &Lua) -> mlua::Result<Table> {
        let globals = lua.create_table_from([("redis", &self.for_loading), ("server", &self.for_loading)])?;
        globals.set_metatable(Some(self.strict.clone()))?;
        globals.set_readonly(true);
        Ok(globals)
    }

    /// Gives the functions of a loaded library the globals of scripts.
    pub(super) fn end_loading(&self, globals: &Table) -> mlua::Result<()> {
        globals.set_readonly(false);
        let copied = self.globals.for_each(|name: Value, value: Value| globals.raw_set(name, value));
        globals.set_readonly(true);
        copied
    }
}

/// Makes a table read-only, with all tables in it.
fn freeze(table: &Table) -> mlua::Result<()> {
    table.set_readonly(true);
    table
        .for_each(|_: Value, value: Value| value.as_table().filter(|inner| !inner.is_readonly()).map_or(Ok(()), freeze))
}

fn strict(lua: &Lua, parameters: Table) -> mlua::Result<Table> {
    let index = lua.create_function(move |lua, (_, name): (Value, Value)| {
        let name = lua.coerce_string(name)?.map(|name| line_of(&name)).unwrap_or_default();
        match name.as_str() {
            "KEYS" if !parameters.is_empty() => parameters.raw_get::<Table>(1),
            "ARGV" if !parameters.is_empty() => parameters.raw_get(2),
            _ => Err(at_caller(lua, format!("Script attempted to access nonexistent global variable '{name:.128}'"))),
        }
    })?;
    lua.create_table_from([("__index", index)])
}

/// Adds the functions that behave differently in Redis' Lua 5.1.
fn add_replacements(lua: &Lua, globals: &Table) -> mlua::Result<()> {
    type Replacement = fn(&Lua, &Function, MultiValue) -> mlua::Result<MultiValue>;
    let replacements: [(&str, Replacement); 4] =
        [("pcall", pcall), ("xpcall", xpcall), ("tostring", tostring), ("collectgarbage", collect_garbage)];
    for (name, replacement) in replacements {
        let own: Function = lua.globals().raw_get(name)?;
        globals.raw_set(name, lua.create_function(move |lua, args| replacement(lua, &own, args))?)?;
    }
    let (for_text, for_reader) = (globals.clone(), globals.clone());
    let loadstring = move |lua: &Lua, source: LuaString| compile(lua, &source.as_bytes(), &for_text);
    globals.raw_set("loadstring", lua.create_function(loadstring)?)?;
    globals.raw_set("load", lua.create_function(move |lua, reader| load(lua, &reader, &for_reader))?)
}

/// As in Redis, the caller gets the text of an error reply, not its table.
fn pcall(lua: &Lua, own: &Function, args: MultiValue) -> mlua::Result<MultiValue> {
    let mut results: MultiValue = own.call(args)?;
    if results.len() == 2 && results[0] == Value::Boolean(false) {
        let error = for_lua(lua, std::mem::take(&mut results[1]))?;
        let line = error.as_table().map(|table| table.raw_get::<Value>("err")).transpose()?;
        results[1] = line.filter(Value::is_string).unwrap_or(error);
    }
    Ok(results)
}

fn xpcall(lua: &Lua, own: &Function, mut args: MultiValue) -> mlua::Result<MultiValue> {
    if let Some(Value::Function(handler)) = args.get_mut(1) {
        let inner = handler.clone();
        *handler = lua.create_function(move |lua, error| inner.call::<Value>(for_lua(lua, error)?))?;
    }
    own.call(args)
}

fn tostring(lua: &Lua, own: &Function, args: MultiValue) -> mlua::Result<MultiValue> {
    match args.front().and_then(number::of) {
        Some(number) => lua.pack_multi(number::print(number, number::DIGITS)),
        None => own.call(args),
    }
}

/// Ignores the options that would change the collector for later scripts.
fn collect_garbage(lua: &Lua, own: &Function, args: MultiValue) -> mlua::Result<MultiValue> {
    let option = args.front().and_then(Value::as_string).map(line_of);
    match option.as_deref() {
        Some("stop" | "restart" | "setpause" | "setstepmul") => lua.pack_multi(0),
        None | Some("collect") => own.call::<()>(args).and_then(|()| lua.pack_multi(0)),
        _ => own.call(args),
    }
}

/// Compiles the pieces that `reader` returns.
fn load(lua: &Lua, reader: &Function, globals: &Table) -> mlua::Result<MultiValue> {
    let mut source = Vec::new();
    while let Some(piece) = reader.call::<Option<LuaString>>(())?.filter(|piece| !piece.as_bytes().is_empty()) {
        source.extend_from_slice(&piece.as_bytes());
        if source.len() > crate::script::MAX_SOURCE {
            break;
        }
    }
    compile(lua, &source, globals)
}

/// Returns a function, or nil and a message.
fn compile(lua: &Lua, source: &[u8], globals: &Table) -> mlua::Result<MultiValue> {
    match Bytecode::compile(source) {
        Ok(code) => {
            let chunk = lua.load(&code.bytes[..]).set_mode(ChunkMode::Binary).set_name("=loadstring");
            lua.pack_multi(chunk.set_environment(globals.clone()).into_function()?)
        }
        Err(error) => lua.pack_multi((Value::Nil, format!("loadstring:{error}"))),
    }
}
