//! Makes Luau's library functions read integers as Redis' Lua 5.1 does.
//!
//! Luau converts a number straight to 32 bits, so the result for a larger one depends on the CPU.
//! Lua 5.1 reads positions in strings with 64 bits, and keeps the lowest 32 bits of other integers.
//! Each wrapper replaces such arguments on the stack, and then runs Luau's function in its own
//! frame. That costs no second call.

use std::ffi::{CStr, c_int};
use std::ptr;

use mlua::{Function, Lua, Table, ffi};

use crate::context::Context;
use crate::number;

/// A function, and the places of its integer arguments.
struct Wrapped {
    library: &'static str,
    name: &'static CStr,
    places: &'static [c_int],
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Plain,
    /// Positions in the string that is the first argument.
    Positions,
    /// Every argument is an integer.
    All,
    /// The last argument is a value, even in the place of an integer.
    BeforeValue,
    /// The first and the last index of the results.
    Results,
}

static WRAPPED: [Wrapped; 16] = [
    Wrapped::new("string", c"byte", &[2, 3], Kind::Positions),
    Wrapped::new("string", c"find", &[3], Kind::Positions),
    Wrapped::new("string", c"match", &[3], Kind::Positions),
    Wrapped::new("string", c"sub", &[2, 3], Kind::Positions),
    Wrapped::new("string", c"char", &[], Kind::All),
    Wrapped::new("string", c"gsub", &[4], Kind::Plain),
    Wrapped::new("string", c"rep", &[2], Kind::Plain),
    Wrapped::new("table", c"concat", &[3, 4], Kind::Plain),
    Wrapped::new("table", c"insert", &[2], Kind::BeforeValue),
    Wrapped::new("table", c"remove", &[2], Kind::Plain),
    Wrapped::new("table", c"unpack", &[2, 3], Kind::Results),
    Wrapped::new("math", c"ldexp", &[2], Kind::Plain),
    Wrapped::new("_G", c"error", &[2], Kind::Plain),
    Wrapped::new("_G", c"select", &[1], Kind::Plain),
    Wrapped::new("_G", c"tonumber", &[2], Kind::Plain),
    Wrapped::new("_G", c"unpack", &[2, 3], Kind::Results),
];

/// Replaces the functions in the interpreter's own globals.
///
/// # Safety
/// `context` must stay in place for as long as the interpreter runs code.
pub(super) unsafe fn wrap_all(lua: &Lua, context: &Context) -> mlua::Result<()> {
    for wrapped in &WRAPPED {
        let (library, name) = (lua.globals().raw_get::<Table>(wrapped.library)?, wrapped.name.to_string_lossy());
        let own: Function = library.raw_get(&*name)?;
        // SAFETY: the closure runs in a protected call with `own` on the stack, and owns nothing.
        // The name is static.
        let wrapper: Function = unsafe {
            lua.exec_raw(own, |state| {
                ffi::lua_pushlightuserdata(state, ptr::from_ref(wrapped).cast_mut().cast());
                ffi::lua_pushlightuserdata(state, ptr::from_ref(context).cast_mut().cast());
                ffi::lua_pushcclosured(state, call, wrapped.name.as_ptr(), 3);
            })?
        };
        library.raw_set(&*name, wrapper)?;
    }
    Ok(())
}

unsafe extern "C-unwind" fn call(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the upvalues are those of `wrap_all`, and scripts cannot reach them. Luau's functions
    // have no upvalues, and do not yield. A C function has 20 free places on its stack. No value
    // here needs a drop after an error.
    unsafe {
        let wrapped = &*ffi::lua_tolightuserdata(state, ffi::lua_upvalueindex(2)).cast::<Wrapped>();
        let context = &*ffi::lua_tolightuserdata(state, ffi::lua_upvalueindex(3)).cast::<Context>();
        let count = ffi::lua_gettop(state);
        for place in (1..=count).filter(|place| wrapped.is_integer(*place, count)) {
            // A value that is no number gives 0, and so stays for Luau's error.
            let given = ffi::lua_tonumber(state, place);
            let read = if wrapped.kind == Kind::Positions {
                let mut length = 0;
                ffi::lua_tolstring(state, 1, &raw mut length);
                (number::truncated(given) as f64).clamp(-1.0 - length as f64, 1.0 + length as f64)
            } else {
                number::low_bits(given).into()
            };
            if read != given {
                ffi::lua_pushnumber(state, read);
                ffi::lua_replace(state, place);
            }
        }
        let limit = context.unpack_limit.get();
        if wrapped.kind == Kind::Results && limit > 0 && ffi::lua_type(state, 1) == ffi::LUA_TTABLE {
            let last = ffi::luaL_optinteger_(state, 3, ffi::lua_objlen_(state, 1));
            let results = i64::from(last) - i64::from(ffi::luaL_optinteger_(state, 2, 1)) + 1;
            if results + i64::from(count) > i64::from(limit) {
                ffi::luaL_error(state, c"too many results to unpack".as_ptr());
            }
        }
        match ffi::lua_tocfunction(state, ffi::lua_upvalueindex(1)) {
            Some(own) => own(state),
            None => ffi::luaL_error(state, c"internal error".as_ptr()),
        }
    }
}

impl Wrapped {
    const fn new(library: &'static str, name: &'static CStr, places: &'static [c_int], kind: Kind) -> Wrapped {
        Wrapped { library, name, places, kind }
    }

    fn is_integer(&self, place: c_int, arguments: c_int) -> bool {
        self.kind == Kind::All || self.places.contains(&place) && (self.kind != Kind::BeforeValue || place < arguments)
    }
}
