//! `struct`: packs values into bytes by a format, as Roberto Ierusalimschy's library does on a
//! little-endian machine with 64 bits.

use std::rc::Rc;

use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::{Builder, LibraryCall, MAX_VALUES};
use crate::context::Context;
use crate::number;

/// The widest integer in bytes.
const MAX_INTEGER: usize = 32;

/// A format that is being read.
struct Format<'f> {
    call: &'f LibraryCall<'f>,
    rest: &'f [u8],
    is_big_endian: bool,
    alignment: usize,
}

/// An option that stands for bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Item {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of the given size. With size 0, its length is the value before it.
    Characters,
    /// A string that ends with a zero byte.
    Terminated,
}

pub(crate) fn library(lua: &Lua, context: &Rc<Context>) -> mlua::Result<Table> {
    let library = Builder::new(lua, context)?;
    library.add("pack", |call| pack(&call))?;
    library.add("unpack", |call| unpack(&call))?;
    library.add("size", |call| size(&call))?;
    Ok(library.table)
}

fn pack(call: &LibraryCall<'_>) -> mlua::Result<LuaString> {
    let (options, mut packed, mut at) = (call.string(1)?.as_bytes(), Vec::new(), 1);
    let mut format = Format::new(call, &options);
    while let Some((item, size, start)) = format.next(packed.len())? {
        packed.resize(start, 0);
        at += usize::from(item != Item::Padding);
        match item {
            Item::Padding => packed.push(0),
            Item::Signed | Item::Unsigned => {
                let number = call.number(at)?;
                let bits = if number < 0.0 { (number as i64).cast_unsigned() } else { number as u64 };
                format.put(&mut packed, bits, size);
            }
            Item::Float if size == 4 => format.put(&mut packed, (call.number(at)? as f32).to_bits().into(), size),
            Item::Float => format.put(&mut packed, call.number(at)?.to_bits(), size),
            Item::Characters | Item::Terminated => {
                let text = call.string(at)?.as_bytes();
                let part = if size == 0 { Some(&text[..]) } else { text.get(..size) };
                packed.extend_from_slice(part.ok_or_else(|| call.bad_argument(at + 1, "string too short"))?);
                packed.extend((item == Item::Terminated).then_some(0));
            }
        }
        call.context.step_of_output(packed.len())?;
    }
    call.lua.create_string(packed)
}

/// Returns the values, and then the position of the next byte.
fn unpack(call: &LibraryCall<'_>) -> mlua::Result<MultiValue> {
    let (options, data) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let first = if call.has(3) { call.number(3)? as usize } else { 1 };
    let mut at = first.checked_sub(1).ok_or_else(|| call.bad_argument(3, "offset must be 1 or greater"))?;
    let (mut format, mut values) = (Format::new(call, &options), MultiValue::new());
    let too_short = || call.bad_argument(2, "data string too short");
    while let Some((item, size, start)) = format.next(at)? {
        let rest = data.get(start..).ok_or_else(too_short)?;
        let size = match (item, size) {
            (Item::Characters, 0) => {
                let len = values.pop_back().as_ref().and_then(number::of).filter(|len| *len >= 0.0);
                len.ok_or_else(|| call.error("format 'c0' needs a previous size"))? as usize
            }
            (Item::Terminated, _) => {
                rest.iter().position(|byte| *byte == 0).ok_or_else(|| call.error("unfinished string in data"))?
            }
            _ => size,
        };
        values.extend(format.value(item, rest.get(..size).ok_or_else(too_short)?)?);
        at = start + size + usize::from(item == Item::Terminated);
        if values.len() > MAX_VALUES {
            return Err(call.error("stack overflow (too many results)"));
        }
    }
    values.push_back(Value::Number(at as f64 + 1.0));
    Ok(values)
}

fn size(call: &LibraryCall<'_>) -> mlua::Result<usize> {
    let (options, mut end) = (call.string(1)?.as_bytes(), 0);
    let mut format = Format::new(call, &options);
    while let Some((item, size, start)) = format.next(end)? {
        if size == 0 {
            let option = if item == Item::Terminated { "s" } else { "c0" };
            return Err(call.bad_argument(1, &format!("option '{option}' has no fixed size")));
        }
        end = start + size;
    }
    Ok(end)
}

impl<'f> Format<'f> {
    fn new(call: &'f LibraryCall<'f>, options: &'f [u8]) -> Format<'f> {
        Format { call, rest: options, is_big_endian: false, alignment: 1 }
    }

    /// The next item, its size, and its aligned position from `at` on.
    fn next(&mut self, at: usize) -> mlua::Result<Option<(Item, usize, usize)>> {
        while let Some(&option) = self.rest.split_off_first() {
            self.call.context.step()?;
            let Some((item, size)) = self.item(option)? else { continue };
            let alignment = if item == Item::Characters { 1 } else { size.clamp(1, self.alignment) };
            return Ok(Some((item, size, at.saturating_add(at.wrapping_neg() & (alignment - 1)))));
        }
        Ok(None)
    }

    /// `None` for an option that only changes how later items are stored.
    fn item(&mut self, option: u8) -> mlua::Result<Option<(Item, usize)>> {
        let integer = if option.is_ascii_lowercase() { Item::Signed } else { Item::Unsigned };
        match option {
            b'b' | b'B' => return Ok(Some((integer, 1))),
            b'h' | b'H' => return Ok(Some((integer, 2))),
            b'l' | b'L' | b'T' => return Ok(Some((integer, 8))),
            b'i' | b'I' => match self.number(4)? {
                size @ ..=MAX_INTEGER => return Ok(Some((integer, size))),
                size => {
                    return Err(self.call.error(format!("integral size {size} is larger than limit of {MAX_INTEGER}")));
                }
            },
            b'f' => return Ok(Some((Item::Float, 4))),
            b'd' => return Ok(Some((Item::Float, 8))),
            b'x' => return Ok(Some((Item::Padding, 1))),
            b'c' => return Ok(Some((Item::Characters, self.number(1)?))),
            b's' => return Ok(Some((Item::Terminated, 0))),
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => match self.number(8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                other => return Err(self.call.error(format!("alignment {other} is not a power of 2"))),
            },
            _ => return Err(self.call.bad_argument(1, &format!("invalid format option '{}'", char::from(option)))),
        }
        Ok(None)
    }

    /// The number behind an option.
    fn number(&mut self, default: usize) -> mlua::Result<usize> {
        let len = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let digits = self.rest.split_off(..len).unwrap_or_default();
        match String::from_utf8_lossy(digits).parse::<i32>() {
            _ if digits.is_empty() => Ok(default),
            Ok(number) => Ok(number as usize),
            Err(_) => Err(self.call.error("integral size overflow")),
        }
    }

    fn put(&self, packed: &mut Vec<u8>, bits: u64, size: usize) {
        let start = packed.len();
        packed.extend(bits.to_le_bytes().into_iter().chain(std::iter::repeat(0)).take(size));
        if self.is_big_endian {
            packed[start..].reverse();
        }
    }

    fn value(&self, item: Item, bytes: &[u8]) -> mlua::Result<Option<Value>> {
        let append = |high: u64, byte: &u8| high << 8 | u64::from(*byte);
        let bits = || if self.is_big_endian { bytes.iter().fold(0, append) } else { bytes.iter().rfold(0, append) };
        let unused = 64 - 8 * bytes.len().clamp(1, 8);
        Ok(Some(match item {
            Item::Padding => return Ok(None),
            Item::Unsigned => Value::Number(bits() as f64),
            Item::Signed => Value::Number(((bits() << unused).cast_signed() >> unused) as f64),
            Item::Float if bytes.len() == 4 => Value::Number(f32::from_bits(bits() as u32).into()),
            Item::Float => Value::Number(f64::from_bits(bits())),
            Item::Characters | Item::Terminated => Value::String(self.call.lua.create_string(bytes)?),
        }))
    }
}
