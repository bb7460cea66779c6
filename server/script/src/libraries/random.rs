//! `math.random` and `math.randomseed` with Redis' generator, which is POSIX's `lrand48`.

use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;

use mlua::{Lua, Table};

use super::{Builder, LibraryCall};
use crate::context::Context;
use crate::number::low_bits;

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
const STATE_BITS: u64 = (1 << 48) - 1;

/// The lowest 16 bits of the state after a seed.
const BELOW_SEED: u64 = 0x330E;

/// The first state is random, because the interpreters of all threads and nodes would otherwise
/// repeat each other.
pub(crate) fn add_to(math: Table, lua: &Lua, context: &Rc<Context>) -> mlua::Result<()> {
    let (library, state) = (Builder { lua, context, table: math }, Rc::new(Cell::new(RandomState::new().hash_one(0))));
    let seeded = Rc::clone(&state);
    library.add("random", move |call| random(&call, &state))?;
    library.add("randomseed", move |call| {
        seeded.set(u64::from(low_bits(call.number(1)?).cast_unsigned()) << 16 | BELOW_SEED);
        Ok(())
    })
}

fn random(call: &LibraryCall<'_>, state: &Cell<u64>) -> mlua::Result<f64> {
    state.set(state.get().wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & STATE_BITS);
    let fraction = f64::from((state.get() >> 17) as i32 % i32::MAX) / f64::from(i32::MAX);
    let bound = |at| call.number(at).map(|number| f64::from(low_bits(number)));
    let (least, most) = match call.args.len() {
        0 => return Ok(fraction),
        1 => (1.0, bound(1)?),
        2 => (bound(1)?, bound(2)?),
        _ => return Err(call.error("wrong number of arguments")),
    };
    if least > most {
        return Err(call.bad_argument(call.args.len(), "interval is empty"));
    }
    Ok((fraction * (most - least + 1.0)).floor() + least)
}
