//! Passes values between Rust and Lua at a lower cost than mlua's general conversions.
//!
//! mlua gives each string that Rust sees a reference of its own. While a memory limit is set, it
//! also wraps each allocation in a protected call. Together, these take a third of a short script's
//! time.

use std::ffi::c_int;

use forebay_resp::Args;
use mlua::state::RawLua;
use mlua::{FromLuaMulti, Function, Lua, MultiValue, Table, Value, ffi};

/// The most bytes that Lua needs for one byte of RESP. A status of four bytes becomes a table.
const EXPANSION: usize = 64;

/// The arguments of a running [`function`], which are still on Lua's stack.
pub(crate) struct StackArgs {
    state: *mut ffi::lua_State,
    indices: std::ops::Range<c_int>,
}

/// One of [`StackArgs`].
pub(crate) enum StackValue<'s> {
    Text(&'s [u8]),
    Number(f64),
    Other,
}

/// Private, so that [`StackArgs`] exist only during a call.
struct Borrowed(StackArgs);

/// Creates a Lua function that reads its arguments in place.
pub(crate) fn function(
    lua: &Lua,
    run: impl Fn(&Lua, &StackArgs) -> mlua::Result<Value> + 'static,
) -> mlua::Result<Function> {
    lua.create_function(move |lua, Borrowed(args)| run(lua, &args))
}

/// Calls `function` as `xpcall` does, with a table for each of the `lists`. Meanwhile, these tables
/// are also the elements of `holder`, which has room for them. Returns false with the thrown value.
pub(crate) fn call(
    lua: &Lua,
    holder: &Table,
    handler: &Function,
    function: &Function,
    lists: &[Args<'_>],
) -> mlua::Result<(bool, Value)> {
    const HOLDER: c_int = 1;
    const HANDLER: c_int = 2;
    const FUNCTION: c_int = 3;
    let count = lists.len() as c_int;
    // SAFETY: the closure runs in a protected call, with the three values at these indices and 20
    // free places. It owns nothing that needs a drop, and cannot panic.
    unsafe {
        lua.exec_raw((holder, handler, function), |state| {
            for list in lists {
                ffi::lua_createtable(state, c_int::try_from(list.len()).unwrap_or(c_int::MAX), 0);
                for (index, text) in (1..).zip(list.iter()) {
                    ffi::lua_pushlstring(state, text.as_ptr().cast(), text.len());
                    ffi::lua_rawseti(state, -2, index);
                }
            }
            for index in 1..=count {
                ffi::lua_pushvalue(state, FUNCTION + index);
                ffi::lua_rawseti(state, HOLDER, index.into());
            }
            let status = ffi::lua_pcall(state, count, 1, HANDLER);
            ffi::lua_cleartable(state, HOLDER);
            ffi::lua_replace(state, HANDLER);
            ffi::lua_pushboolean(state, (status == ffi::LUA_OK).into());
            ffi::lua_replace(state, HOLDER);
        })
    }
}

/// Calls `convert`, which makes Lua values of this many bytes of RESP. If they are sure to fit, the
/// memory limit is off meanwhile. `convert` must not run Lua code.
pub(crate) fn converting<T>(lua: &Lua, bytes: usize, convert: impl FnOnce() -> mlua::Result<T>) -> mlua::Result<T> {
    let limit = lua.set_memory_limit(0)?;
    if bytes > limit.saturating_sub(lua.used_memory()) / EXPANSION {
        lua.set_memory_limit(limit)?;
    }
    let converted = convert();
    lua.set_memory_limit(limit)?;
    converted
}

impl StackArgs {
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = StackValue<'_>> {
        // SAFETY: the indices are those of the running function's arguments. These stay on the
        // stack until it returns, and Lua neither moves nor frees a string that is on a stack. With
        // the right type, none of these calls converts a value or raises an error.
        self.indices.clone().map(|index| unsafe {
            match ffi::lua_type(self.state, index) {
                ffi::LUA_TSTRING => {
                    let mut length = 0;
                    let text = ffi::lua_tolstring(self.state, index, &raw mut length);
                    StackValue::Text(std::slice::from_raw_parts(text.cast(), length))
                }
                ffi::LUA_TNUMBER => StackValue::Number(ffi::lua_tonumber(self.state, index)),
                _ => StackValue::Other,
            }
        })
    }
}

impl FromLuaMulti for Borrowed {
    fn from_lua_multi(_: MultiValue, _: &Lua) -> mlua::Result<Borrowed> {
        Err(mlua::Error::runtime("the arguments are not on the stack"))
    }

    unsafe fn from_stack_multi(count: c_int, lua: &RawLua) -> mlua::Result<Borrowed> {
        let state = lua.state();
        // SAFETY: mlua passes the running thread, with the arguments on top of its stack.
        let end = unsafe { ffi::lua_gettop(state) } + 1;
        Ok(Borrowed(StackArgs { state, indices: end - count..end }))
    }
}
