//! Lengths in as few bytes as possible (LEB128): seven bits in each byte, the low ones first. The
//! top bit is set if another byte follows.
//!
//! Formats between nodes use prost's varints. The store needs functions that read from memory that
//! is not a slice, and that encode without a buffer.

/// Maximum bytes of an encoded 32-bit length.
pub(crate) const MAX_VARINT: usize = 5;

/// The encoded bytes, and how many of them are in use.
#[inline]
pub(crate) fn encode_varint(mut length: u32) -> ([u8; MAX_VARINT], usize) {
    let mut bytes = [0; MAX_VARINT];
    let mut len = 0;
    loop {
        let more = length > 0x7f;
        bytes[len] = (length & 0x7f) as u8 | u8::from(more) << 7;
        length >>= 7;
        len += 1;
        if !more {
            return (bytes, len);
        }
    }
}

/// Decodes a length. `byte_at` must return the byte at an index. Returns the length and the number
/// of bytes in its encoded form.
#[inline]
pub(crate) fn decode_varint(byte_at: impl Fn(usize) -> u8) -> (u32, usize) {
    let first = byte_at(0);
    if first < 0x80 {
        return (u32::from(first), 1);
    }
    let mut length = u32::from(first & 0x7f);
    for at in 1..MAX_VARINT {
        let byte = byte_at(at);
        length |= u32::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            return (length, at + 1);
        }
    }
    (length, MAX_VARINT)
}

/// As [`decode_varint`], for bytes from another node, which may be invalid. `None` if the bytes end
/// too early, or the length has more than 32 bits.
pub(crate) fn checked_varint(bytes: &[u8]) -> Option<(u32, usize)> {
    let mut length = 0u64;
    for (at, byte) in bytes.iter().take(MAX_VARINT).enumerate() {
        length |= u64::from(byte & 0x7f) << (7 * at);
        if *byte < 0x80 {
            return Some((u32::try_from(length).ok()?, at + 1));
        }
    }
    None
}

/// Appends a number of up to 64 bits.
#[inline]
pub(crate) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number > 0x7f {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Takes a number that [`put_number`] has written. `None` if `rest` does not begin with one.
#[inline]
pub(crate) fn take_number(rest: &mut &[u8]) -> Option<u64> {
    let (mut number, mut shift) = (0, 0);
    loop {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte < 0x80 {
            return Some(number);
        }
        shift += 7;
    }
}

/// Appends a string behind its length.
#[inline]
pub(crate) fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_number(out, string.len() as u64);
    out.extend_from_slice(string);
}

/// Takes a string that [`put_string`] has written.
#[inline]
pub(crate) fn take_string<'b>(rest: &mut &'b [u8]) -> Option<&'b [u8]> {
    let length = usize::try_from(take_number(rest)?).ok()?;
    rest.split_off(..length)
}

/// The number of bytes that [`put_string`] appends.
#[inline]
pub(crate) fn string_len(string: &[u8]) -> usize {
    (string.len() | 1).ilog2() as usize / 7 + 1 + string.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn round_trips(bits in 0u32..=32, number: u32) {
            let length = number.checked_shr(bits).unwrap_or(0);
            let (bytes, len) = encode_varint(length);
            let bits = 32 - (length | 1).leading_zeros();
            prop_assert_eq!(len, bits.div_ceil(7) as usize);
            prop_assert_eq!(decode_varint(|at| bytes[..len][at]), (length, len));
            prop_assert_eq!(checked_varint(&bytes[..len]), Some((length, len)));
            prop_assert_eq!(checked_varint(&bytes[..len - 1]), None);
        }
    }
}
