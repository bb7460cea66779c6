//! `cjson`: JSON, as Lua CJSON 2.1 reads and writes it.

mod decode;
mod encode;

use std::rc::Rc;

use mlua::{Lua, Table, Value};

use super::{Builder, LibraryCall};
use crate::context::Context;
use crate::error::line_of;
use crate::{MAX_DEPTH, number};

/// The settings that a script has chosen.
#[derive(Clone, Copy)]
pub(crate) struct JsonSettings {
    encode_depth: usize,
    decode_depth: usize,
    digits: usize,
    /// An array is too sparse if its length is above `safe`, and above `ratio` times its values.
    sparse_ratio: usize,
    sparse_safe: usize,
    /// Such an array becomes an object, and not an error.
    converts_sparse: bool,
    keeps_buffer: bool,
    encodes_invalid: InvalidNumbers,
    decodes_invalid: bool,
}

/// How infinities and NaN are written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InvalidNumbers {
    Refused,
    AsText,
    AsNull,
}

impl Default for JsonSettings {
    fn default() -> JsonSettings {
        JsonSettings {
            encode_depth: MAX_DEPTH,
            decode_depth: MAX_DEPTH,
            digits: number::DIGITS,
            sparse_ratio: 2,
            sparse_safe: 10,
            converts_sparse: false,
            keeps_buffer: true,
            encodes_invalid: InvalidNumbers::Refused,
            decodes_invalid: true,
        }
    }
}

pub(crate) fn library(lua: &Lua, context: &Rc<Context>) -> mlua::Result<Table> {
    let library = Builder::new(lua, context)?;
    library.add("encode", |call| only_argument(&call).and_then(|()| encode::encode(&call)))?;
    library.add("decode", |call| only_argument(&call).and_then(|()| decode::decode(&call)))?;
    library.add("encode_max_depth", |call| size(&call, 1, 1..=usize::MAX, |json| &mut json.encode_depth))?;
    library.add("decode_max_depth", |call| size(&call, 1, 1..=usize::MAX, |json| &mut json.decode_depth))?;
    library.add("encode_number_precision", |call| size(&call, 1, 1..=number::DIGITS, |json| &mut json.digits))?;
    library.add("encode_keep_buffer", |call| switch(&call, |json| &mut json.keeps_buffer))?;
    library.add("decode_invalid_numbers", |call| switch(&call, |json| &mut json.decodes_invalid))?;
    library.add("encode_invalid_numbers", invalid_numbers)?;
    library.add("encode_sparse_array", |call| {
        let converts = switch(&call, |json| &mut json.converts_sparse)?;
        let ratio = size(&call, 2, 0..=usize::MAX, |json| &mut json.sparse_ratio)?;
        Ok((converts, ratio, size(&call, 3, 0..=usize::MAX, |json| &mut json.sparse_safe)?))
    })?;
    let same = library.table.clone();
    library.add("new", move |_| Ok(same.clone()))?;
    library.table.raw_set("null", Value::NULL)?;
    library.table.raw_set("_NAME", "cjson")?;
    library.table.raw_set("_VERSION", "2.1.0")?;
    Ok(library.table)
}

fn only_argument(call: &LibraryCall<'_>) -> mlua::Result<()> {
    if call.args.len() == 1 { Ok(()) } else { Err(call.bad_argument(1, "expected 1 argument")) }
}

/// Changes a setting if there is a new value, and returns the setting.
fn setting<T: Copy>(call: &LibraryCall<'_>, new: Option<T>, field: fn(&mut JsonSettings) -> &mut T) -> T {
    let mut settings = call.context.json.get();
    let value = new.unwrap_or(*field(&mut settings));
    *field(&mut settings) = value;
    call.context.json.set(settings);
    value
}

fn size(
    call: &LibraryCall<'_>,
    at: usize,
    range: std::ops::RangeInclusive<usize>,
    field: fn(&mut JsonSettings) -> &mut usize,
) -> mlua::Result<usize> {
    let new = call.has(at).then(|| call.number(at)).transpose()?;
    if new.is_some_and(|new| new < 0.0 || !range.contains(&(new as usize))) {
        let most = (*range.end()).min(i32::MAX as usize);
        return Err(call.bad_argument(at, &format!("expected integer between {} and {most}", range.start())));
    }
    Ok(setting(call, new.map(|new| new as usize), field))
}

fn switch(call: &LibraryCall<'_>, field: fn(&mut JsonSettings) -> &mut bool) -> mlua::Result<bool> {
    Ok(setting(call, on_or_off(call)?, field))
}

fn on_or_off(call: &LibraryCall<'_>) -> mlua::Result<Option<bool>> {
    match call.args.front() {
        None | Some(Value::Nil) => Ok(None),
        Some(Value::Boolean(is_on)) => Ok(Some(*is_on)),
        Some(_) => match line_of(&call.string(1)?).as_str() {
            word @ ("on" | "off") => Ok(Some(word == "on")),
            word => Err(call.bad_argument(1, &format!("invalid option '{word}'"))),
        },
    }
}

fn invalid_numbers(call: LibraryCall<'_>) -> mlua::Result<Value> {
    let new = match call.args.front().and_then(Value::as_string) {
        Some(word) if word == "null" => Some(InvalidNumbers::AsNull),
        _ => on_or_off(&call)?.map(|is_on| if is_on { InvalidNumbers::AsText } else { InvalidNumbers::Refused }),
    };
    match setting(&call, new, |json| &mut json.encodes_invalid) {
        InvalidNumbers::AsNull => call.lua.pack("null"),
        other => Ok(Value::Boolean(other == InvalidNumbers::AsText)),
    }
}
