//! Reads the fields of a record or a reply. The bytes come from another node, and may be invalid.

use forebay_cluster::state::Position;
use forebay_store::UnixMillis;

use super::{Kind, MalformedRecord};

pub(super) struct FieldReader<'r> {
    rest: &'r [u8],
}

impl<'r> FieldReader<'r> {
    pub(super) fn new(bytes: &'r [u8]) -> Result<(Kind, Self), MalformedRecord> {
        let (kind, rest) = bytes.split_first().ok_or(MalformedRecord)?;
        let kind = Kind::try_from(i32::from(*kind)).map_err(|_| MalformedRecord)?;
        Ok((kind, FieldReader { rest }))
    }

    /// Fails if bytes are left.
    pub(super) fn end<T>(&self, whole: T) -> Result<T, MalformedRecord> {
        if self.rest.is_empty() { Ok(whole) } else { Err(MalformedRecord) }
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], MalformedRecord> {
        let (array, rest) = self.rest.split_first_chunk().ok_or(MalformedRecord)?;
        self.rest = rest;
        Ok(*array)
    }

    pub(super) fn slot(&mut self) -> Result<u16, MalformedRecord> {
        let slot = u16::from_le_bytes(self.array()?);
        if slot < forebay_cluster::SLOT_COUNT { Ok(slot) } else { Err(MalformedRecord) }
    }

    pub(super) fn number(&mut self) -> Result<u64, MalformedRecord> {
        prost::encoding::decode_varint(&mut self.rest).map_err(|_| MalformedRecord)
    }

    pub(super) fn position(&mut self) -> Result<Position, MalformedRecord> {
        Ok(Position { epoch: self.number()?, sequence: self.number()? })
    }

    pub(super) fn db(&mut self) -> Result<u16, MalformedRecord> {
        u16::try_from(self.number()?).map_err(|_| MalformedRecord)
    }

    pub(super) fn time(&mut self) -> Result<UnixMillis, MalformedRecord> {
        self.array().map(i64::from_le_bytes)
    }

    /// Reads parts, each behind its length, up to the end of the record.
    pub(super) fn parts<T>(
        &mut self,
        read: impl Fn(&'r [u8]) -> Result<T, MalformedRecord>,
    ) -> Result<Vec<T>, MalformedRecord> {
        let mut parts = Vec::new();
        while !self.rest.is_empty() {
            let length = u32::from_le_bytes(self.array()?) as usize;
            parts.push(read(self.rest.split_off(..length).ok_or(MalformedRecord)?)?);
        }
        Ok(parts)
    }

    pub(super) fn bytes(&mut self) -> Result<&'r [u8], MalformedRecord> {
        let length = usize::try_from(self.number()?).map_err(|_| MalformedRecord)?;
        self.rest.split_off(..length).ok_or(MalformedRecord)
    }

    pub(super) fn rest(&mut self) -> &'r [u8] {
        std::mem::take(&mut self.rest)
    }
}
