//! The string of a HyperLogLog: a header, and the registers in one of two encodings.
//!
//! | Bytes | Content |
//! |---|---|
//! | 0 to 3 | `HYLL` |
//! | 4 | the encoding: 0 for [`dense`], 1 for [`sparse`] |
//! | 5 to 7 | unused |
//! | 8 to 15 | the last estimate, little-endian. Its highest bit is set if it is outdated |
//!
//! A client can store any bytes by SET, so every function checks the part that it reads.

use super::estimate::{Observation, REGISTERS, Registers};
use super::sparse::{Corrupt, Raised};
use super::{dense, sparse};
use crate::base::error::CommandError;

pub(super) const HEADER: usize = 16;

/// The position of the last estimate.
pub(super) const CACHE: usize = 8;

const MAGIC: &[u8] = b"HYLL";

/// The position of the encoding.
const ENCODING: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;

/// A string with a valid header. If it is dense, it also has the right length.
#[derive(Clone, Copy)]
pub(super) struct CounterRef<'b>(&'b [u8]);

impl<'b> CounterRef<'b> {
    pub(super) fn of(bytes: &'b [u8]) -> Result<CounterRef<'b>, CommandError> {
        let is_valid = bytes.len() >= HEADER
            && bytes.starts_with(MAGIC)
            && (bytes[ENCODING] == SPARSE || bytes[ENCODING] == DENSE && bytes.len() == HEADER + dense::BYTES);
        is_valid
            .then_some(CounterRef(bytes))
            .ok_or(CommandError::text("WRONGTYPE Key is not a valid HyperLogLog string value."))
    }

    pub(super) fn is_dense(self) -> bool {
        self.0[ENCODING] == DENSE
    }

    /// The last estimate, unless it is outdated.
    pub(super) fn cached(self) -> Option<i64> {
        Some(i64::from_le_bytes(*self.0[CACHE..].first_chunk()?)).filter(|count| *count >= 0)
    }

    pub(super) fn registers(self) -> Result<Registers, Corrupt> {
        let mut registers = [0; REGISTERS];
        self.raise_all(&mut registers)?;
        Ok(registers)
    }

    /// Raises each of the registers to its rank in this counter.
    pub(super) fn raise_all(self, registers: &mut Registers) -> Result<(), Corrupt> {
        if !self.is_dense() {
            return sparse::raise_all(&self.0[HEADER..], registers);
        }
        dense::raise_all(&self.0[HEADER..], registers);
        Ok(())
    }

    /// The reply to `PFDEBUG DECODE`.
    pub(super) fn describe_runs(self) -> Result<String, CommandError> {
        if self.is_dense() {
            return Err(CommandError::text("ERR HLL encoding is not sparse"));
        }
        Ok(sparse::describe(&self.0[HEADER..])?)
    }

    pub(super) fn to_counter(self) -> Counter {
        Counter(self.0.to_vec())
    }
}

/// As [`CounterRef`], in a buffer that can change.
pub(super) struct Counter(Vec<u8>);

impl Default for Counter {
    fn default() -> Counter {
        Counter([MAGIC, &[SPARSE], &[0; HEADER - ENCODING - 1], &sparse::EMPTY].concat())
    }
}

impl Counter {
    pub(super) fn view(&self) -> CounterRef<'_> {
        CounterRef(&self.0)
    }

    /// Raises a register to the observed rank. False if it was at least as high. The string becomes
    /// dense rather than growing beyond `sparse_limit` bytes.
    pub(super) fn raise(&mut self, seen: Observation, sparse_limit: usize) -> Result<bool, Corrupt> {
        if !self.view().is_dense() {
            match sparse::raise(&mut self.0, HEADER, seen, sparse_limit)? {
                Raised::Yes => return Ok(true),
                Raised::No => return Ok(false),
                Raised::DoesNotFit => self.make_dense()?,
            }
        }
        let body = &mut self.0[HEADER..];
        let rises = dense::get(body, seen.register) < seen.rank;
        if rises {
            dense::set(body, seen.register, seen.rank);
        }
        Ok(rises)
    }

    pub(super) fn make_dense(&mut self) -> Result<(), Corrupt> {
        if !self.view().is_dense() {
            self.set_dense(&self.view().registers()?);
        }
        Ok(())
    }

    /// Replaces all registers.
    pub(super) fn set_dense(&mut self, registers: &Registers) {
        self.0 = [&self.0[..HEADER], &dense::pack(registers)].concat();
        self.0[ENCODING] = DENSE;
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    /// The string, with its last estimate marked as outdated.
    pub(super) fn into_changed(mut self) -> Vec<u8> {
        invalidate_cache(&mut self.0);
        self.0
    }
}

/// Marks the last estimate in a header as outdated.
pub(super) fn invalidate_cache(header: &mut [u8]) {
    header[HEADER - 1] |= 0x80;
}

impl From<Corrupt> for CommandError {
    fn from(_: Corrupt) -> CommandError {
        CommandError::text("INVALIDOBJ Corrupted HLL object detected")
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Few registers and ranks, so that runs are split and joined.
        #[test]
        fn registers_keep_their_highest_rank(
            seen in vec((prop_oneof![0..12_usize, 0..REGISTERS], prop_oneof![30 => 1..4_u8, 1 => 1..52_u8]), 0..80),
            limit in 0..200_usize,
        ) {
            let (mut counter, mut model) = (Counter::default(), [0; REGISTERS]);
            for (register, rank) in seen {
                prop_assert_eq!(counter.raise(Observation { register, rank }, limit), Ok(model[register] < rank));
                model[register] = rank.max(model[register]);
            }
            prop_assert!(counter.view().registers() == Ok(model));
        }

        #[test]
        fn any_sparse_body_is_read_or_refused(body in vec(any::<u8>(), 0..12), register in 0..REGISTERS, rank in 1..52_u8) {
            let bytes = [&Counter::default().0[..HEADER], &body].concat();
            let mut counter = CounterRef::of(&bytes).unwrap().to_counter();
            let was_valid = counter.view().registers().is_ok();
            let _either = (counter.view().describe_runs(), counter.raise(Observation { register, rank }, 3000));
            prop_assert_eq!(counter.view().registers().is_ok(), was_valid);
        }
    }
}
