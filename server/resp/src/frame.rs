use std::ops::Range;

use bytes::Bytes;

use crate::Args;

/// The positions of one request's arguments. Reuse a `Frame` for later requests, so that they
/// allocate no memory. Between two reads, the `Frame` keeps the arguments of an incomplete request.
#[derive(Debug, Default)]
pub struct Frame {
    spans: Vec<Span>,
    /// The bytes of an inline request's arguments, after quotes and escapes were resolved. The read
    /// buffer only has the text as the client typed it.
    unquoted: Vec<u8>,
    is_inline: bool,
}

impl Frame {
    pub fn new() -> Self {
        Self::default()
    }

    /// The arguments of the request that [`Decoder::decode`](crate::Decoder::decode) found. `buf`
    /// must begin with the bytes that the decoder was given. If `buf` is shorter, [`Args::get`]
    /// returns `None` for arguments that reach beyond its end.
    #[inline]
    pub fn args<'a>(&'a self, buf: &'a [u8]) -> Args<'a> {
        if self.is_inline { Args::from_spans(&self.unquoted, &self.spans) } else { Args::from_frame(buf, &self.spans) }
    }

    /// Like [`args`](Self::args), but for a buffer that can be shared, so that an argument can be
    /// kept without a copy ([`Args::shared`]).
    pub fn shared_args<'a>(&'a self, buf: &'a Bytes) -> Args<'a> {
        if self.is_inline {
            Args::from_spans(&self.unquoted, &self.spans)
        } else {
            Args::from_shared_spans(buf, &self.spans)
        }
    }

    /// Frees the memory that a large request needed, but keeps room for `arguments` arguments.
    pub fn shrink_to(&mut self, arguments: usize) {
        self.spans.shrink_to(arguments);
        self.unquoted.shrink_to(arguments);
    }

    /// Allocated bytes, used or not.
    pub fn allocated(&self) -> usize {
        self.spans.capacity() * size_of::<Span>() + self.unquoted.capacity()
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        self.spans.clear();
        self.unquoted.clear();
        self.is_inline = false;
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.spans.len()
    }

    /// Adds an argument. Memory grows with the arguments that have arrived, never with the number
    /// that a header announces.
    #[inline]
    pub(crate) fn push(&mut self, span: Span) {
        self.spans.push(span);
    }

    /// Begins an argument of an inline request. [`push_inline_byte`](Self::push_inline_byte) then
    /// adds its bytes.
    pub(crate) fn begin_inline_argument(&mut self) {
        self.is_inline = true;
        self.spans.push(Span::new(self.unquoted.len(), 0));
    }

    pub(crate) fn push_inline_byte(&mut self, byte: u8) {
        self.unquoted.push(byte);
        if let Some(span) = self.spans.last_mut() {
            span.len += 1;
        }
    }
}

/// A range of a buffer. Offsets of 32 bits halve the memory for a request of many arguments. The
/// decoder refuses requests that need larger offsets.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Span {
    start: u32,
    len: u32,
}

impl Span {
    /// `start + len` must fit 32 bits.
    #[inline]
    pub(crate) fn new(start: usize, len: usize) -> Self {
        debug_assert!(start + len <= u32::MAX as usize);
        Self { start: start as u32, len: len as u32 }
    }

    #[inline]
    pub(crate) fn range(self) -> Range<usize> {
        let start = self.start as usize;
        start..start + self.len as usize
    }
}
