//! The libraries that Redis adds to Lua.

pub(crate) mod bit;
pub(crate) mod cjson;
pub(crate) mod cmsgpack;
pub(crate) mod random;
pub(crate) mod redis;
pub(crate) mod structs;

use std::rc::Rc;

use mlua::{IntoLuaMulti, Lua, LuaString, MultiValue, Table, Value};

use crate::context::Context;
use crate::error::at_caller;
use crate::number;

/// The most values that one call returns, because they must fit on Lua's stack.
const MAX_VALUES: usize = 8000;

/// One call of a library function.
pub(crate) struct LibraryCall<'c> {
    lua: &'c Lua,
    context: &'c Context,
    name: &'static str,
    args: MultiValue,
}

/// A library that is being filled with functions.
struct Builder<'b> {
    lua: &'b Lua,
    context: &'b Rc<Context>,
    table: Table,
}

impl<'b> Builder<'b> {
    fn new(lua: &'b Lua, context: &'b Rc<Context>) -> mlua::Result<Builder<'b>> {
        Ok(Builder { lua, context, table: lua.create_table()? })
    }

    fn add<R: IntoLuaMulti>(
        &self,
        name: &'static str,
        run: impl Fn(LibraryCall<'_>) -> mlua::Result<R> + 'static,
    ) -> mlua::Result<()> {
        let context = Rc::clone(self.context);
        let function = move |lua: &Lua, args| run(LibraryCall { lua, context: &context, name, args });
        self.table.raw_set(name, self.lua.create_function(function)?)
    }
}

/// Arguments count from 1, and are converted as by Lua's own libraries.
impl LibraryCall<'_> {
    fn has(&self, at: usize) -> bool {
        self.args.get(at - 1).is_some_and(|value| !value.is_nil())
    }

    fn number(&self, at: usize) -> mlua::Result<f64> {
        let value = self.args.get(at - 1).unwrap_or(&Value::Nil);
        match number::of(value) {
            Some(number) => Ok(number),
            None => self.lua.coerce_number(value.clone())?.ok_or_else(|| self.wrong_type(at, "number")),
        }
    }

    fn string(&self, at: usize) -> mlua::Result<LuaString> {
        let value = self.args.get(at - 1).unwrap_or(&Value::Nil);
        match number::of(value) {
            Some(number) => self.lua.create_string(number::print(number, number::DIGITS)),
            None => value.as_string().cloned().ok_or_else(|| self.wrong_type(at, "string")),
        }
    }

    fn wrong_type(&self, at: usize, expected: &str) -> mlua::Error {
        self.bad_argument(
            at,
            &format!("{expected} expected, got {}", self.args.get(at - 1).map_or("no value", type_of)),
        )
    }

    fn bad_argument(&self, at: usize, reason: &str) -> mlua::Error {
        self.error(format!("bad argument #{at} to '{}' ({reason})", self.name))
    }

    fn error(&self, message: impl std::fmt::Display) -> mlua::Error {
        at_caller(self.lua, message)
    }
}

/// The name that Lua's `type` returns.
fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        other => other.type_name(),
    }
}
