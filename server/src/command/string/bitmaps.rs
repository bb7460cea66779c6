//! Commands that use strings as arrays of bits.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use forebay_store::{Expiry, Keyspace, parse_integer};

use super::bits;
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::argument::index_range::IndexRange;
use crate::command::call::Call;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Spec};
use crate::keyspace::upkeep::reserve;
use crate::node::Node;

const READ: &[KeySpec] = &[KeySpec::one(KeyUse::RO.union(KeyUse::ACCESS))];
const GROW: Flags = Flags::WRITE.union(Flags::DENYOOM);

pub(crate) static TABLE: &[Spec] = &[
    Spec::new("bitcount", -2, Flags::READONLY, Categories::BITMAP)
        .keys(READ)
        .load(Load::OnMiss)
        .on_keys(bitcount)
        .docs(
            "bitmap",
            "2.6.0",
            "O(N), N being the length of the string, or of the range",
            "Counts the set bits of a string.",
            "key [start end [BYTE | BIT]]",
        ),
    // BITOP reads its sources and writes the destination in one run. A missing source counts as an
    // empty string, so the run writes even if the cache lacks a source. `Load::OnMiss` would
    // discard such a run, load the source, and repeat the run. But a run that has written cannot be
    // discarded, so missing sources are loaded before it.
    Spec::new("bitop", -4, GROW, Categories::BITMAP)
        .keys(&[
            KeySpec::range(KeyUse::OW.union(KeyUse::UPDATE), 2, 0, 1),
            KeySpec::range(KeyUse::RO.union(KeyUse::ACCESS), 3, -1, 1),
        ])
        .load(Load::AllBefore)
        .event(Classes::STRING, "set")
        .on_keys(bitop)
        .differs("Refused if a group [writes](writes.md) the destination to the SQL database.")
        .docs(
            "bitmap",
            "2.6.0",
            "O(N), N being the length of the longest string, times the number of strings",
            "Combines the bits of strings and stores the result.",
            "<AND | OR | XOR | NOT> destkey key [key ...]",
        ),
    Spec::new("bitpos", -3, Flags::READONLY, Categories::BITMAP).keys(READ).load(Load::OnMiss).on_keys(bitpos).docs(
        "bitmap",
        "2.8.7",
        "O(N), N being the length of the string, or of the range",
        "Returns the position of the first set or clear bit of a string.",
        "key bit [start [end [BYTE | BIT]]]",
    ),
    Spec::new("getbit", 3, Flags::READONLY.union(Flags::FAST), Categories::BITMAP)
        .keys(READ)
        .load(Load::OnMiss)
        .on_keys(getbit)
        .docs("bitmap", "2.2.0", "O(1)", "Returns a bit of a string.", "key offset"),
    Spec::new("setbit", 4, GROW, Categories::BITMAP)
        .keys(&[KeySpec::one(KeyUse::RW.union(KeyUse::ACCESS).union(KeyUse::UPDATE))])
        .load(Load::Before)
        .on_keys(setbit)
        .docs(
            "bitmap",
            "2.2.0",
            "O(1), or O(N) where the string grows to the length N",
            "Sets a bit of a string, and returns the old bit. The string grows as needed.",
            "key offset value",
        ),
];

fn setbit(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let offset = bit_offset(call.node, call.arg(2))?;
    let on = match parse_integer(call.arg(3)) {
        Some(bit @ (0 | 1)) => bit == 1,
        _ => return Err(CommandError::text("ERR bit is not an integer or out of range")),
    };
    let (byte, mask) = place_of(offset);
    let mut room = call.room();
    if byte >= reserve::STEP {
        room.take(byte.saturating_sub(keyspace.peek(&call.keys[0]).map_or(0, |entry| entry.value().size())))?;
    }
    let was = keyspace.update_string(&call.keys[0], true, |string| {
        if string.len() <= byte {
            string.resize(byte + 1);
        }
        let was = string.as_slice()[byte] & mask != 0;
        if was != on {
            string.as_mut_slice()[byte] ^= mask;
        }
        was
    })?;
    call.reply.integer(i64::from(was == Some(true)));
    Ok(())
}

fn getbit(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (byte, mask) = place_of(bit_offset(call.node, call.arg(2))?);
    let is_set = keyspace.read_string(&call.keys[0])?.is_some_and(|string| {
        let mut scratch = Vec::new();
        string.as_bytes(&mut scratch).get(byte).is_some_and(|bits| bits & mask != 0)
    });
    call.reply.integer(i64::from(is_set));
    Ok(())
}

/// The byte that has this bit, and the mask of the bit in that byte.
fn place_of(bit: usize) -> (usize, u8) {
    (bit / 8, 0x80 >> (bit % 8))
}

/// Parses the offset of a bit. The bit must lie within the longest string that is allowed.
///
/// # Errors
/// When the offset is not an integer, negative or too large.
pub(super) fn bit_offset(node: &Node, text: &[u8]) -> Result<usize, CommandError> {
    checked_bit_offset(node, parse_integer(text))
}

/// Like [`bit_offset`], for a number that was parsed already. `None` means that it was not an
/// integer.
pub(super) fn checked_bit_offset(node: &Node, offset: Option<i64>) -> Result<usize, CommandError> {
    let most_bytes = node.settings.proto_max_bulk_len.load(Relaxed);
    offset
        .and_then(|offset| usize::try_from(offset).ok())
        .filter(|offset| offset / 8 < most_bytes)
        .ok_or(CommandError::text("ERR bit offset is not an integer or out of range"))
}

/// The unit of the positions in a range.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Byte,
    Bit,
}

impl Unit {
    /// Parses argument `at`. If it is missing, the positions count bytes.
    fn parse(call: &Call<'_>, at: usize) -> Result<Unit, CommandError> {
        match call.args.get(at) {
            None => Ok(Unit::Byte),
            Some(word) if word.eq_ignore_ascii_case(b"BYTE") => Ok(Unit::Byte),
            Some(word) if word.eq_ignore_ascii_case(b"BIT") => Ok(Unit::Bit),
            Some(_) => Err(CommandError::Syntax),
        }
    }

    /// The bits that the range covers in a string of `len` bytes.
    fn bits_within(self, range: IndexRange, len: usize) -> Range<usize> {
        match self {
            Unit::Bit => range.within(len * 8).unwrap_or_default(),
            Unit::Byte => range.within(len).map_or(0..0, |bytes| bytes.start * 8..bytes.end * 8),
        }
    }
}

const WHOLE: IndexRange = IndexRange { start: 0, end: -1 };

fn bitcount(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    // As in Redis, the other arguments are checked only if the key has a string.
    let count = match keyspace.read_string(&call.keys[0])? {
        Some(string) => count_ones(call, string.as_bytes(&mut Vec::new()))?,
        None => 0,
    };
    call.reply.integer(count as i64);
    Ok(())
}

fn count_ones(call: &Call<'_>, bytes: &[u8]) -> Result<u64, CommandError> {
    let range = match call.args.len() {
        2 => WHOLE,
        4 | 5 => IndexRange::parse(call, 2)?,
        _ => return Err(CommandError::Syntax),
    };
    if range.is_reversed_from_the_end() {
        return Ok(0);
    }
    Ok(bits::count_ones(bytes, Unit::parse(call, 4)?.bits_within(range, bytes.len())))
}

/// The arguments of BITPOS.
struct Search {
    wanted: bool,
    range: IndexRange,
    unit: Unit,
    /// True if the request gives an end. Without an end, the string counts as followed by zeros, so
    /// a search for a zero finds one, unless the range is empty.
    ends: bool,
}

impl Search {
    fn parse(call: &Call<'_>, wanted: bool) -> Result<Search, CommandError> {
        let (range, unit) = match call.args.len() {
            3 => (WHOLE, Unit::Byte),
            4 => (IndexRange { start: call.integer(3)?, ..WHOLE }, Unit::Byte),
            5 | 6 => {
                let start = call.integer(3)?;
                let unit = Unit::parse(call, 5)?;
                (IndexRange { start, end: call.integer(4)? }, unit)
            }
            _ => return Err(CommandError::Syntax),
        };
        Ok(Search { wanted, range, unit, ends: call.args.len() > 4 })
    }

    fn run(&self, bytes: &[u8]) -> Option<usize> {
        let range = self.unit.bits_within(self.range, bytes.len());
        let behind = (!range.is_empty() && !self.wanted && !self.ends).then_some(range.end);
        bits::first(bytes, range, self.wanted).or(behind)
    }
}

fn bitpos(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let wanted = match call.integer(2)? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err(CommandError::text("ERR The bit argument must be 1 or 0.")),
    };
    // As in Redis, the other arguments are checked only if the key has a string.
    let position = match keyspace.read_string(&call.keys[0])? {
        Some(string) => Search::parse(call, wanted)?.run(string.as_bytes(&mut Vec::new())),
        // A missing key counts as zeros, for any range.
        None => (!wanted).then_some(0),
    };
    call.reply.integer(position.map_or(-1, |position| position as i64));
    Ok(())
}

/// The operation of BITOP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
}

impl Operation {
    fn named(word: &[u8]) -> Option<Operation> {
        match word {
            word if word.eq_ignore_ascii_case(b"AND") => Some(Operation::And),
            word if word.eq_ignore_ascii_case(b"OR") => Some(Operation::Or),
            word if word.eq_ignore_ascii_case(b"XOR") => Some(Operation::Xor),
            word if word.eq_ignore_ascii_case(b"NOT") => Some(Operation::Not),
            _ => None,
        }
    }

    /// Combines the result so far with another string. The shorter one is extended with zeros.
    fn combine(self, combined: &mut Vec<u8>, string: &[u8]) {
        if combined.len() < string.len() {
            combined.resize(string.len(), 0);
        }
        let (shared, beyond) = combined.split_at_mut(string.len());
        let pairs = shared.iter_mut().zip(string);
        match self {
            Operation::And => {
                pairs.for_each(|(combined, byte)| *combined &= byte);
                beyond.fill(0);
            }
            Operation::Or => pairs.for_each(|(combined, byte)| *combined |= byte),
            Operation::Xor => pairs.for_each(|(combined, byte)| *combined ^= byte),
            Operation::Not => pairs.for_each(|(combined, byte)| *combined = !byte),
        }
    }
}

fn bitop(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let operation = Operation::named(call.arg(1)).ok_or(CommandError::Syntax)?;
    let (destination, sources) = (&call.keys[0], &call.keys[1..]);
    if operation == Operation::Not && sources.len() != 1 {
        return Err(CommandError::text("ERR BITOP NOT must be called with a single source key."));
    }
    let (mut combined, mut scratch, mut room) = (Vec::new(), Vec::new(), call.room());
    for (nth, source) in sources.iter().enumerate() {
        let string = keyspace.read_string(source)?;
        let bytes = string.as_ref().map_or(&[][..], |string| string.as_bytes(&mut scratch));
        room.take(bytes.len().saturating_sub(combined.len()))?;
        match (nth, operation) {
            (0, Operation::And | Operation::Or | Operation::Xor) => combined.extend_from_slice(bytes),
            _ => operation.combine(&mut combined, bytes),
        }
    }
    let length = combined.len();
    if length == 0 {
        keyspace.remove(destination);
    } else {
        keyspace.set_built(destination, combined, Expiry::None);
    }
    call.reply.integer(length as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shorter_string_is_extended_with_zeros() {
        let combine = |operation: Operation, strings: [&[u8]; 2]| {
            let mut combined = strings[0].to_vec();
            operation.combine(&mut combined, strings[1]);
            combined
        };
        let (long, short): (&[u8], &[u8]) = (&[0xff, 0xf0, 0x0f], &[0x3c]);
        for strings in [[long, short], [short, long]] {
            assert_eq!(combine(Operation::And, strings), [0x3c, 0, 0]);
            assert_eq!(combine(Operation::Or, strings), [0xff, 0xf0, 0x0f]);
            assert_eq!(combine(Operation::Xor, strings), [0xc3, 0xf0, 0x0f]);
        }
        assert_eq!(combine(Operation::Not, [&[], long]), [0, 0x0f, 0xf0]);
    }

    #[test]
    fn a_search_without_an_end_finds_the_zero_after_the_string() {
        let search = |wanted, ends| Search { wanted, range: WHOLE, unit: Unit::Byte, ends };
        assert_eq!(search(false, false).run(&[0xff; 3]), Some(24));
        assert_eq!(search(false, true).run(&[0xff; 3]), None);
        assert_eq!(search(true, false).run(&[0; 3]), None);
        assert_eq!(search(false, false).run(&[]), None);
    }
}
