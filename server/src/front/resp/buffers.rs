//! The buffers that a connection needs while it works on requests. Each thread keeps a pool of
//! them.
//!
//! So ten thousand idle connections have no buffers, and the few busy ones find buffers that are
//! still in the processor's caches.

use std::cell::RefCell;
use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use forebay_resp::{Args, Decoded, Decoder, Frame, Limits, ProtocolError, Reply};

/// The initial capacity of the input buffer, in bytes. The buffer grows for larger requests.
pub(super) const READ_BYTES: usize = 16 * 1024;

/// When the input buffer is full, it grows to this many times the bytes that have arrived. If the
/// rest of the request fits into about twice that size, it grows to the whole request. The
/// announced size is not allocated at once, because a client can announce a large request at no
/// cost. Smaller steps would copy the received bytes more often, and the thread serves no other
/// connection meanwhile.
const GROWTH: usize = 8;

/// The size from which a request's value stays in the buffer in which it arrived. Copying the value
/// would take longer than allocating a new input buffer.
const LARGE_REQUEST: usize = 64 * 1024;

/// The most buffers that a thread keeps in its pool.
const MAX_POOLED: usize = 16;

/// The largest capacities that buffers in the pool may have, in bytes. Larger buffers are freed.
const LARGEST_KEPT_INPUT: usize = 64 * 1024;
const LARGEST_KEPT_REPLY: usize = 64 * 1024;
const LARGEST_KEPT_FRAME: usize = 8 * 1024;

/// The buffers of one connection.
pub(super) struct Buffers {
    pub(super) input: BytesMut,
    pub(super) requests: DecodedRequests,
    pub(super) reply: Reply,
}

/// The decoded requests at the beginning of the input, and the position of the next one to run.
#[derive(Default)]
pub(super) struct DecodedRequests {
    /// Reused for each batch. Only the first `decoded` elements hold a request.
    requests: Vec<DecodedRequest>,
    decoded: usize,
    next: usize,
    /// The bytes of a single large request that was taken out of the input, and still waits. Later
    /// requests may have arrived in the input.
    large: Option<Bytes>,
}

/// A decoded request: the position of its bytes in the input, and its arguments within them.
#[derive(Default)]
struct DecodedRequest {
    bytes: Range<usize>,
    frame: Frame,
}

impl DecodedRequests {
    /// Decodes at most `most` requests from the beginning of `input`. All requests that were
    /// decoded before must be done. If there is no complete request, returns the number of missing
    /// bytes, as in [`Decoded::Incomplete`].
    ///
    /// # Errors
    /// If the first request violates the protocol. A violation after complete requests is reported
    /// once those are done.
    #[inline]
    pub(super) fn decode(
        &mut self,
        decoder: &mut Decoder,
        input: &mut BytesMut,
        limits: &Limits,
        most: usize,
    ) -> Result<Option<usize>, ProtocolError> {
        debug_assert!(self.is_done(), "requests would be lost");
        let mut at = 0;
        while self.decoded < most {
            if self.requests.len() == self.decoded {
                self.requests.push(DecodedRequest::default());
            }
            let DecodedRequest { bytes, frame } = &mut self.requests[self.decoded];
            let ended = match decoder.decode(&input[at..], limits, frame) {
                Ok(Decoded::Request { consumed }) => {
                    *bytes = at..at + consumed;
                    self.decoded += 1;
                    at += consumed;
                    continue;
                }
                Ok(Decoded::Nothing { consumed }) => {
                    at += consumed;
                    continue;
                }
                Ok(Decoded::Incomplete { missing }) => Ok(Some(missing)),
                Err(error) => Err(error),
            };
            if self.decoded == 0 {
                input.advance(at);
                return ended;
            }
            // The next call decodes this incomplete request again from its beginning, because it
            // then writes into another frame. So the decoder's progress is discarded.
            *decoder = Decoder::new();
            break;
        }
        Ok(None)
    }

    /// The requests that have not run yet, in order.
    #[inline]
    pub(super) fn remaining<'r>(&'r self, input: &'r [u8]) -> impl Iterator<Item = Args<'r>> {
        self.requests[self.next..self.decoded].iter().map(|request| request.frame.args(&input[request.bytes.clone()]))
    }

    /// True if the input has at most `most` decoded requests, and none of them has begun to run.
    #[inline]
    pub(super) fn are_few(&self, most: usize) -> bool {
        self.next == 0 && self.decoded <= most && self.large.is_none()
    }

    /// Takes the input buffer, if it has one large request and nothing else. The store can then
    /// keep a value in this memory.
    pub(super) fn take_large(&mut self, input: &mut BytesMut) -> Option<Bytes> {
        if self.large.is_some() {
            return self.large.take();
        }
        let is_large = self.decoded == 1 && self.next == 0 && input.len() >= LARGE_REQUEST;
        // The store would keep the unused capacity as well, so there must be little of it.
        let fits = || self.requests[0].bytes == (0..input.len()) && input.capacity() - input.len() <= input.len() / 8;
        (is_large && fits()).then(|| std::mem::take(input).freeze())
    }

    /// Notes that the request that [`take_large`](Self::take_large) took is done.
    pub(super) fn done_large(&mut self, input: &mut BytesMut) {
        self.clear();
        input.reserve(READ_BYTES);
    }

    /// Keeps the request that [`take_large`](Self::take_large) took, because it has to wait.
    pub(super) fn return_large(&mut self, request: Bytes) {
        self.large = Some(request);
    }

    /// The arguments of the request that [`take_large`](Self::take_large) took.
    pub(super) fn large<'r>(&'r self, request: &'r Bytes) -> Args<'r> {
        self.requests[self.next].frame.shared_args(request)
    }

    /// The next request, and the position in the input where the bytes behind it begin.
    pub(super) fn next<'r>(&'r self, input: &'r [u8]) -> Option<(Args<'r>, usize)> {
        if let Some(large) = &self.large {
            return Some((self.large(large), 0));
        }
        let request = self.requests[..self.decoded].get(self.next)?;
        Some((request.frame.args(&input[request.bytes.clone()]), request.bytes.end))
    }

    /// Notes that `count` more requests are done. After the last one, this removes all of them from
    /// the input.
    #[inline]
    pub(super) fn done(&mut self, count: usize, input: &mut BytesMut) {
        self.next += count;
        debug_assert!(self.next <= self.decoded);
        if self.is_done() {
            match self.large.take() {
                Some(_) => self.done_large(input),
                None => self.finish(input),
            }
        }
    }

    #[inline]
    pub(super) fn is_done(&self) -> bool {
        self.next == self.decoded
    }

    #[inline(always)]
    fn finish(&mut self, input: &mut BytesMut) {
        if let Some(last) = self.requests[..self.decoded].last() {
            input.advance(last.bytes.end);
        }
        self.clear();
    }

    /// The position in the input behind the requests that are done.
    fn done_bytes(&self) -> usize {
        self.requests[..self.next].last().map_or(0, |request| request.bytes.end)
    }

    /// Forgets the requests that are done, after their bytes were removed from the input.
    fn forget_done(&mut self) {
        let removed = self.done_bytes();
        self.requests.drain(..self.next);
        (self.next, self.decoded) = (0, self.decoded - self.next);
        for DecodedRequest { bytes, .. } in &mut self.requests[..self.decoded] {
            *bytes = bytes.start - removed..bytes.end - removed;
        }
    }

    /// Forgets all requests, after they were removed from the input. Frees the large frames.
    fn clear(&mut self) {
        let used = self.requests.len().min(self.decoded + 1);
        for request in &mut self.requests[..used] {
            if request.frame.allocated() > LARGEST_KEPT_FRAME {
                request.frame = Frame::new();
            }
        }
        (self.next, self.decoded) = (0, 0);
        self.large = None;
    }
}

/// Boxed, because a connection takes and returns its buffers with every read, and they are too
/// large to be moved each time.
type Pool = Vec<Box<Buffers>>;

thread_local! {
    static POOL: RefCell<Pool> = const { RefCell::new(Vec::new()) };
}

impl Buffers {
    /// Takes buffers from the pool, or creates them. The input buffer begins with `input`.
    #[inline(always)]
    pub(super) fn take_with(input: &[u8]) -> Box<Buffers> {
        let mut buffers = POOL.with_borrow_mut(Vec::pop).unwrap_or_else(Buffers::new);
        buffers.input.extend_from_slice(input);
        buffers
    }

    fn new() -> Box<Buffers> {
        let input = BytesMut::with_capacity(READ_BYTES);
        Box::new(Buffers { input, requests: DecodedRequests::default(), reply: Reply::new() })
    }

    /// Makes room for the `missing` bytes of a request, or for some of them if they are many more
    /// than have arrived (see [`GROWTH`]).
    pub(super) fn make_room(&mut self, missing: usize) {
        let (len, Some(room)) = (self.input.len(), self.lacking_room(missing)) else { return };
        if len + room <= LARGE_REQUEST {
            return self.input.reserve(room);
        }
        // `reserve` would round the capacity up. With the exact capacity, the memory ends where the
        // request ends.
        let mut grown = BytesMut::with_capacity(len + room);
        grown.extend_from_slice(&self.input);
        self.input = grown;
    }

    /// The bytes that [`Self::make_room`] would allocate.
    pub(super) fn growth(&self, missing: usize) -> usize {
        self.lacking_room(missing).map_or(0, |room| self.input.len() + room)
    }

    /// The free bytes that the input needs now. `None` if it has enough.
    fn lacking_room(&self, missing: usize) -> Option<usize> {
        let (len, capacity) = (self.input.len(), self.input.capacity());
        // A large request is copied only when its buffer is full, not at each read. The buffer of a
        // small request is copied earlier. This costs little, and makes room for many more
        // requests.
        let is_large = len + missing > LARGE_REQUEST;
        if capacity - len >= if is_large { missing.min(READ_BYTES) } else { READ_BYTES } {
            return None;
        }
        let step = len.saturating_mul(GROWTH - 1).max(READ_BYTES);
        // If at most twice `step` is missing, the buffer grows to the whole request. If it grew by
        // `step` only, nearly all bytes would soon be copied once more, for a small rest.
        Some(if missing / 2 <= step { missing.max(READ_BYTES) } else { step })
    }

    /// Frees the memory that earlier large requests and replies have left. Call it before a wait
    /// that has no time limit, if the connection cannot return its buffers.
    #[cold]
    pub(super) fn trim(&mut self) {
        self.reply.shrink_to(LARGEST_KEPT_REPLY);
        let done = self.requests.done_bytes();
        // [`Self::make_room`] leaves less room than this, so a request that is still arriving keeps
        // its buffer.
        let too_much = 2 * (GROWTH * (self.input.len() - done)).max(LARGEST_KEPT_INPUT);
        // Unlike `capacity`, `try_reclaim` also counts the consumed part of the allocation.
        if done >= too_much || self.input.try_reclaim(too_much) {
            let mut rest = BytesMut::with_capacity(self.input.len() - done + READ_BYTES);
            rest.extend_from_slice(&self.input[done..]);
            self.input = rest;
            self.requests.forget_done();
        }
    }

    /// Returns the buffers to the thread's pool.
    pub(super) fn recycle(mut self: Box<Buffers>) {
        self.input.clear();
        self.requests.clear();
        self.reply.clear();
        if self.reply.allocated() > LARGEST_KEPT_REPLY {
            self.reply.shrink_to(LARGEST_KEPT_REPLY);
        }
        // After `clear`, `reserve` makes the whole allocation usable again, including the part that
        // was consumed.
        self.input.reserve(READ_BYTES);
        if self.input.capacity() > LARGEST_KEPT_INPUT {
            self.input = BytesMut::with_capacity(READ_BYTES);
        }
        POOL.with_borrow_mut(|pool| {
            if pool.len() < MAX_POOLED {
                pool.push(self);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrive(buffers: &mut Buffers, mut request: &[u8]) -> usize {
        let (mut decoder, limits, mut most) = (Decoder::new(), Limits::default(), 0);
        loop {
            let missing = buffers.requests.decode(&mut decoder, &mut buffers.input, &limits, 1).expect("no violation");
            let Some(missing) = missing else { return most };
            buffers.make_room(missing);
            most = most.max(buffers.input.capacity() / buffers.input.len().max(READ_BYTES));
            let (now, later) = request.split_at(request.len().min(buffers.input.capacity() - buffers.input.len()));
            assert!(!now.is_empty(), "there is no room");
            buffers.input.extend_from_slice(now);
            request = later;
        }
    }

    #[test]
    fn a_large_request_ends_where_its_memory_ends_and_is_not_copied() {
        for size in [LARGE_REQUEST, 1_000_000, 5_000_000] {
            let head = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${size}\r\n");
            let request = [head.as_bytes(), &vec![b'x'; size], b"\r\n"].concat();
            let mut buffers = Buffers::new();
            let most = arrive(&mut buffers, &request);
            assert!(most <= 2 * GROWTH, "the buffer grew to {most} times the received bytes");
            let at = buffers.input.as_ptr();
            let taken = buffers.requests.take_large(&mut buffers.input).expect("it is large");
            let value = buffers.requests.large(&taken).shared(2).expect("it can be shared");
            assert_eq!(value.as_ptr(), at.wrapping_add(head.len()));
            assert_eq!(value.len(), size);
            buffers.requests.return_large(taken);
            buffers.input.extend_from_slice(b"PING\r\n");
            let (args, end) = buffers.requests.next(&buffers.input).expect("it waits");
            assert_eq!((args.get(2).map(<[u8]>::as_ptr), end), (Some(value.as_ptr()), 0));
            buffers.requests.done(1, &mut buffers.input);
            assert_eq!((&buffers.input[..], buffers.requests.is_done()), (&b"PING\r\n"[..], true));
        }
    }

    #[test]
    fn a_large_request_that_arrives_slowly_is_seldom_moved() {
        const SIZE: usize = 5_000_000;
        let mut buffers = Buffers::new();
        let head = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${SIZE}\r\n");
        let request = [head.as_bytes(), &vec![b'x'; SIZE], b"\r\n"].concat();
        let (mut decoder, limits) = (Decoder::new(), Limits::default());
        let (mut moves, mut at) = (0, buffers.input.as_ptr());
        for piece in request.chunks(1_000) {
            let missing = buffers.requests.decode(&mut decoder, &mut buffers.input, &limits, 1).expect("no violation");
            buffers.make_room(missing.expect("the request is incomplete"));
            assert!(buffers.input.capacity() - buffers.input.len() >= piece.len(), "there is no room");
            buffers.input.extend_from_slice(piece);
            buffers.trim();
            moves += usize::from(std::mem::replace(&mut at, buffers.input.as_ptr()) != at);
        }
        assert!(moves <= 4, "the request was moved {moves} times");
        assert_eq!(buffers.requests.decode(&mut decoder, &mut buffers.input, &limits, 1), Ok(None));
        assert!(buffers.requests.take_large(&mut buffers.input).is_some(), "the buffer has room left");
    }

    /// Buffers in which a large request is done and answered. `behind` has arrived with it.
    fn after_a_large_request(behind: &[u8]) -> Box<Buffers> {
        let (mut buffers, large) = (Buffers::new(), vec![b'x'; 1_000_000]);
        let Buffers { input, requests, reply } = &mut *buffers;
        input.extend_from_slice(&[b"*2\r\n$4\r\nECHO\r\n$1000000\r\n", &large[..], b"\r\n", behind].concat());
        assert_eq!(requests.decode(&mut Decoder::new(), input, &Limits::default(), 64), Ok(None));
        requests.done(1, input);
        reply.bulk(&large);
        reply.clear();
        buffers
    }

    fn is_small(buffers: &mut Buffers) -> bool {
        let has_small_input = buffers.input.len() < READ_BYTES && !buffers.input.try_reclaim(LARGEST_KEPT_INPUT);
        has_small_input && buffers.reply.allocated() <= LARGEST_KEPT_REPLY
    }

    #[test]
    fn an_unfinished_request_does_not_keep_the_memory_of_a_large_one() {
        let unfinished = [&b"*2\r\n$4\r\nECHO\r\n$5000\r\n"[..], &[b'y'; 3000]].concat();
        let mut buffers = after_a_large_request(&unfinished);
        buffers.trim();
        assert!(is_small(&mut buffers));
        assert_eq!(buffers.input, unfinished);
    }

    #[test]
    fn a_blocked_request_does_not_keep_the_memory_of_a_large_one() {
        let mut buffers = after_a_large_request(b"BLPOP jobs 0\r\nGET next\r\nPI");
        buffers.trim();
        assert!(is_small(&mut buffers));
        let Buffers { input, requests, .. } = &mut *buffers;
        let keys: Vec<_> = requests.remaining(input).filter_map(|args| args.get(1)).collect();
        assert_eq!(keys, [b"jobs", b"next"]);
        requests.done(2, input);
        assert_eq!(&input[..], b"PI");
    }

    #[test]
    fn a_large_request_with_others_behind_it_does_not_take_the_buffer() {
        let mut buffers = Buffers::new();
        let request = [b"*2\r\n$3\r\nGET\r\n$70000\r\n", &[b'x'; 70_000][..], b"\r\n"].concat();
        buffers.input.extend_from_slice(&[&request[..], b"PING\r\n"].concat());
        arrive(&mut buffers, b"");
        assert!(buffers.requests.take_large(&mut buffers.input).is_none());
    }
}
