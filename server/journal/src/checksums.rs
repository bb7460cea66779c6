//! The checksum of lines, CRC-32C, also for any range of a file in constant time.
//!
//! After damage, a line could begin at each byte, and be as long as the file. Computing each
//! candidate's checksum from its bytes would take quadratic time. But a CRC is linear:
//! `crc(A + B) = crc(A) * x^(8 * len(B)) xor crc(B)`, modulo its polynomial. So the checksum of a
//! range follows from the checksums of two prefixes of the file.

use std::ops::Range;

use crc::{CRC_32_ISCSI, Crc, Digest, Table};

pub(super) static CRC: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);

/// The distance of the prefixes whose checksums are stored. They take an eighth of the file's size.
const STEP: usize = 128;

/// Polynomials have the coefficient of `x^0` in the highest bit, as in the CRC.
const POLYNOMIAL: u32 = CRC_32_ISCSI.poly.reverse_bits();
const ONE: u32 = 1 << 31;

/// The checksums of all ranges of some bytes.
pub(super) struct Checksums<'c> {
    content: &'c [u8],
    /// The state after each multiple of [`STEP`] bytes.
    prefixes: Vec<Digest<'static, u32, Table<16>>>,
    /// `powers[place][digit]` is `x^(8 * digit * 256^place)`: one factor for each byte of a length.
    powers: [[u32; 256]; 4],
}

impl<'c> Checksums<'c> {
    pub(super) fn of(content: &'c [u8]) -> Checksums<'c> {
        let mut digest = CRC.digest();
        let mut prefixes = vec![digest.clone()];
        for step in content.as_chunks::<STEP>().0 {
            digest.update(step);
            prefixes.push(digest.clone());
        }
        let (mut powers, mut factor) = ([[ONE; 256]; 4], ONE >> 8);
        for place in &mut powers {
            for digit in 1..place.len() {
                place[digit] = multiply(place[digit - 1], factor);
            }
            factor = multiply(place[255], factor);
        }
        Checksums { content, prefixes, powers }
    }

    /// The checksum of a range that is shorter than 4 GiB.
    pub(super) fn of_range(&self, range: Range<usize>) -> u32 {
        if range.len() <= 2 * STEP {
            return CRC.checksum(&self.content[range]);
        }
        let digits = (range.len() as u32).to_le_bytes().into_iter().zip(&self.powers).filter(|(digit, _)| *digit > 0);
        let shifted =
            digits.fold(self.prefix(range.start), |sum, (digit, place)| multiply(sum, place[usize::from(digit)]));
        shifted ^ self.prefix(range.end)
    }

    fn prefix(&self, length: usize) -> u32 {
        let mut digest = self.prefixes[length / STEP].clone();
        digest.update(&self.content[length - length % STEP..length]);
        digest.finalize()
    }
}

/// The product of two polynomials, modulo [`POLYNOMIAL`].
fn multiply(mut first: u32, mut second: u32) -> u32 {
    let mut product = 0;
    while first != 0 {
        product ^= second * (first >> 31);
        second = (second >> 1) ^ (POLYNOMIAL * (second & 1));
        first <<= 1;
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_of_a_range_is_that_of_its_bytes() {
        let content = (0..=250_u8).collect::<Vec<_>>().repeat(70_000);
        let checksums = Checksums::of(&content);
        for (start, length) in [(0, 0), (0, 257), (1, 511), (128, 1024), (77, 70_001), (300, content.len() - 300)] {
            let range = start..start + length;
            assert_eq!(checksums.of_range(range.clone()), CRC.checksum(&content[range]), "{start} + {length}");
        }
    }
}
