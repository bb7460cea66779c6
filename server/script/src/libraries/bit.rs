//! `bit`: operations on 32-bit integers.

use std::rc::Rc;

use mlua::{Lua, Table};

use super::{Builder, LibraryCall};
use crate::context::Context;

type Operation = fn(u32, u32) -> u32;

const FOLDS: [(&str, Operation); 3] = [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];

const SHIFTS: [(&str, Operation); 5] = [
    ("lshift", u32::wrapping_shl),
    ("rshift", u32::wrapping_shr),
    ("arshift", |bits, by| bits.cast_signed().wrapping_shr(by).cast_unsigned()),
    ("rol", u32::rotate_left),
    ("ror", u32::rotate_right),
];

pub(crate) fn library(lua: &Lua, context: &Rc<Context>) -> mlua::Result<Table> {
    let library = Builder::new(lua, context)?;
    library.add("tobit", |call| Ok(bits(&call, 1)?.cast_signed()))?;
    library.add("bnot", |call| Ok(!bits(&call, 1)?.cast_signed()))?;
    library.add("bswap", |call| Ok(bits(&call, 1)?.swap_bytes().cast_signed()))?;
    library.add("tohex", to_hex)?;
    for (name, fold) in FOLDS {
        library.add(name, move |call| {
            let with = |so_far, at| bits(&call, at).map(|next| fold(so_far, next));
            (2..=call.args.len()).try_fold(bits(&call, 1)?, with).map(u32::cast_signed)
        })?;
    }
    for (name, shift) in SHIFTS {
        library.add(name, move |call| Ok(shift(bits(&call, 1)?, bits(&call, 2)?).cast_signed()))?;
    }
    Ok(library.table)
}

/// Rounds an argument, and keeps its lowest 32 bits. Adding 2^52 + 2^51 moves them to the end of
/// the mantissa.
fn bits(call: &LibraryCall<'_>, at: usize) -> mlua::Result<u32> {
    Ok((call.number(at)? + 6_755_399_441_055_744.0).to_bits() as u32)
}

/// A negative number of digits asks for capitals.
fn to_hex(call: LibraryCall<'_>) -> mlua::Result<String> {
    let digits = if call.has(2) { bits(&call, 2)?.cast_signed() } else { 8 };
    let hex = format!("{:08x}", bits(&call, 1)?).split_off(8 - digits.unsigned_abs().min(8) as usize);
    Ok(if digits < 0 { hex.to_uppercase() } else { hex })
}
