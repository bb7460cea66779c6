//! Reassembles records from frames. A frame can end within a record, at any byte.

use bytes::{Buf, Bytes, BytesMut};

use crate::replication::effect::{LENGTH, MAX_RECORD, MalformedRecord};

/// Reassembles records. Most records are complete in one frame, and are returned without a copy.
#[derive(Default)]
pub(in crate::replication) struct Assembler {
    /// The received part of an incomplete record, including the length before it. The buffer grows
    /// only as bytes arrive, because the announced length may be wrong.
    begun: BytesMut,
}

impl Assembler {
    /// Takes the next record out of `frame`, without its length. `None` when the frame is used up.
    ///
    /// # Errors
    /// When the announced length is 0 or above the limit.
    pub(in crate::replication) fn next(&mut self, frame: &mut Bytes) -> Result<Option<Bytes>, MalformedRecord> {
        if self.begun.is_empty()
            && let Some(whole) = record_length(frame)?.filter(|whole| *whole <= frame.len())
        {
            let mut record = frame.split_to(whole);
            record.advance(LENGTH);
            return Ok(Some(record));
        }
        loop {
            let wanted = record_length(&self.begun)?.unwrap_or(LENGTH) - self.begun.len();
            if wanted == 0 {
                // After `split`, the empty rest would keep the record's memory allocated.
                let mut record = std::mem::take(&mut self.begun).freeze();
                record.advance(LENGTH);
                return Ok(Some(record));
            }
            if frame.is_empty() {
                return Ok(None);
            }
            let more = frame.split_to(wanted.min(frame.len()));
            // When an eighth of a record has arrived, the buffer gets room for the whole record, so
            // that most bytes are copied only once. It gets no more room than that, because the
            // store keeps this buffer as the memory of a large value.
            if more.len() < wanted && self.begun.len() + more.len() > (self.begun.len() + wanted) / 8 {
                self.begun.reserve(wanted);
            }
            self.begun.extend_from_slice(&more);
        }
    }
}

/// The complete records at the beginning of `bytes`, without their lengths.
pub(in crate::replication) fn whole_records(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || Some(&bytes.split_off(..record_length(bytes).ok()??)?[LENGTH..]))
}

/// The length of the record that begins here, including the bytes of the length itself. `None` if
/// the length itself is incomplete.
fn record_length(bytes: &[u8]) -> Result<Option<usize>, MalformedRecord> {
    let Some(length) = bytes.first_chunk::<LENGTH>() else {
        return Ok(None);
    };
    let length = u32::from_le_bytes(*length) as usize;
    if length == 0 || length > MAX_RECORD { Err(MalformedRecord) } else { Ok(Some(LENGTH + length)) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn records_are_restored_however_the_stream_is_cut(
            records in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..50), 0..20),
            cuts in prop::collection::vec(1..40usize, 0..60),
        ) {
            let mut stream = BytesMut::new();
            for record in &records {
                stream.extend_from_slice(&(record.len() as u32).to_le_bytes());
                stream.extend_from_slice(record);
            }
            let (mut stream, mut assembler, mut seen) = (stream.freeze(), Assembler::default(), Vec::new());
            let mut cuts = cuts.into_iter();
            while !stream.is_empty() {
                let mut frame = stream.split_to(cuts.next().unwrap_or(usize::MAX).min(stream.len()));
                while let Some(record) = assembler.next(&mut frame).unwrap() {
                    seen.push(record.to_vec());
                }
            }
            prop_assert_eq!(seen, records);
        }
    }

    #[test]
    fn the_assembler_does_not_keep_the_memory_of_a_returned_record() {
        let mut second = Bytes::from([&1000u32.to_le_bytes()[..], &[7; 1000]].concat());
        let (mut first, mut assembler) = (second.split_to(500), Assembler::default());
        assert_eq!(assembler.next(&mut first), Ok(None));
        let record = assembler.next(&mut second).unwrap().expect("the record is complete");
        assert!(record.is_unique());
    }

    #[test]
    fn a_record_with_an_invalid_length_is_refused() {
        for length in [0, u32::MAX] {
            let mut frame = Bytes::copy_from_slice(&length.to_le_bytes());
            assert_eq!(Assembler::default().next(&mut frame), Err(MalformedRecord));
        }
    }
}
