//! The elements of Kafka's requests and responses: numbers in network order, and texts and lists
//! with their lengths before them.
//!
//! *Compact* versions of requests write each length plus one as a varint, and have tagged fields
//! after each structure. <https://kafka.apache.org/protocol#protocol_types>

use prost::encoding::{decode_varint, encode_varint};

/// The bytes do not follow the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it ends too early, or has an impossible length")]
pub struct MalformedResponse;

/// Reads a response. Memory grows with the received bytes, and not with announced lengths.
#[derive(Debug, Clone)]
pub struct WireReader<'b> {
    bytes: &'b [u8],
    is_compact: bool,
}

impl<'b> WireReader<'b> {
    pub fn new(bytes: &'b [u8]) -> Self {
        WireReader { bytes, is_compact: false }
    }

    pub fn compact(bytes: &'b [u8]) -> Self {
        WireReader { bytes, is_compact: true }
    }

    pub(crate) fn left(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn rest(self) -> &'b [u8] {
        self.bytes
    }

    pub fn take(&mut self, count: usize) -> Result<&'b [u8], MalformedResponse> {
        let (taken, rest) = self.bytes.split_at_checked(count).ok_or(MalformedResponse)?;
        self.bytes = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], MalformedResponse> {
        self.take(N)?.try_into().map_err(|_| MalformedResponse)
    }

    pub fn int8(&mut self) -> Result<i8, MalformedResponse> {
        self.array().map(i8::from_be_bytes)
    }

    pub fn int16(&mut self) -> Result<i16, MalformedResponse> {
        self.array().map(i16::from_be_bytes)
    }

    pub fn int32(&mut self) -> Result<i32, MalformedResponse> {
        self.array().map(i32::from_be_bytes)
    }

    pub fn int64(&mut self) -> Result<i64, MalformedResponse> {
        self.array().map(i64::from_be_bytes)
    }

    /// Reads an unsigned varint (LEB128) of at most 64 bits.
    pub(crate) fn unsigned_varint(&mut self) -> Result<u64, MalformedResponse> {
        decode_varint(&mut self.bytes).map_err(|_| MalformedResponse)
    }

    /// Reads a signed varint, which has its sign in the lowest bit.
    pub(crate) fn varint(&mut self) -> Result<i64, MalformedResponse> {
        self.unsigned_varint().map(|number| (number >> 1) as i64 ^ -((number & 1) as i64))
    }

    /// Reads bytes with their length before them as a varint. `None` if the length is negative.
    pub(crate) fn varint_bytes(&mut self) -> Result<Option<&'b [u8]>, MalformedResponse> {
        match usize::try_from(self.varint()?) {
            Ok(length) => self.take(length).map(Some),
            Err(_) => Ok(None),
        }
    }

    /// Reads the number of elements in a list. Returns 0 for a null list.
    pub(crate) fn count(&mut self) -> Result<usize, MalformedResponse> {
        let count =
            if self.is_compact { self.unsigned_varint()?.saturating_sub(1) } else { self.int32()?.max(0) as u64 };
        // Each element takes at least one byte.
        usize::try_from(count).ok().filter(|count| *count <= self.left()).ok_or(MalformedResponse)
    }

    /// Reads a text. Returns an empty text for null.
    pub fn text(&mut self) -> Result<String, MalformedResponse> {
        let length =
            if self.is_compact { self.unsigned_varint()?.saturating_sub(1) } else { self.int16()?.max(0) as u64 };
        let bytes = self.take(usize::try_from(length).map_err(|_| MalformedResponse)?)?;
        Ok(String::from_utf8_lossy(bytes).into_owned())
    }

    /// Reads bytes with their length before them. Returns no bytes for null.
    pub fn blob(&mut self) -> Result<&'b [u8], MalformedResponse> {
        let length = self.int32()?.max(0);
        self.take(length as usize)
    }

    /// Skips the tagged fields after a structure in compact versions.
    pub fn tags(&mut self) -> Result<(), MalformedResponse> {
        if !self.is_compact {
            return Ok(());
        }
        for _ in 0..self.unsigned_varint()? {
            let _tag = self.unsigned_varint()?;
            let length = self.unsigned_varint()?;
            self.take(usize::try_from(length).map_err(|_| MalformedResponse)?)?;
        }
        Ok(())
    }

    /// Reads a list. `read` reads one element.
    pub fn list<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T, MalformedResponse>,
    ) -> Result<Vec<T>, MalformedResponse> {
        (0..self.count()?).map(|_| read(self)).collect()
    }
}

/// Writes a request.
#[derive(Debug, Default)]
pub struct WireWriter {
    pub bytes: Vec<u8>,
    pub is_compact: bool,
}

impl WireWriter {
    pub fn int8(&mut self, number: i8) -> &mut Self {
        self.put(&number.to_be_bytes())
    }

    pub fn int16(&mut self, number: i16) -> &mut Self {
        self.put(&number.to_be_bytes())
    }

    pub fn int32(&mut self, number: i32) -> &mut Self {
        self.put(&number.to_be_bytes())
    }

    pub fn int64(&mut self, number: i64) -> &mut Self {
        self.put(&number.to_be_bytes())
    }

    fn unsigned_varint(&mut self, number: u64) -> &mut Self {
        encode_varint(number, &mut self.bytes);
        self
    }

    pub fn count(&mut self, count: usize) -> &mut Self {
        if self.is_compact { self.unsigned_varint(count as u64 + 1) } else { self.int32(count as i32) }
    }

    /// Writes a text of at most 32,767 bytes. Names of topics are shorter.
    pub fn text(&mut self, text: &str) -> &mut Self {
        if self.is_compact {
            self.unsigned_varint(text.len() as u64 + 1)
        } else {
            self.int16(text.len() as i16)
        };
        self.put(text.as_bytes())
    }

    pub fn blob(&mut self, bytes: &[u8]) -> &mut Self {
        self.int32(bytes.len() as i32).put(bytes)
    }

    pub fn tags(&mut self) -> &mut Self {
        if self.is_compact {
            self.bytes.push(0);
        }
        self
    }

    pub fn put(&mut self, bytes: &[u8]) -> &mut Self {
        self.bytes.extend_from_slice(bytes);
        self
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_impossible_length_takes_no_memory() {
        assert_eq!(WireReader::new(&[0x7f, 0xff, 0xff, 0xff]).count(), Err(MalformedResponse));
        assert_eq!(WireReader::compact(&[0xff, 0xff, 0xff, 0xff, 0x7f]).count(), Err(MalformedResponse));
        assert_eq!(WireReader::compact(&[0xff; 12]).unsigned_varint(), Err(MalformedResponse));
        let of_65_bits = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x02];
        assert_eq!(WireReader::compact(&of_65_bits).unsigned_varint(), Err(MalformedResponse));
        assert_eq!(WireReader::new(&[0xff, 0xff]).text(), Ok(String::new()), "null");
        assert_eq!(WireReader::new(&[0, 3, b'a']).text(), Err(MalformedResponse));
    }

    #[test]
    fn varints_have_their_sign_in_the_lowest_bit() {
        for (bytes, number) in [(&[0_u8][..], 0), (&[1], -1), (&[2], 1), (&[0x80, 0x01], 64), (&[0xff, 0x01], -128)] {
            assert_eq!(WireReader::new(bytes).varint(), Ok(number));
        }
    }

    proptest! {
        #[test]
        fn written_values_are_read_back(is_compact: bool, text in "[a-z]{0,200}", count in 0_usize..50, number: i64) {
            let mut writer = WireWriter { is_compact, ..WireWriter::default() };
            writer.text(&text).count(count).int64(number).tags().put(&[7; 50]);
            let mut reader = WireReader { bytes: &writer.bytes, is_compact };
            prop_assert_eq!(reader.text(), Ok(text));
            prop_assert_eq!(reader.count(), Ok(count));
            prop_assert_eq!(reader.int64(), Ok(number));
            prop_assert_eq!(reader.tags(), Ok(()));
            prop_assert_eq!(reader.left(), 50);
        }
    }
}
