//! A code for short JSON rows that all have the same field names.
//!
//! zstd spends a few bytes on each name, and has one table of frequencies for all values. This code
//! stores no name. It has a prefix code for each *context*: a column, and the previous byte of its
//! value. So a row takes about half as much as with zstd's dictionary.
//!
//! Any bytes can be encoded, because each context has an escape for the symbols that it lacks.

use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The code is decoded one byte at a time. So zstd is several times faster for a longer value.
pub(super) const LONGEST_ROW: usize = 1024;

/// Further names count as a part of the last column's value.
const MAX_NAMES: usize = 96;

/// A name is left out if more than one sample in this many lacks it.
const MISSING_SHARE: usize = 16;

/// The most slots of all contexts. They take 128 KiB.
const MAX_SLOTS: usize = 1 << 16;

/// The symbols besides the bytes. After `NEXT_NAME`, the next name and its column follow. After
/// `ESCAPE`, a symbol follows in [`SYMBOL_BITS`] bits.
const NEXT_NAME: u16 = 256;
const ESCAPE: u16 = 257;
const SYMBOL_BITS: u32 = 9;

/// A context with 2ⁿ symbols has code words of at most n plus this many bits. Each further bit would
/// double the context's slots.
const SPARE_BITS: u32 = 2;

/// The code that was learned from some rows.
pub(super) struct RowCode {
    /// Each with its punctuation, such as `,"price":`. Column `n` is the text before name `n`.
    names: Vec<Box<[u8]>>,
    /// By column, and by previous byte.
    contexts: Vec<[CodeContext; 256]>,
    slots: Vec<CodeSlot>,
}

/// The place of a context's decoding table in the slots. The table has a slot for each value of the
/// next `bits` bits. The default context has one slot, which is an escape of no bits.
#[derive(Clone, Copy, Default)]
struct CodeContext {
    start: u16,
    bits: u8,
}

/// A symbol, and above it the length of its code word. The slots of a symbol are neighbours.
#[derive(Clone, Copy)]
struct CodeSlot(u16);

impl RowCode {
    /// `None` if the code would take too much memory.
    pub(super) fn learn(samples: &[&[u8]]) -> Option<RowCode> {
        let names = common_names(samples)?;
        let mut counts = BTreeMap::<(usize, u8), BTreeMap<u16, u32>>::new();
        for sample in samples {
            split(&names, sample, |column, previous, symbol| {
                *counts.entry((column, previous)).or_default().entry(symbol).or_default() += 1;
            });
        }
        let mut contexts = vec![[CodeContext::default(); 256]; names.len() + 1];
        let mut slots = vec![CodeSlot::new(ESCAPE, 0)];
        for ((column, previous), counts) in counts {
            let (start, table) = (u16::try_from(slots.len()).ok()?, decoding_table(counts));
            contexts[column][usize::from(previous)] = CodeContext { start, bits: table.len().ilog2() as u8 };
            slots.extend(table);
        }
        slots.shrink_to_fit();
        (slots.len() <= MAX_SLOTS).then_some(RowCode { names, contexts, slots })
    }

    pub(super) fn allocated(&self) -> usize {
        let names: usize = self.names.iter().map(|name| size_of_val(name) + name.len()).sum();
        names + size_of_val(&self.contexts[..]) + size_of_val(&self.slots[..])
    }

    pub(super) fn encode(&self, row: &[u8], out: &mut Vec<u8>) {
        let mut writer = BitWriter { out, pending: 0, count: 0 };
        split(&self.names, row, |column, previous, symbol| {
            let context = self.contexts[column][usize::from(previous)];
            if let Some((word, len)) = self.word_of(context, symbol) {
                return writer.put(word, len);
            }
            let (word, len) = self.word_of(context, ESCAPE).expect("each context has an escape");
            writer.put(word, len);
            writer.put(symbol.into(), SYMBOL_BITS);
        });
        writer.put(0, 7);
    }

    /// `len` is that of the row.
    pub(super) fn decode(&self, bytes: &[u8], len: usize) -> Vec<u8> {
        let (mut row, mut reader) = (Vec::with_capacity(len), BitReader { bytes, pending: 0, count: 0 });
        let (mut column, mut previous) = (0, 0);
        while row.len() < len {
            let CodeContext { start, bits } = self.contexts[column][usize::from(previous)];
            reader.fill();
            let slot = self.slots[usize::from(start) + reader.peek(bits.into())];
            reader.skip(slot.len());
            let mut symbol = slot.symbol();
            if symbol == ESCAPE {
                symbol = reader.peek(SYMBOL_BITS) as u16;
                reader.skip(SYMBOL_BITS);
            }
            if symbol == NEXT_NAME {
                row.extend_from_slice(&self.names[column]);
                (column, previous) = (column + 1, 0);
            } else {
                previous = symbol as u8;
                row.push(previous);
            }
        }
        row
    }

    /// The symbol's code word and its length. The frequent symbols come first in a table.
    fn word_of(&self, context: CodeContext, symbol: u16) -> Option<(u32, u32)> {
        let bits = u32::from(context.bits);
        let (table, mut at) = (&self.slots[usize::from(context.start)..][..1 << bits], 0);
        loop {
            let slot = table.get(at)?;
            if slot.symbol() == symbol {
                return Some((at as u32 >> (bits - slot.len()), slot.len()));
            }
            at += 1 << (bits - slot.len());
        }
    }
}

impl CodeSlot {
    fn new(symbol: u16, len: u32) -> CodeSlot {
        CodeSlot(symbol | (len as u16) << SYMBOL_BITS)
    }

    fn symbol(self) -> u16 {
        self.0 & ((1 << SYMBOL_BITS) - 1)
    }

    fn len(self) -> u32 {
        u32::from(self.0 >> SYMBOL_BITS)
    }
}

/// Visits the row's symbols, each with its column and the previous byte.
fn split(names: &[Box<[u8]>], mut rest: &[u8], mut visit: impl FnMut(usize, u8, u16)) {
    for column in 0.. {
        let name = names.get(column).and_then(|name| Some((find(rest, name)?, name.len())));
        let mut previous = 0;
        for &byte in &rest[..name.map_or(rest.len(), |(at, _)| at)] {
            visit(column, previous, byte.into());
            previous = byte;
        }
        let Some((at, len)) = name else { return };
        visit(column, previous, NEXT_NAME);
        rest = &rest[at + len..];
    }
}

fn find(text: &[u8], name: &[u8]) -> Option<usize> {
    text.windows(name.len()).position(|window| window[0] == name[0] && window == name)
}

/// The names of the first sample that nearly all others have, too, in the same order.
fn common_names(samples: &[&[u8]]) -> Option<Vec<Box<[u8]>>> {
    let (first, mut rests, mut names) = (*samples.first()?, samples.to_vec(), Vec::new());
    for name in (0..first.len()).filter_map(|at| name_at(&first[at..])) {
        let places = Vec::from_iter(rests.iter().map(|rest| find(rest, name)));
        if names.len() < MAX_NAMES && places.iter().filter(|at| at.is_none()).count() <= samples.len() / MISSING_SHARE {
            for (rest, at) in rests.iter_mut().zip(places) {
                *rest = &rest[at.map_or(0, |at| at + name.len())..];
            }
            names.push(name.into());
        }
    }
    Some(names)
}

/// The name at the start of the text, from the brace or comma before it to its colon.
fn name_at(text: &[u8]) -> Option<&[u8]> {
    let [b'{' | b',', rest @ ..] = text else { return None };
    let name = rest.trim_ascii_start().strip_prefix(b"\"")?;
    let after = name[name.iter().position(|byte| *byte == b'"')?..].strip_prefix(b"\":")?;
    Some(&text[..text.len() - after.len()])
}

/// Each symbol begins with one slot. Then the symbol with the most occurrences for each of its slots
/// gets twice as many, which shortens its code word by a bit, until the table is full.
fn decoding_table(counts: BTreeMap<u16, u32>) -> Vec<CodeSlot> {
    let mut shares = Vec::from_iter(counts.into_iter().chain([(ESCAPE, 0)]).map(|(symbol, count)| (symbol, count, 1)));
    let bits = (shares.len().next_power_of_two().ilog2() + SPARE_BITS).min(SYMBOL_BITS);
    let (size, mut free) = (1u32 << bits, (1 << bits) - shares.len() as u32);
    while let Some((_, _, slots)) = shares
        .iter_mut()
        .filter(|(_, _, slots)| *slots <= free)
        .max_by_key(|(_, count, slots)| u64::from(*count) * u64::from(size / *slots))
    {
        free -= *slots;
        *slots *= 2;
    }
    shares.sort_by_key(|(_, count, slots)| Reverse((*slots, *count)));
    let slots_of = |(symbol, _, slots): (u16, u32, u32)| {
        std::iter::repeat_n(CodeSlot::new(symbol, bits - slots.ilog2()), slots as usize)
    };
    shares.into_iter().flat_map(slots_of).collect()
}

/// Writes the highest bit first, and only whole bytes.
struct BitWriter<'o> {
    out: &'o mut Vec<u8>,
    /// The lowest `count` bits are not written yet.
    pending: u32,
    count: u32,
}

impl BitWriter<'_> {
    fn put(&mut self, bits: u32, len: u32) {
        (self.pending, self.count) = (self.pending << len | bits, self.count + len);
        while self.count >= 8 {
            self.count -= 8;
            self.out.push((self.pending >> self.count) as u8);
        }
    }
}

/// Reads zeros after the end.
struct BitReader<'b> {
    bytes: &'b [u8],
    /// The highest `count` bits are not used yet.
    pending: u64,
    count: u32,
}

impl BitReader<'_> {
    /// Loads enough bits for an escape and its symbol.
    fn fill(&mut self) {
        if self.count < 2 * SYMBOL_BITS {
            while self.count <= u64::BITS - 8 {
                self.count += 8;
                self.pending |=
                    u64::from(self.bytes.split_off_first().copied().unwrap_or(0)) << (u64::BITS - self.count);
            }
        }
    }

    fn peek(&self, len: u32) -> usize {
        self.pending.unbounded_shr(u64::BITS - len) as usize
    }

    fn skip(&mut self, len: u32) {
        (self.pending, self.count) = (self.pending << len, self.count - len);
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn learned(rows: &[Vec<u8>]) -> RowCode {
        RowCode::learn(&Vec::from_iter(rows.iter().map(Vec::as_slice))).expect("the samples are small")
    }

    fn encoded(code: &RowCode, row: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        code.encode(row, &mut bytes);
        bytes
    }

    #[test]
    fn a_row_costs_little_more_than_its_varying_digits() {
        let row =
            |id: u32| format!(r#"{{"id":{id},"state":"paid","address":{{"city": "Ulm", "zip": 8907{}}}}}"#, id % 7);
        let code = learned(&Vec::from_iter((0..700).map(|n| row(100_000 + n * 997).into_bytes())));
        let names = code.names.iter().map(|name| String::from_utf8_lossy(name)).collect::<Vec<_>>();
        assert_eq!(names, [r#"{"id":"#, r#","state":"#, r#","address":"#, r#"{"city":"#, r#", "zip":"#]);
        assert!(encoded(&code, row(654_321).as_bytes()).len() <= 8);
    }

    /// Pieces of JSON, and any other bytes.
    fn rows() -> impl Strategy<Value = Vec<u8>> {
        let pieces = [r#"{"a":"#, r#","b":"#, r#", "c":"#, r#""":"#, "\"", ",", "}", "1", "\0"];
        let piece = prop_oneof![
            4 => prop::sample::select(pieces.to_vec()).prop_map(|piece| piece.as_bytes().to_vec()),
            1 => vec(any::<u8>(), 0..20),
        ];
        vec(piece, 0..12).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #[test]
        fn any_bytes_read_back_with_any_samples(head in rows(), samples in vec(rows(), 1..40), others in vec(rows(), 8)) {
            let with_head = |rows: &[Vec<u8>]| Vec::from_iter(rows.iter().map(|row| [&head[..], row].concat()));
            let code = learned(&with_head(&samples));
            for row in [with_head(&samples), with_head(&others), others].concat() {
                prop_assert_eq!(code.decode(&encoded(&code, &row), row.len()), row);
            }
        }
    }
}
