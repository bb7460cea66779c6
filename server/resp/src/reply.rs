use std::fmt::{self, Write};
use std::io::IoSlice;

use bytes::{Buf, Bytes};

use crate::output::{Mark, Output};
use crate::{ProtocolError, format_double, head};

/// The protocol version that a connection has chosen for its replies (`HELLO 2`, `HELLO 3`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

/// Replies that wait to be written, in order. Small values are copied into one buffer; large shared
/// values are linked in between without a copy.
///
/// It is a [`Buf`], so any vectored writer can drain it. [`advance`](Buf::advance) panics past its
/// end, as for every `Buf`. It grows without a limit: the caller must check [`len`](Self::len)
/// against the connection's output limit.
#[derive(Debug, Default)]
pub struct Reply {
    protocol: Protocol,
    pub(crate) output: Output,
}

/// The unwritten output.
impl Reply {
    /// An empty output in RESP2, which connections begin with.
    pub fn new() -> Self {
        Self::default()
    }

    #[inline]
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Sets the protocol of the replies that are appended from now on.
    pub fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
    }

    /// The number of unwritten bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.output.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Drops the unwritten bytes. The protocol stays.
    pub fn clear(&mut self) {
        self.output.clear();
    }

    /// The current end of the output.
    #[inline]
    pub fn mark(&self) -> Mark {
        self.output.mark()
    }

    /// Removes everything that was appended since `mark`, unless it has been written out.
    pub fn rewind(&mut self, mark: Mark) {
        self.output.rewind(mark);
    }

    /// The bytes in the buffer, into which small values are copied.
    #[inline]
    pub fn buffered(&self) -> usize {
        self.output.buffered()
    }

    /// Moves the buffer's bytes behind `mark` and behind the last shared value into an allocation of
    /// their own, and returns their number. Later marks become invalid.
    pub fn detach(&mut self, mark: Mark) -> usize {
        self.output.detach(mark)
    }

    /// The unwritten bytes in order, in slices that are not empty.
    pub fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        self.output.chunks()
    }

    /// Takes the unwritten bytes, in order. Shared values are not copied.
    pub fn take_parts(&mut self) -> Vec<Bytes> {
        self.output.take_parts()
    }

    /// Frees the memory that earlier replies needed, but keeps room for `capacity` bytes, and all
    /// unwritten bytes.
    pub fn shrink_to(&mut self, capacity: usize) {
        self.output.shrink_to(capacity);
    }

    /// Allocated bytes, used or not. Linked values are not counted.
    pub fn allocated(&self) -> usize {
        self.output.allocated()
    }
}

impl Buf for Reply {
    fn remaining(&self) -> usize {
        self.output.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.output.chunk()
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        self.output.chunks_vectored(slices)
    }

    fn advance(&mut self, count: usize) {
        self.output.advance(count);
    }
}

/// Replies that are the same in both protocols.
impl Reply {
    #[inline]
    pub fn ok(&mut self) {
        self.output.text().extend_from_slice(b"+OK\r\n");
    }

    /// A status, such as `PONG`. Line breaks within it become blanks. Line breaks at its start and
    /// end are removed.
    #[inline]
    pub fn simple(&mut self, status: &str) {
        self.line(b'+', status.as_bytes());
    }

    /// An error that begins with its code: `ERR no such key`. Line breaks are treated as in
    /// [`simple`](Self::simple).
    #[inline]
    pub fn error(&mut self, text: impl AsRef<[u8]>) {
        self.line(b'-', text.as_ref());
    }

    /// The last reply of a connection that is closed because of a malformed request.
    pub fn protocol_error(&mut self, error: ProtocolError) {
        let mut text = b"ERR ".to_vec();
        text.extend_from_slice(&error.text());
        self.error(text);
    }

    #[inline]
    pub fn integer(&mut self, value: i64) {
        head::append(self.output.text(), b':', value);
    }

    #[inline]
    pub fn bulk(&mut self, value: &[u8]) {
        let text = self.output.text();
        text.reserve(head::HEAD_MAX + value.len() + 2);
        head::append(text, b'$', value.len() as i64);
        text.extend_from_slice(value);
        text.extend_from_slice(b"\r\n");
    }

    /// [`bulk`](Self::bulk) of a shared value, which is not copied if it has at least
    /// [`LINK_MIN`](crate::LINK_MIN) bytes.
    #[inline]
    pub fn bulk_shared(&mut self, value: Bytes) {
        self.head(b'$', value.len());
        self.raw_shared(value);
        self.output.text().extend_from_slice(b"\r\n");
    }

    /// As [`bulk_shared`](Self::bulk_shared), for a value in several parts.
    pub fn bulk_of_parts(&mut self, parts: Vec<Bytes>) {
        self.head(b'$', parts.iter().map(Bytes::len).sum());
        for part in parts {
            self.raw_shared(part);
        }
        self.output.text().extend_from_slice(b"\r\n");
    }

    /// A number as a bulk string.
    #[inline]
    pub fn bulk_integer(&mut self, value: i64) {
        self.bulk(itoa::Buffer::new().format(value).as_bytes());
    }

    /// Formatted text as a bulk string, without a temporary string.
    pub fn bulk_text(&mut self, text: fmt::Arguments<'_>) {
        if let Some(text) = text.as_str() {
            return self.bulk(text.as_bytes());
        }
        let output = self.output.text();
        let start = output.len();
        // This fails only if a `Display` of the caller does. The reply is then the text up to
        // there.
        let _ = TextWriter(output).write_fmt(text);
        let end = output.len();
        head::append(output, b'$', (end - start) as i64);
        let head = output.len() - end;
        output[start..].rotate_right(head);
        output.extend_from_slice(b"\r\n");
    }

    /// The header of an array. `count` replies must follow.
    #[inline]
    pub fn array(&mut self, count: usize) {
        self.head(b'*', count);
    }

    /// An array of bulk strings.
    pub fn bulk_array(&mut self, values: impl IntoIterator<Item: AsRef<[u8]>, IntoIter: ExactSizeIterator>) {
        let values = values.into_iter();
        self.array(values.len());
        for value in values {
            self.bulk(value.as_ref());
        }
    }

    /// The name of a field of a [`map`](Self::map). Its value must follow:
    /// `reply.field("port").integer(6379)`.
    pub fn field(&mut self, name: &str) -> &mut Reply {
        self.bulk(name.as_bytes());
        self
    }

    /// Appends a reply that is already encoded, such as the reply of another node.
    #[inline]
    pub fn raw(&mut self, reply: &[u8]) {
        self.output.text().extend_from_slice(reply);
    }

    /// [`raw`](Self::raw) of shared bytes, which are not copied if there are at least
    /// [`LINK_MIN`](crate::LINK_MIN).
    #[inline]
    pub fn raw_shared(&mut self, reply: Bytes) {
        self.output.link(reply);
    }
}

/// Replies with a type of their own in RESP3 and a substitute in RESP2.
impl Reply {
    /// A missing value: `$-1` or `_`.
    #[inline]
    pub fn null(&mut self) {
        self.either(b"$-1\r\n", b"_\r\n");
    }

    /// The value as `write` appends it, or [`null`](Self::null) if there is none.
    #[inline]
    pub fn optional<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Reply, T)) {
        match value {
            Some(value) => write(self, value),
            None => self.null(),
        }
    }

    /// A missing array: `*-1` or `_`.
    #[inline]
    pub fn null_array(&mut self) {
        self.either(b"*-1\r\n", b"_\r\n");
    }

    /// A boolean: `:1` and `:0`, or `#t` and `#f`.
    #[inline]
    pub fn boolean(&mut self, value: bool) {
        if value {
            self.either(b":1\r\n", b"#t\r\n");
        } else {
            self.either(b":0\r\n", b"#f\r\n");
        }
    }

    /// The header of a map. `pairs` keys, each with its value, must follow. In RESP2 it is an
    /// array.
    #[inline]
    pub fn map(&mut self, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.head(b'*', pairs.saturating_mul(2)),
            Protocol::Resp3 => self.head(b'%', pairs),
        }
    }

    /// The header of a set of `count` members. In RESP2 it is an array.
    #[inline]
    pub fn set(&mut self, count: usize) {
        self.array_like(b'~', count);
    }

    /// The header of a push message of `count` elements, which answers no request. In RESP2 it is
    /// an array. [`withhold`](Self::withhold) leaves it in place.
    pub fn push(&mut self, count: usize) {
        self.output.begin_message();
        self.array_like(b'>', count);
    }

    /// The header of `pairs` attributes of the reply that follows them. Returns false and appends
    /// nothing in RESP2, which has no attributes. The caller must then leave the pairs out.
    #[must_use = "without RESP3 the pairs must not be appended"]
    pub fn attribute(&mut self, pairs: usize) -> bool {
        let known = self.protocol == Protocol::Resp3;
        if known {
            self.head(b'|', pairs);
        }
        known
    }

    /// A double, formatted by [`format_double`]. In RESP2 it is a bulk string.
    pub fn double(&mut self, value: f64) {
        let text = format_double(value);
        self.bulk_or_line(b',', text.as_bytes());
    }

    /// An integer of any size, in decimal digits. In RESP2 it is a bulk string.
    pub fn big_number(&mut self, digits: &str) {
        self.bulk_or_line(b'(', digits.as_bytes());
    }

    /// Text with a format of three letters, such as `txt` or `mkd`. In RESP2 it is a bulk string. A
    /// shorter format is padded with blanks, a longer one is truncated.
    pub fn verbatim(&mut self, format: &str, text: &[u8]) {
        if self.protocol == Protocol::Resp2 {
            return self.bulk(text);
        }
        self.head(b'=', FORMAT_LETTERS + 1 + text.len());
        let letters = format.bytes().chain(std::iter::repeat(b' ')).take(FORMAT_LETTERS);
        self.output.text().extend(letters);
        self.output.text().push(b':');
        self.output.text().extend_from_slice(text);
        self.output.text().extend_from_slice(b"\r\n");
    }

    #[inline]
    fn either(&mut self, resp2: &[u8], resp3: &[u8]) {
        self.output.text().extend_from_slice(match self.protocol {
            Protocol::Resp2 => resp2,
            Protocol::Resp3 => resp3,
        });
    }

    #[inline]
    fn array_like(&mut self, resp3: u8, count: usize) {
        self.head(if self.protocol == Protocol::Resp3 { resp3 } else { b'*' }, count);
    }

    fn bulk_or_line(&mut self, resp3: u8, text: &[u8]) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => self.line(resp3, text),
        }
    }
}

/// Length of a verbatim string's format.
const FORMAT_LETTERS: usize = 3;

/// The parts that replies consist of.
impl Reply {
    /// `<kind><text>`, with `text` kept on one line by [`append_one_line`].
    #[inline]
    fn line(&mut self, kind: u8, text: &[u8]) {
        let output = self.output.text();
        output.reserve(text.len() + 3);
        output.push(kind);
        append_one_line(output, text);
        output.extend_from_slice(b"\r\n");
    }

    /// `<kind><count>`
    #[inline]
    fn head(&mut self, kind: u8, count: usize) {
        head::append(self.output.text(), kind, count as i64);
    }
}

/// Appends `text` without its line ends. After a line end, a client would read the rest of the text
/// as another reply.
#[inline]
fn append_one_line(output: &mut Vec<u8>, text: &[u8]) {
    let start = output.len();
    output.extend_from_slice(trim_line_ends(text));
    for byte in &mut output[start..] {
        if is_line_end(*byte) {
            *byte = b' ';
        }
    }
}

fn trim_line_ends(text: &[u8]) -> &[u8] {
    let start = text.iter().position(|&byte| !is_line_end(byte)).unwrap_or(text.len());
    let end = text.iter().rposition(|&byte| !is_line_end(byte)).map_or(start, |last| last + 1);
    &text[start..end]
}

fn is_line_end(byte: u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}

/// Lets `write!` append to a byte vector.
struct TextWriter<'a>(&'a mut Vec<u8>);

impl Write for TextWriter<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.extend_from_slice(text.as_bytes());
        Ok(())
    }
}
