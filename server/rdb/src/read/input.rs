//! The bytes of a file or payload, and the numbers and strings in them.

use std::borrow::Cow;
use std::io::{ErrorKind, Read};

use forebay_store::{LentEntry, UnixMillis};

use super::lzf;
use crate::checksum::Checksum;
use crate::error::{Outcome, RdbError, RdbProblem};
use crate::format::prefix;

/// The bytes that one call reads from a file.
const WINDOW: usize = 64 << 10;

/// The store keeps the length of a string in 32 bits.
const LONGEST_STRING: usize = u32::MAX as usize;

pub(crate) struct RdbInput<'r> {
    /// A whole payload, or a part of a file. The bytes from `at` to `end` are unread.
    window: Cow<'r, [u8]>,
    at: usize,
    end: usize,
    file: Option<Box<dyn Read + Send + 'r>>,
    /// The number and the checksum of the bytes before the window.
    passed: u64,
    checksum: Checksum,
    compressed: Vec<u8>,
}

impl<'r> RdbInput<'r> {
    pub(crate) fn of_bytes(bytes: &'r [u8]) -> Self {
        let (window, checksum) = (Cow::Borrowed(bytes), Checksum::default());
        RdbInput { window, at: 0, end: bytes.len(), file: None, passed: 0, checksum, compressed: Vec::new() }
    }

    pub(super) fn of_file(file: Box<dyn Read + Send + 'r>) -> Self {
        RdbInput { window: Cow::Owned(vec![0; WINDOW]), file: Some(file), ..RdbInput::of_bytes(&[]) }
    }

    pub(super) fn offset(&self) -> u64 {
        self.passed + self.at as u64
    }

    pub(crate) fn error(&self, problem: RdbProblem) -> RdbError {
        RdbError { offset: self.offset(), problem }
    }

    /// True if all bytes of [`Self::of_bytes`] have been read.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.at == self.end
    }

    /// The checksum of all bytes that have been read.
    pub(super) fn checksum(&self) -> [u8; 8] {
        self.checksum.clone().finish(&self.window[..self.at])
    }

    #[inline]
    pub(crate) fn byte(&mut self) -> Outcome<u8> {
        if self.at == self.end {
            self.refill()?;
        }
        self.at += 1;
        Ok(self.window[self.at - 1])
    }

    pub(super) fn array<const N: usize>(&mut self) -> Outcome<[u8; N]> {
        let mut array = [0; N];
        for byte in &mut array {
            *byte = self.byte()?;
        }
        Ok(array)
    }

    pub(super) fn millis(&mut self) -> Outcome<UnixMillis> {
        self.array().map(i64::from_le_bytes)
    }

    /// A length, or any other number without a sign.
    pub(super) fn length(&mut self) -> Outcome<u64> {
        let first = self.byte()?;
        self.length_from(first)
    }

    pub(super) fn skip_lengths(&mut self, count: u64) -> Outcome<()> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    /// Replaces the content of `out` by the next string.
    pub(crate) fn string(&mut self, out: &mut Vec<u8>) -> Outcome<()> {
        out.clear();
        self.append_string(out, LONGEST_STRING)
    }

    /// Appends the next string, unless it has more than `room` bytes.
    pub(crate) fn append_string(&mut self, out: &mut Vec<u8>, room: usize) -> Outcome<()> {
        let number = match self.byte()? {
            prefix::INTEGER_8 => i8::from_le_bytes(self.array()?).into(),
            prefix::INTEGER_16 => i16::from_le_bytes(self.array()?).into(),
            prefix::INTEGER_32 => i32::from_le_bytes(self.array()?),
            prefix::LZF => return self.append_compressed(out, room),
            first => {
                let len = self.length_from(first)?;
                return self.append_bytes(out, within(len, room)?);
            }
        };
        out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        Ok(())
    }

    /// `out` grows only with the bytes that arrive.
    pub(super) fn append_bytes(&mut self, out: &mut Vec<u8>, mut len: usize) -> Outcome<()> {
        let is_huge = out.is_empty() && len > LentEntry::HUGE;
        loop {
            let taken = len.min(self.end - self.at);
            // A huge string ends with no spare capacity. Its stated length may be wrong, so it grows in steps.
            if out.capacity() - out.len() < taken && is_huge {
                out.reserve_exact(len.min(taken.max(out.len())));
            }
            out.extend_from_slice(&self.window[self.at..self.at + taken]);
            self.at += taken;
            len -= taken;
            if len == 0 {
                return Ok(());
            }
            self.refill()?;
        }
    }

    fn append_compressed(&mut self, out: &mut Vec<u8>, room: usize) -> Outcome<()> {
        let (compressed_len, len) = (within(self.length()?, room)?, within(self.length()?, room)?);
        let mut compressed = std::mem::take(&mut self.compressed);
        compressed.clear();
        self.append_bytes(&mut compressed, compressed_len)?;
        lzf::expand(&compressed, len, out).ok_or(RdbProblem::Damaged("a compressed string is malformed"))?;
        self.compressed = compressed;
        Ok(())
    }

    #[inline]
    fn length_from(&mut self, first: u8) -> Outcome<u64> {
        Ok(match first {
            0..0x40 => first.into(),
            0x40..0x80 => u16::from_be_bytes([first & 0x3f, self.byte()?]).into(),
            prefix::LENGTH_32 => u32::from_be_bytes(self.array()?).into(),
            prefix::LENGTH_64 => u64::from_be_bytes(self.array()?),
            _ => return Err(RdbProblem::Damaged("a length is malformed")),
        })
    }

    /// Replaces the window, which has been read to its end.
    #[cold]
    fn refill(&mut self) -> Outcome<()> {
        let file = self.file.as_mut().ok_or(RdbProblem::Truncated)?;
        self.checksum.update(&self.window[..self.end]);
        self.passed += self.end as u64;
        (self.at, self.end) = (0, 0);
        while self.end == 0 {
            match file.read(self.window.to_mut()) {
                Ok(0) => return Err(RdbProblem::Truncated),
                Ok(len) => self.end = len,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

fn within(len: u64, room: usize) -> Outcome<usize> {
    if len <= room.min(LONGEST_STRING) as u64 { Ok(len as usize) } else { Err(RdbProblem::TooLarge) }
}
