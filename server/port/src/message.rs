//! The framing of Postgres' protocol, and the few messages that the port reads or writes.
//!
//! <https://www.postgresql.org/docs/current/protocol-message-formats.html>

use bytes::{Buf, BufMut, BytesMut};

/// The bytes of a message's tag and length.
pub(crate) const HEADER: usize = 5;

/// Postgres builds and accepts no larger message.
const MAX_MESSAGE: usize = 1 << 30;

/// Postgres tells statements and portals apart by this many bytes of their names.
const LONGEST_NAME: usize = 63;

/// The bytes of a column in a `RowDescription` after its name. The format code is at the end.
const COLUMN_BYTES: usize = 18;

/// A length that no message can have. The next message cannot be found after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InvalidLength;

/// The tag and the whole length of the message at the beginning. `None` until its header has
/// arrived.
#[inline]
pub(crate) fn header(bytes: &[u8]) -> Result<Option<(u8, usize)>, InvalidLength> {
    let Some(&[tag, ref length @ ..]) = bytes.first_chunk::<HEADER>() else { return Ok(None) };
    match u32::from_be_bytes(*length) as usize {
        length @ 4..=MAX_MESSAGE => Ok(Some((tag, length + 1))),
        _ => Err(InvalidLength),
    }
}

/// The fields of a message that were not read yet. Each method returns `None` beyond the end.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fields<'m>(pub(crate) &'m [u8]);

impl<'m> Fields<'m> {
    #[inline]
    pub(crate) fn string(&mut self) -> Option<&'m [u8]> {
        let text = std::ffi::CStr::from_bytes_until_nul(self.0).ok()?.to_bytes();
        self.0 = &self.0[text.len() + 1..];
        Some(text)
    }

    /// The name of a statement or a portal.
    #[inline]
    pub(crate) fn name(&mut self) -> Option<&'m [u8]> {
        self.string().map(significant)
    }

    #[inline]
    pub(crate) fn byte(&mut self) -> Option<u8> {
        self.0.try_get_u8().ok()
    }

    #[inline]
    pub(crate) fn count(&mut self) -> Option<usize> {
        self.0.try_get_u16().ok().map(usize::from)
    }

    #[inline]
    pub(crate) fn int(&mut self) -> Option<i32> {
        self.0.try_get_i32().ok()
    }

    /// A count, and that many items of `size` bytes.
    #[inline]
    pub(crate) fn list(&mut self, size: usize) -> Option<&'m [u8]> {
        let length = self.count()? * size;
        self.0.split_off(..length)
    }

    /// A count, and that many oids.
    pub(crate) fn oids(&mut self) -> Option<Vec<u32>> {
        Some(self.list(4)?.as_chunks().0.iter().copied().map(u32::from_be_bytes).collect())
    }

    /// A length and its bytes, or NULL.
    #[inline]
    pub(crate) fn value(&mut self) -> Option<Option<&'m [u8]>> {
        match self.int()? {
            -1 => Some(None),
            length => self.0.split_off(..usize::try_from(length).ok()?).map(Some),
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

pub(crate) fn significant(name: &[u8]) -> &[u8] {
    &name[..name.len().min(LONGEST_NAME)]
}

/// Appends a message whose body consists of these parts.
#[inline]
pub(crate) fn put(out: &mut BytesMut, tag: u8, parts: &[&[u8]]) {
    let [a, b, c, d] = (4 + parts.iter().map(|part| part.len()).sum::<usize>() as u32).to_be_bytes();
    out.extend_from_slice(&[tag, a, b, c, d]);
    for part in parts {
        out.extend_from_slice(part);
    }
}

/// Appends an error that ends the session. Clients show it as they show one of Postgres.
pub(crate) fn put_fatal(out: &mut BytesMut, code: &str, text: &str, hint: &str) {
    let (mut body, text) = (Vec::new(), format!("Forebay: {text}"));
    for (field, value) in [(b'S', "FATAL"), (b'V', "FATAL"), (b'C', code), (b'M', &text), (b'H', hint)] {
        if !value.is_empty() {
            body.put_u8(field);
            body.extend(value.bytes().filter(|byte| *byte != 0));
            body.put_u8(0);
        }
    }
    put(out, b'E', &[&body, b"\0"]);
}

/// Sets the format code of each column in the body of a `RowDescription`.
pub(crate) fn set_formats(columns: &mut [u8], format_of: impl Fn(usize) -> i16) {
    let (mut at, mut column) = (2, 0);
    while let Some(name) = columns.get(at..).and_then(|rest| Fields(rest).string()) {
        at += name.len() + 1 + COLUMN_BYTES;
        let Some(format) = columns.get_mut(at - 2..at) else { return };
        format.copy_from_slice(&format_of(column).to_be_bytes());
        column += 1;
    }
}
