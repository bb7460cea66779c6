//! The encoding of requests and replies in a stream. Both are called *calls* here. A call consists
//! of its number (u64), the length of its content (u32), and the content; the integers are
//! little-endian. A reply has the number of its request. The stream is cut into batches at any
//! position. Each batch is one message, so a large call does not make a large message.

use std::cmp::Ordering;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tonic::Status;

use super::MAX_CALL;

/// Bytes in front of each call's content.
pub(crate) const HEADER: usize = size_of::<u64>() + size_of::<u32>();

/// A peer announces a call above the size limit, so its stream is not a valid stream of calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a peer announces a call of {0} bytes, and the limit is {MAX_CALL}")]
pub(crate) struct TooLong(usize);

impl From<TooLong> for Status {
    fn from(too_long: TooLong) -> Status {
        Status::data_loss(too_long.to_string())
    }
}

/// Appends a call of at most [`MAX_CALL`] bytes.
pub(crate) fn put(batch: &mut BytesMut, number: u64, content: &[u8]) {
    batch.reserve(HEADER + content.len());
    put_header(batch, number, content.len());
    batch.put_slice(content);
}

/// Appends the header of a call of `length` bytes, at most [`MAX_CALL`].
pub(crate) fn put_header(batch: &mut BytesMut, number: u64, length: usize) {
    debug_assert!(length <= MAX_CALL, "the call is above the limit");
    batch.put_u64_le(number);
    batch.put_u32_le(length as u32);
}

/// Splits a stream's batches into calls. Most calls lie within one batch, and are returned without
/// a copy.
#[derive(Default)]
pub(crate) struct Calls {
    /// The beginning of a call whose end has not arrived yet, with its header. It grows with the
    /// bytes that arrive, not with the announced length.
    begun: Vec<u8>,
}

impl Calls {
    /// Takes the next call out of `batch`. `None` when the batch is used up.
    ///
    /// # Errors
    /// When a call announces a length above the limit.
    #[inline]
    pub(crate) fn next(&mut self, batch: &mut Bytes) -> Result<Option<(u64, Bytes)>, TooLong> {
        if batch.is_empty() {
            return Ok(None);
        }
        let Some((number, length)) = header(batch).filter(|_| self.begun.is_empty()) else {
            return self.next_in_parts(batch);
        };
        // The last call takes over the batch's memory instead of sharing it.
        let mut content = match (HEADER + length).cmp(&batch.len()) {
            Ordering::Less => batch.split_to(HEADER + length),
            Ordering::Equal => std::mem::take(batch),
            Ordering::Greater => return self.next_in_parts(batch),
        };
        content.advance(HEADER);
        Ok(Some((number, content)))
    }

    /// As [`Self::next`], for a call that is split over several batches.
    #[cold]
    fn next_in_parts(&mut self, batch: &mut Bytes) -> Result<Option<(u64, Bytes)>, TooLong> {
        loop {
            let whole = whole_length(&self.begun)?;
            if self.begun.len() == whole {
                let mut call = Bytes::from(std::mem::take(&mut self.begun));
                let number = call.get_u64_le();
                call.advance(HEADER - size_of::<u64>());
                return Ok(Some((number, call)));
            }
            if batch.is_empty() {
                return Ok(None);
            }
            let missing = whole - self.begun.len();
            self.append(&batch.split_to(missing.min(batch.len())), whole);
        }
    }

    /// The bytes that the begun call has yet to allocate.
    pub(crate) fn unallocated(&self) -> usize {
        whole_length(&self.begun).map_or(0, |whole| whole.saturating_sub(self.begun.capacity()))
    }

    /// Allocates them now.
    pub(crate) fn allocate(&mut self) {
        self.begun.reserve_exact(self.begun.capacity() + self.unallocated() - self.begun.len());
    }

    fn append(&mut self, more: &[u8], whole: usize) {
        let (length, capacity) = (self.begun.len(), self.begun.capacity());
        if capacity - length < more.len() {
            // The capacity doubles until an eighth of the call has arrived. Then it becomes the
            // length of the call, so that most bytes are copied only once. It is never larger,
            // because a stored value may keep all of this memory for long, even an unused part.
            let wanted = if length + more.len() > whole / 8 { whole } else { (2 * capacity).max(length + more.len()) };
            self.begun.reserve_exact(wanted - length);
        }
        self.begun.extend_from_slice(more);
    }
}

/// The number of the call that begins here, and the length of its content. `None` if the header is
/// not complete.
fn header(mut bytes: &[u8]) -> Option<(u64, usize)> {
    (bytes.len() >= HEADER).then(|| (bytes.get_u64_le(), bytes.get_u32_le() as usize))
}

/// The length of the call that begins here, with its header. As long as the header is incomplete,
/// only the length of the header.
fn whole_length(begun: &[u8]) -> Result<usize, TooLong> {
    match header(begun) {
        None => Ok(HEADER),
        Some((_, length)) if length <= MAX_CALL => Ok(HEADER + length),
        Some((_, length)) => Err(TooLong(length)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    type Found = Vec<(u64, Vec<u8>)>;

    /// The calls of a stream that arrives in batches of these lengths.
    fn found(mut stream: Bytes, cuts: Vec<usize>) -> Result<Found, TooLong> {
        let (mut calls, mut cuts, mut found) = (Calls::default(), cuts.into_iter(), Vec::new());
        while !stream.is_empty() {
            let mut batch = stream.split_to(cuts.next().unwrap_or(usize::MAX).min(stream.len()));
            while let Some((number, content)) = calls.next(&mut batch)? {
                found.push((number, content.to_vec()));
            }
            assert!(batch.is_empty(), "a batch was not read to its end");
        }
        Ok(found)
    }

    proptest! {
        #[test]
        fn calls_are_read_wherever_the_stream_is_cut(
            calls in proptest::collection::vec((any::<u64>(), proptest::collection::vec(any::<u8>(), 0..50)), 0..20),
            cuts in proptest::collection::vec(0..40usize, 0..60),
        ) {
            let mut stream = BytesMut::new();
            calls.iter().for_each(|(number, content)| put(&mut stream, *number, content));
            prop_assert_eq!(found(stream.freeze(), cuts), Ok(calls));
        }

        #[test]
        fn any_bytes_are_read_or_refused(
            bytes in proptest::collection::vec(prop_oneof![any::<u8>(), Just(0)], 0..200),
            cuts in proptest::collection::vec(0..40usize, 0..20),
        ) {
            let length = bytes.len();
            let taken = found(Bytes::from(bytes), cuts).map(|calls| calls.iter().map(|(_, content)| HEADER + content.len()).sum());
            prop_assert!(taken.is_err() || taken.is_ok_and(|taken: usize| taken <= length));
        }
    }

    #[test]
    fn calls_within_one_batch_are_not_copied() {
        let mut stream = BytesMut::new();
        (1..=3).for_each(|number| put(&mut stream, number, b"content"));
        let mut batch = stream.freeze();
        let (memory, mut calls) = (batch.as_ptr_range(), Calls::default());
        while let Some((_, content)) = calls.next(&mut batch).expect("calls") {
            assert!(memory.contains(&content.as_ptr()));
        }
        assert_eq!(calls.begun.capacity(), 0);
    }

    #[test]
    fn a_call_in_parts_takes_no_more_memory_than_it_needs() {
        let mut stream = BytesMut::new();
        put(&mut stream, 1, &[7; 1000]);
        let (mut stream, mut calls) = (stream.freeze(), Calls::default());
        while stream.len() > 100 {
            assert_eq!(calls.next(&mut stream.split_to(100)), Ok(None));
            assert!(calls.begun.capacity() <= 8 * calls.begun.len() && calls.begun.capacity() <= HEADER + 1000);
        }
        assert_eq!(calls.next(&mut stream), Ok(Some((1, Bytes::from(vec![7; 1000])))));
        assert_eq!(calls.begun.capacity(), 0);
    }

    #[test]
    fn a_call_above_the_limit_is_refused_as_soon_as_its_header_arrives() {
        let announced = |length: u32| [&1u64.to_le_bytes()[..], &length.to_le_bytes()].concat();
        for cut in [1, HEADER - 1, HEADER] {
            assert_eq!(found(announced(u32::MAX).into(), vec![cut]), Err(TooLong(u32::MAX as usize)));
            assert_eq!(found(announced(MAX_CALL as u32 + 1).into(), vec![cut]), Err(TooLong(MAX_CALL + 1)));
            assert_eq!(found(announced(MAX_CALL as u32).into(), vec![cut]), Ok(Vec::new()));
        }
    }
}
