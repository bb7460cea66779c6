//! Mutates real payloads and files. No input may cause a panic, and the store must keep each value
//! that the reader accepts. The inputs are the same in every run, unless `FOREBAY_SEED` is set.

use super::{LIMIT, NOW, file_of_all_values, items, real_payloads, with_stored};
use crate::{RdbVersion, payload};

/// Inputs in an ordinary run; `FOREBAY_FUZZ_FRAMES` sets another number.
const INPUTS: u64 = 100_000;

/// One of this many inputs is a whole file, which takes longer to read than a payload.
const FILE_EVERY: u64 = 50;

/// Bytes that begin lengths and encodings.
const SPECIAL: [u8; 14] = [0, 1, 2, 0x3f, 0x40, 0x7f, 0x80, 0x81, 0xc0, 0xc3, 0xf0, 0xf4, 0xfe, 0xff];

const VERSIONS: [RdbVersion; 4] = [RdbVersion::SNAPSHOT, RdbVersion::REDIS_7_4, RdbVersion::VALKEY_9, RdbVersion(14)];

#[test]
fn mutated_inputs_cause_no_panic_and_accepted_values_survive_the_store() {
    let inputs = std::env::var("FOREBAY_FUZZ_FRAMES")
        .map_or(INPUTS, |inputs| inputs.parse().expect("FOREBAY_FUZZ_FRAMES is a number of inputs"));
    let (bodies, files) = (bodies(), VERSIONS.map(file_of_all_values));
    let seed =
        std::env::var("FOREBAY_SEED").map_or(0x7264_6266, |seed| seed.parse().expect("FOREBAY_SEED is a number"));
    let (mut random, mut accepted) = (SplitMix(seed), 0);
    for input in 0..inputs {
        if input % FILE_EVERY == 0 {
            let _any_result = items(&random.mutated(&files));
        }
        let bytes = payload::seal(random.mutated(&bodies), VERSIONS[random.below(VERSIONS.len())]);
        let _any_result = payload::read_functions(&bytes, LIMIT);
        let Ok(value) = payload::read_value(&bytes, LIMIT) else { continue };
        accepted += 1;
        // The store merges repeated members, and drops expired fields.
        let Some(first) = with_stored(&value, payload::of_value) else { continue };
        let stored = payload::read_value(&first, LIMIT).unwrap_or_else(|error| panic!("{error}: {bytes:?}"));
        let second = with_stored(&stored, payload::of_value).expect("the value is not empty");
        assert!(payload::read_value(&second, LIMIT).unwrap().is_same(&stored, NOW), "{bytes:?}");
    }
    assert!(accepted > inputs / 20, "only {accepted} inputs were accepted");
}

/// Each value in the encoding of its server and in this crate's, without version and checksum.
fn bodies() -> Vec<Vec<u8>> {
    let both = |(_, real): (&str, Vec<u8>)| [payload::of_read_value(&payload::read_value(&real, LIMIT).unwrap()), real];
    real_payloads().into_iter().flat_map(both).map(|bytes| bytes[..bytes.len() - 10].to_vec()).collect()
}

struct SplitMix(u64);

impl SplitMix {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ mixed >> 31) % bound as u64) as usize
    }

    fn mutated(&mut self, seeds: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = seeds[self.below(seeds.len())].clone();
        for _ in 0..=self.below(3) {
            let at = self.below(bytes.len());
            match self.below(8) {
                0 => bytes[0] = self.below(30) as u8,
                1 => bytes.insert(at, SPECIAL[self.below(SPECIAL.len())]),
                2 if bytes.len() > 1 => drop(bytes.remove(at)),
                3 => bytes[at..].iter_mut().take(8).for_each(|byte| *byte = 0xff),
                4 => bytes[at] = SPECIAL[self.below(SPECIAL.len())],
                5 => bytes[at] = self.below(256) as u8,
                _ => bytes[at] ^= 1 << self.below(8),
            }
        }
        bytes
    }
}
