//! The names of the most used loaded keys. A snapshot has them in place of the values, so that a
//! restart is warm and never stale.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::{Buf, Bytes};
use prost::encoding::{decode_varint, encode_varint};

/// The AUX field with the names, each behind its length as a varint. The most used comes first.
pub(super) const FIELD: &[u8] = b"forebay-names";

/// The memory for names during a save. That is some 60,000 short names, which a node loads again in
/// half a minute.
const MAX_BYTES: usize = 4 << 20;

/// The bytes that a name takes besides its own.
const OVERHEAD: usize = 40;

/// Collects the names with the highest ranks.
#[derive(Default)]
pub(super) struct Names {
    lowest_first: BinaryHeap<Reverse<(u64, Box<[u8]>)>>,
    bytes: usize,
}

impl Names {
    pub(super) fn add(&mut self, name: &[u8], rank: u64) {
        let bytes = name.len() + OVERHEAD;
        let is_lowest = self.lowest_first.peek().is_none_or(|Reverse((lowest, _))| rank <= *lowest);
        if bytes > MAX_BYTES / 100 || self.bytes + bytes > MAX_BYTES && is_lowest {
            return;
        }
        self.lowest_first.push(Reverse((rank, name.into())));
        self.bytes += bytes;
        while self.bytes > MAX_BYTES
            && let Some(Reverse((_, dropped))) = self.lowest_first.pop()
        {
            self.bytes -= dropped.len() + OVERHEAD;
        }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        for Reverse((_, name)) in self.lowest_first.into_sorted_vec() {
            encode_varint(name.len() as u64, &mut out);
            out.extend_from_slice(&name);
        }
        out
    }
}

/// The names in a field, up to any damage.
pub(super) fn decode(mut field: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let len = usize::try_from(decode_varint(&mut field).ok()?).ok()?;
        (len <= field.remaining()).then(|| field.split_to(len))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_used_names_are_kept_within_the_limit_and_come_first() {
        let mut names = Names::default();
        for rank in (0..10_000).map(|at| at * 7_919 % 10_000) {
            names.add(format!("{rank:01000}").as_bytes(), rank);
        }
        let rank = |name: Bytes| str::from_utf8(&name).unwrap().parse().unwrap();
        let ranks: Vec<u64> = decode(names.encode().into()).map(rank).collect();
        assert_eq!(ranks, (0..10_000).rev().take(MAX_BYTES / (1_000 + OVERHEAD)).collect::<Vec<_>>());
    }
}
