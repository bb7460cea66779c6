//! A small sorted set: the number of its members, then a packed item ([`crate::packed`]) for each
//! member, in ascending order of the scores. An item is the score, followed by the member's bytes.
//!
//! A whole score from 0 to 246 is one byte. Any other score is a byte with its length, and then a
//! big-endian floating-point number without the zero bytes at its end.

use std::ops::Range;

use super::precedes;
use crate::compact::{self, Buffer, COUNT_LEN};
use crate::packed::{self, Boundary, Packed};
use crate::prefetch::fetch_for_scan;
use crate::same_bytes::same_bytes;

/// A first byte up to this value is the score. For a larger byte, the difference is the number of
/// score bytes that follow.
const LARGEST_SHORT_SCORE: u8 = u8::MAX - size_of::<f64>() as u8 - 1;

#[derive(Clone, Copy)]
pub(super) struct CompactSet<'a> {
    packed: &'a [u8],
    len: usize,
}

impl<'a> CompactSet<'a> {
    #[inline]
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        CompactSet { packed: &bytes[COUNT_LEN..], len: compact::count(bytes) }
    }

    #[inline]
    pub(super) fn len(self) -> usize {
        self.len
    }

    pub(super) fn rank(self, member: &[u8]) -> Option<usize> {
        self.scan().position(|(other, _)| same_bytes(other, member))
    }

    pub(super) fn score(self, member: &[u8]) -> Option<f64> {
        self.find(member).map(|found| found.score)
    }

    pub(super) fn find(self, member: &[u8]) -> Option<Found> {
        let mut items = self.scan().items;
        loop {
            let start = items.boundary_in(self.packed);
            let (score, other) = split(items.next()?);
            if same_bytes(other, member) {
                return Some(Found { between: start..items.boundary_in(self.packed), score: decode_score(score) });
            }
        }
    }

    /// The place at which a member with this score belongs. It must not be before `from`.
    fn place_of(self, member: &[u8], score: f64, from: Boundary) -> Boundary {
        let mut pairs = Pairs { items: Packed::behind(self.packed, from) };
        loop {
            let place = pairs.items.boundary_in(self.packed);
            if pairs.next().is_none_or(|pair| !precedes(pair, (member, score))) {
                return place;
            }
        }
    }

    /// The members with these ranks, which must exist.
    #[inline]
    pub(super) fn range(self, ranks: Range<usize>) -> Pairs<'a> {
        Pairs { items: Packed::between(self.packed, Boundary::around(self.packed, self.len, ranks)) }
    }

    /// The number of members at the start for which `precedes` returns true.
    pub(super) fn partition_point(self, mut precedes: impl FnMut(&[u8], f64) -> bool) -> usize {
        Pairs { items: Packed::new(self.packed) }.take_while(|(member, score)| precedes(member, *score)).count()
    }

    /// All members, for a search that may have to read all of them.
    #[inline]
    fn scan(self) -> Pairs<'a> {
        fetch_for_scan(self.packed);
        Pairs { items: Packed::new(self.packed) }
    }
}

/// A member of a small set: its place, and its score.
pub(super) struct Found {
    between: Range<Boundary>,
    pub(super) score: f64,
}

/// Iterates over members with their scores, from either end.
#[derive(Clone)]
pub(super) struct Pairs<'a> {
    items: Packed<'a>,
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (&'a [u8], f64);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.items.next().map(decode)
    }
}

impl DoubleEndedIterator for Pairs<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        self.items.next_back().map(decode)
    }
}

/// Gives a member a new score. `found` is its present place, if the set has it.
pub(super) fn put(buffer: &mut impl Buffer, found: Option<Found>, member: &[u8], score: f64) {
    // A member whose score rises moves towards the end.
    let from = found.as_ref().filter(|found| found.score < score).map_or(Boundary::FIRST, |found| found.between.start);
    if let Some(found) = found {
        take(buffer, found);
    }
    let set = CompactSet::new(buffer.bytes());
    let (place, len) = (set.place_of(member, score, from), set.len);
    let (encoded, encoded_len) = encode_score(score);
    packed::put(buffer, COUNT_LEN, place..place, [&encoded[..encoded_len], member]);
    compact::set_count(buffer, len + 1);
}

/// Removes a member, and returns its score.
pub(super) fn take(buffer: &mut impl Buffer, found: Found) -> f64 {
    packed::remove(buffer, COUNT_LEN, found.between);
    compact::set_count(buffer, compact::count(buffer.bytes()) - 1);
    found.score
}

/// Removes the members with these ranks, which must exist.
pub(super) fn remove(buffer: &mut impl Buffer, ranks: Range<usize>) {
    let CompactSet { packed, len } = CompactSet::new(buffer.bytes());
    packed::remove(buffer, COUNT_LEN, Boundary::around(packed, len, ranks.clone()));
    compact::set_count(buffer, len - ranks.len());
}

/// The member and the score of an item.
#[inline]
fn decode(item: &[u8]) -> (&[u8], f64) {
    let (score, member) = split(item);
    (member, decode_score(score))
}

/// Splits an item into the encoded score and the member.
#[inline]
fn split(item: &[u8]) -> (&[u8], &[u8]) {
    item.split_at(1 + usize::from(item[0].saturating_sub(LARGEST_SHORT_SCORE)))
}

/// The encoded bytes, and how many of them are in use. As in Redis' small sets, -0 becomes 0.
fn encode_score(score: f64) -> ([u8; 9], usize) {
    let mut encoded = [score as u8; 9];
    if f64::from(encoded[0]) == score && encoded[0] <= LARGEST_SHORT_SCORE {
        return (encoded, 1);
    }
    let len = size_of::<f64>() - score.to_bits().trailing_zeros() as usize / 8;
    encoded[0] = LARGEST_SHORT_SCORE + len as u8;
    encoded[1..].copy_from_slice(&score.to_be_bytes());
    (encoded, 1 + len)
}

#[inline]
fn decode_score(encoded: &[u8]) -> f64 {
    match encoded {
        [short] => f64::from(*short),
        // A loop is faster than a call to copy so few bytes.
        long => f64::from_bits(long[1..].iter().rfold(0, |bits, byte| bits >> 8 | u64::from(*byte) << 56)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_survive_their_encoding() {
        let long = [247.0, 255.0, 256.0, -1.0, 0.5, 246.5, 0.1, f64::INFINITY, f64::NEG_INFINITY, f64::from_bits(1)];
        for (score, is_short) in
            [0.0, 1.0, 246.0].map(|score| (score, true)).into_iter().chain(long.map(|score| (score, false)))
        {
            let (encoded, len) = encode_score(score);
            let item = [&encoded[..len], b"member"].concat();
            assert_eq!((decode(&item), len == 1), ((&b"member"[..], score), is_short));
        }
    }
}
