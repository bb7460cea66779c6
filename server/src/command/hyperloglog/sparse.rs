//! The sparse encoding: runs of equal registers. Each field holds its number minus 1.
//!
//! | Bits | Run |
//! |---|---|
//! | `00llllll` | up to 64 empty registers |
//! | `01llllll llllllll` | up to 16,384 empty registers |
//! | `1rrrrrll` | up to 4 registers with the same rank, which is at most 32 |
//!
//! The same registers can be divided into runs in several ways. [`raise`] chooses as Redis does,
//! so that the bytes stay equal.

use arrayvec::ArrayVec;

use super::estimate::{Observation, REGISTERS, Registers};

/// One run of all registers, which are empty.
pub(super) const EMPTY: [u8; 2] = [0x7f, 0xff];

const MAX_RANK: u8 = 32;
const MAX_RANKED_RUN: usize = 4;
const MAX_SHORT_RUN: usize = 64;

/// After a change, runs are joined in this many steps, from the run before the change on.
const JOIN_STEPS: usize = 5;

/// The runs do not cover exactly all registers.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Corrupt;

/// The result of [`raise`].
pub(super) enum Raised {
    Yes,
    /// The register is at least as high.
    No,
    /// The change needs the dense encoding. Nothing has changed.
    DoesNotFit,
}

/// Registers with the same rank. Empty registers have the rank 0.
#[derive(Clone, Copy)]
struct Run {
    rank: u8,
    len: usize,
}

impl Run {
    /// The run at the start of `bytes`, and its size in bytes.
    fn read(bytes: &[u8]) -> Result<(Run, usize), Corrupt> {
        let (rank, last, size) = match *bytes {
            [first @ 0..=0x3f, ..] => (0, usize::from(first), 1),
            [first @ 0x40..=0x7f, second, ..] => (0, usize::from(u16::from_be_bytes([first & 0x3f, second])), 2),
            [first @ 0x80..=0xff, ..] => (((first >> 2) & 0x1f) + 1, usize::from(first & 3), 1),
            _ => return Err(Corrupt),
        };
        Ok((Run { rank, len: last + 1 }, size))
    }

    /// The shortest encoding. A run without registers has no bytes.
    fn bytes(self) -> ArrayVec<u8, 2> {
        match (self.rank, self.len) {
            (_, 0) => ArrayVec::new(),
            (0, len @ ..=MAX_SHORT_RUN) => ArrayVec::from_iter([len as u8 - 1]),
            (0, len) => ArrayVec::from((0x4000 | (len as u16 - 1)).to_be_bytes()),
            (rank, len) => ArrayVec::from_iter([0x80 | ((rank - 1) << 2) | (len as u8 - 1)]),
        }
    }
}

/// Raises each of the registers to its rank in `body`.
pub(super) fn raise_all(mut body: &[u8], registers: &mut Registers) -> Result<(), Corrupt> {
    let mut rest = &mut registers[..];
    while !body.is_empty() {
        let (run, size) = Run::read(body)?;
        let of_run = rest.split_off_mut(..run.len).ok_or(Corrupt)?;
        if run.rank > 0 {
            of_run.iter_mut().for_each(|highest| *highest = run.rank.max(*highest));
        }
        body = &body[size..];
    }
    if rest.is_empty() { Ok(()) } else { Err(Corrupt) }
}

/// The runs in the notation of `PFDEBUG DECODE`.
pub(super) fn describe(mut body: &[u8]) -> Result<String, Corrupt> {
    let mut words = Vec::new();
    while !body.is_empty() {
        // Each run has a register, so this limits the reply for a long string.
        if words.len() == REGISTERS {
            return Err(Corrupt);
        }
        let (Run { rank, len }, size) = Run::read(body)?;
        words.push(match (rank, size) {
            (0, 1) => format!("z:{len}"),
            (0, _) => format!("Z:{len}"),
            _ => format!("v:{rank},{len}"),
        });
        body = &body[size..];
    }
    Ok(words.join(" "))
}

/// Raises a register of the runs that begin at byte `start`. `limit` is the length up to which
/// `bytes` may grow.
pub(super) fn raise(bytes: &mut Vec<u8>, start: usize, seen: Observation, limit: usize) -> Result<Raised, Corrupt> {
    if seen.rank > MAX_RANK {
        return Ok(Raised::DoesNotFit);
    }
    let (mut previous, mut at, mut before) = (start, start, seen.register);
    let (run, size) = loop {
        match Run::read(&bytes[at..])? {
            (run, size) if before < run.len => break (run, size),
            (run, size) => (previous, at, before) = (at, at + size, before - run.len),
        }
    };
    if run.rank >= seen.rank {
        return Ok(Raised::No);
    }
    let parts = [Run { len: before, ..run }, Run { rank: seen.rank, len: 1 }, Run { len: run.len - before - 1, ..run }];
    let split: ArrayVec<u8, 5> = parts.into_iter().flat_map(Run::bytes).collect();
    if split.len() > size && bytes.len() + split.len() - size > limit {
        return Ok(Raised::DoesNotFit);
    }
    bytes.splice(at..at + size, split);
    join(bytes, previous);
    Ok(Raised::Yes)
}

/// Each step joins the run at `at` with the next one if one byte can hold both, or else moves on.
fn join(bytes: &mut Vec<u8>, mut at: usize) {
    for _ in 0..JOIN_STEPS {
        let Ok((run, size)) = Run::read(&bytes[at..]) else { return };
        match Run::read(&bytes[at + size..]) {
            Ok((next, _)) if run.rank > 0 && run.rank == next.rank && run.len + next.len <= MAX_RANKED_RUN => {
                bytes.splice(at..at + 2, Run { len: run.len + next.len, ..run }.bytes());
            }
            _ => at += size,
        }
    }
}
