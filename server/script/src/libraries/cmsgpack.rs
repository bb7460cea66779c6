//! `cmsgpack`: MessagePack, without the types for binary data and extensions, as in Redis.

use std::rc::Rc;

use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::{Builder, LibraryCall, MAX_VALUES};
use crate::context::Context;
use crate::{MAX_DEPTH, number};

/// Tables that are nested more deeply are packed as nil, as in Redis.
const MAX_PACKED_DEPTH: usize = 16;

struct Packer<'p> {
    context: &'p Context,
    packed: Vec<u8>,
}

struct Unpacker<'u> {
    call: &'u LibraryCall<'u>,
    rest: &'u [u8],
}

pub(crate) fn library(lua: &Lua, context: &Rc<Context>) -> mlua::Result<Table> {
    let library = Builder::new(lua, context)?;
    library.add("pack", pack)?;
    library.add("unpack", |call| unpack(&call, 0.0, 0.0))?;
    library.add("unpack_one", |call| unpack(&call, 1.0, if call.has(2) { call.number(2)? } else { 0.0 }))?;
    library
        .add("unpack_limit", |call| unpack(&call, call.number(2)?, if call.has(3) { call.number(3)? } else { 0.0 }))?;
    library.table.raw_set("_NAME", "cmsgpack")?;
    library.table.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    Ok(library.table)
}

fn pack(call: LibraryCall<'_>) -> mlua::Result<LuaString> {
    if call.args.is_empty() {
        return Err(call.bad_argument(0, "MessagePack pack needs input."));
    }
    let mut packer = Packer { context: call.context, packed: Vec::new() };
    call.args.iter().try_for_each(|value| packer.value(value, 0))?;
    call.lua.create_string(packer.packed)
}

/// Without a limit and an offset, returns all values. Otherwise the next offset comes first, or -1
/// at the end.
fn unpack(call: &LibraryCall<'_>, limit: f64, offset: f64) -> mlua::Result<MultiValue> {
    let packed = call.string(1)?.as_bytes();
    if limit < 0.0 || offset < 0.0 {
        return Err(call.error(format!("Invalid request to unpack with offset of {offset} and limit of {limit}.")));
    }
    let too_far = || call.error(format!("Start offset {offset} greater than input length {}.", packed.len()));
    let mut unpacker = Unpacker { call, rest: packed.get(offset as usize..).ok_or_else(too_far)? };
    let (mut values, takes_all) = (MultiValue::new(), limit == 0.0 && offset == 0.0);
    while !unpacker.rest.is_empty() && (takes_all || values.len() < limit as usize) {
        if values.len() == MAX_VALUES {
            return Err(call.error("too many return values at once; use unpack_one or unpack_limit instead."));
        }
        values.push_back(unpacker.value(0)?);
    }
    if !takes_all {
        let next = if unpacker.rest.is_empty() { -1 } else { (packed.len() - unpacker.rest.len()) as i64 };
        values.push_front(Value::Integer(next));
    }
    Ok(values)
}

impl Packer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.context.step_of_output(self.packed.len())?;
        match (value, number::of(value)) {
            (_, Some(number)) => self.number(number),
            (Value::Boolean(flag), _) => self.packed.push(0xc2 + u8::from(*flag)),
            (Value::String(text), _) => self.string(&text.as_bytes()),
            (Value::Table(table), _) if depth < MAX_PACKED_DEPTH => return self.table(table, depth + 1),
            _ => self.packed.push(0xc0),
        }
        Ok(())
    }

    fn number(&mut self, number: f64) {
        match number::whole(number) {
            Some(integer @ -32..128) => self.packed.push(integer as u8),
            Some(integer) => {
                // A negative number needs a bit for its sign.
                let (kind, bits) = match integer {
                    ..0 => (0xd0, 65 - integer.leading_ones()),
                    _ => (0xcc, 64 - integer.leading_zeros()),
                };
                let width = bits.div_ceil(8).next_power_of_two();
                self.head(kind + width.ilog2() as u8, integer as u64, width as usize);
            }
            None if f64::from(number as f32) == number => self.head(0xca, (number as f32).to_bits().into(), 4),
            None => self.head(0xcb, number.to_bits(), 8),
        }
    }

    fn string(&mut self, text: &[u8]) {
        match text.len() as u64 {
            len @ ..32 => self.packed.push(0xa0 | len as u8),
            len @ ..0x100 => self.head(0xd9, len, 1),
            len @ ..0x1_0000 => self.head(0xda, len, 2),
            len => self.head(0xdb, len, 4),
        }
        self.packed.extend_from_slice(text);
    }

    /// A table is an array if its keys are exactly 1 to n.
    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let count = crate::replies::count_pairs(table)?;
        let is_array = table.sequence_values::<Value>().count() == count;
        let (short, long) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
        match count as u64 {
            count @ ..16 => self.packed.push(short | count as u8),
            count @ ..0x1_0000 => self.head(long, count, 2),
            count => self.head(long + 1, count, 4),
        }
        if is_array {
            return table.sequence_values().try_for_each(|value| self.value(&value?, depth));
        }
        table.for_each(|key, value| self.value(&key, depth).and_then(|()| self.value(&value, depth)))
    }

    /// Writes a kind, and the lowest `width` bytes of a number.
    fn head(&mut self, kind: u8, number: u64, width: usize) {
        self.packed.push(kind);
        self.packed.extend_from_slice(&number.to_be_bytes()[8 - width..]);
    }
}

impl<'u> Unpacker<'u> {
    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.call.context.step()?;
        let kind = self.take(1)?[0];
        Ok(match kind {
            ..0x80 | 0xe0.. => Value::Integer(kind.cast_signed().into()),
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(kind == 0xc3),
            0xca => Value::Number(f32::from_bits(self.unsigned(4)? as u32).into()),
            0xcb => Value::Number(f64::from_bits(self.unsigned(8)?)),
            0xcc..=0xcf => Value::Number(self.unsigned(1 << (kind - 0xcc))? as f64),
            0xd0..=0xd3 => {
                let width = 1 << (kind - 0xd0);
                let unused = 64 - 8 * width;
                Value::Number(((self.unsigned(width)? << unused).cast_signed() >> unused) as f64)
            }
            0xa0..0xc0 => self.string(u64::from(kind & 0x1f))?,
            0xd9..=0xdb => self.unsigned(1 << (kind - 0xd9)).and_then(|len| self.string(len))?,
            0x80..0xa0 => self.table(u64::from(kind & 0xf), kind < 0x90, depth)?,
            0xdc..=0xdf => self.unsigned(2 << (kind & 1)).and_then(|count| self.table(count, kind >= 0xde, depth))?,
            _ => return Err(self.call.error("Bad data format in input.")),
        })
    }

    fn string(&mut self, len: u64) -> mlua::Result<Value> {
        self.call.lua.create_string(self.take(len as usize)?).map(Value::String)
    }

    fn table(&mut self, count: u64, has_keys: bool, depth: usize) -> mlua::Result<Value> {
        if depth == MAX_DEPTH {
            return Err(self.call.error(format!("Input is nested more than {MAX_DEPTH} levels deep.")));
        }
        let table = self.call.lua.create_table()?;
        for index in 1..=count {
            let key = if has_keys { self.value(depth + 1)? } else { Value::Integer(index.cast_signed()) };
            table.raw_set(key, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn unsigned(&mut self, width: usize) -> mlua::Result<u64> {
        Ok(self.take(width)?.iter().fold(0, |high, byte| high << 8 | u64::from(*byte)))
    }

    fn take(&mut self, len: usize) -> mlua::Result<&'u [u8]> {
        self.rest.split_off(..len).ok_or_else(|| self.call.error("Missing bytes in input."))
    }
}
