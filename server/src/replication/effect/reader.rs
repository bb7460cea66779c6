//! Reads the fields of a record or a reply. The bytes come from another node, and may be invalid.

use forebay_cluster::state::Position;
use forebay_store::UnixMillis;

use super::{Kind, Malformed};

pub(super) struct Reader<'r> {
    rest: &'r [u8],
}

impl<'r> Reader<'r> {
    pub(super) fn new(bytes: &'r [u8]) -> Result<(Kind, Self), Malformed> {
        let (kind, rest) = bytes.split_first().ok_or(Malformed)?;
        let kind = Kind::ALL.get(usize::from(*kind)).ok_or(Malformed)?;
        Ok((*kind, Reader { rest }))
    }

    /// Fails if bytes are left.
    pub(super) fn end<T>(&self, whole: T) -> Result<T, Malformed> {
        if self.rest.is_empty() { Ok(whole) } else { Err(Malformed) }
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (array, rest) = self.rest.split_first_chunk().ok_or(Malformed)?;
        self.rest = rest;
        Ok(*array)
    }

    pub(super) fn slot(&mut self) -> Result<u16, Malformed> {
        let slot = u16::from_le_bytes(self.array()?);
        if slot < forebay_cluster::SLOT_COUNT { Ok(slot) } else { Err(Malformed) }
    }

    pub(super) fn number(&mut self) -> Result<u64, Malformed> {
        let mut number = 0u64;
        for shift in (0..u64::BITS).step_by(7) {
            let [byte] = self.array()?;
            let bits = u64::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                return Err(Malformed);
            }
            number |= bits << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(Malformed)
    }

    pub(super) fn position(&mut self) -> Result<Position, Malformed> {
        Ok(Position { epoch: self.number()?, sequence: self.number()? })
    }

    pub(super) fn db(&mut self) -> Result<u16, Malformed> {
        u16::try_from(self.number()?).map_err(|_| Malformed)
    }

    pub(super) fn time(&mut self) -> Result<UnixMillis, Malformed> {
        self.array().map(i64::from_le_bytes)
    }

    /// Reads parts, each behind its length, up to the end of the record.
    pub(super) fn parts<T>(&mut self, read: impl Fn(&'r [u8]) -> Result<T, Malformed>) -> Result<Vec<T>, Malformed> {
        let mut parts = Vec::new();
        while !self.rest.is_empty() {
            let length = u32::from_le_bytes(self.array()?) as usize;
            let (bytes, rest) = self.rest.split_at_checked(length).ok_or(Malformed)?;
            self.rest = rest;
            parts.push(read(bytes)?);
        }
        Ok(parts)
    }

    pub(super) fn bytes(&mut self) -> Result<&'r [u8], Malformed> {
        let length = usize::try_from(self.number()?).map_err(|_| Malformed)?;
        let (bytes, rest) = self.rest.split_at_checked(length).ok_or(Malformed)?;
        self.rest = rest;
        Ok(bytes)
    }

    pub(super) fn rest(&mut self) -> &'r [u8] {
        std::mem::take(&mut self.rest)
    }
}
