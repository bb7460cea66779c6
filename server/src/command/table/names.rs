//! Finds a command in the command table by its name, in upper or lower case. Every request does
//! this, so it takes only a few instructions.
//!
//! The index is a hash table with open addressing. A name is hashed by its length and its first
//! eight bytes, in lower case ([`NamePrefix`]).

/// The bytes of a name that fit into a [`NamePrefix`].
const PREFIX_BYTES: usize = 8;

/// The number of buckets per name. With so many, nearly every name is in the first bucket that is
/// searched.
const BUCKETS_PER_NAME: usize = 4;

/// An index of command names that ignores case.
pub(crate) struct NameIndex {
    /// The number of buckets is a power of two.
    buckets: Box<[Option<Bucket>]>,
    shift: u32,
}

#[derive(Clone, Copy)]
struct Bucket {
    prefix: NamePrefix,
    /// The whole name, in lower case.
    name: &'static [u8],
    row: u16,
}

/// The length of a name, and its first bytes in lower case. For a name of up to eight bytes, these
/// are the whole name.
#[derive(Clone, Copy, PartialEq, Eq)]
struct NamePrefix {
    bytes: u64,
    len: usize,
}

impl NameIndex {
    /// Creates an index of `names`, which must be distinct and in lower case.
    pub(super) fn new(names: &[&'static str]) -> NameIndex {
        let buckets = (names.len() * BUCKETS_PER_NAME).next_power_of_two();
        let mut index =
            NameIndex { buckets: vec![None; buckets].into_boxed_slice(), shift: u64::BITS - buckets.trailing_zeros() };
        for (row, name) in names.iter().enumerate() {
            index.insert(Bucket { prefix: NamePrefix::of(name.as_bytes()), name: name.as_bytes(), row: row as u16 });
        }
        index
    }

    fn insert(&mut self, bucket: Bucket) {
        let mut at = bucket.prefix.hash(self.shift);
        while let Some(other) = &self.buckets[at] {
            assert!(other.name != bucket.name, "two rows for {}", bucket.name.escape_ascii());
            at = (at + 1) & (self.buckets.len() - 1);
        }
        self.buckets[at] = Some(bucket);
    }

    /// The index of this name in the list that was given to [`Self::new`].
    #[inline(always)]
    pub(super) fn find(&self, text: &[u8]) -> Option<usize> {
        let prefix = NamePrefix::of(text);
        let mut at = prefix.hash(self.shift);
        while let Some(bucket) = self.buckets.get(at)? {
            if bucket.prefix == prefix && (prefix.is_whole() || bucket.name.eq_ignore_ascii_case(text)) {
                return Some(usize::from(bucket.row));
            }
            at = (at + 1) & (self.buckets.len() - 1);
        }
        None
    }
}

impl NamePrefix {
    /// Reads a name of fewer than eight bytes in pieces that can overlap. So `bytes` has every byte
    /// of the name, and some of them twice. The place of each byte depends only on the length of
    /// the name, so two such names of the same length have the same `bytes` only if they are equal.
    #[inline]
    fn of(name: &[u8]) -> NamePrefix {
        let len = name.len();
        let piece = |at: usize| name[at..at + 4].try_into().map_or(0, u32::from_le_bytes);
        let bytes = match len {
            0 => 0,
            1..=3 => u64::from(name[0]) | u64::from(name[len / 2]) << 8 | u64::from(name[len - 1]) << 16,
            4..PREFIX_BYTES => u64::from(piece(0)) | u64::from(piece(len - 4)) << 32,
            _ => u64::from(piece(0)) | u64::from(piece(4)) << 32,
        };
        NamePrefix { bytes: lower_case(bytes), len }
    }

    fn is_whole(self) -> bool {
        self.len <= PREFIX_BYTES
    }

    /// Multiplicative hashing (D. E. Knuth, "The Art of Computer Programming", volume 3, section
    /// 6.4): the top bits of the product.
    #[inline]
    fn hash(self, shift: u32) -> usize {
        const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;
        ((self.bytes ^ (self.len as u64) << 56).wrapping_mul(GOLDEN) >> shift) as usize
    }
}

/// Converts each of the eight bytes to lower case, if it is an ASCII letter.
#[inline]
fn lower_case(bytes: u64) -> u64 {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    const TOP_BITS: u64 = ONES << 7;
    let low = bytes & !TOP_BITS;
    // The top bit of each byte in `from_a` is set if the byte is `A` or greater. In `beyond_z` it
    // is set if the byte is greater than `Z`. No sum carries into the next byte.
    let from_a = low + ONES * (0x80 - b'A') as u64;
    let beyond_z = low + ONES * (0x7f - b'Z') as u64;
    let upper = (from_a ^ beyond_z) & !bytes & TOP_BITS;
    bytes | upper >> 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NAMES: &[&str] =
        &["a", "b", "get", "gat", "set", "mget", "incr", "client", "hgetall", "unlinked", "subscribed", "subscriber"];

    #[test]
    fn every_name_is_found_in_any_case() {
        let index = NameIndex::new(NAMES);
        for (row, name) in NAMES.iter().enumerate() {
            assert_eq!(index.find(name.as_bytes()), Some(row), "{name}");
            assert_eq!(index.find(name.to_uppercase().as_bytes()), Some(row), "{name}");
        }
    }

    proptest! {
        #[test]
        fn other_texts_are_not_found(text in prop_oneof![
            proptest::collection::vec(any::<u8>(), 0..20),
            "[a-cgetGET\r\\-@\\[`{]{0,12}".prop_map(String::into_bytes),
        ]) {
            let expected = NAMES.iter().position(|name| name.as_bytes().eq_ignore_ascii_case(&text));
            prop_assert_eq!(NameIndex::new(NAMES).find(&text), expected);
        }

        #[test]
        fn each_of_eight_bytes_is_converted_to_lower_case(bytes: [u8; 8]) {
            let expected = bytes.map(|byte| byte.to_ascii_lowercase());
            prop_assert_eq!(lower_case(u64::from_le_bytes(bytes)).to_le_bytes(), expected);
        }
    }
}
