//! Writes a large value without having all its bytes in the buffer at once.

use std::io;

use forebay_store::{EntryRef, StringView, ValueRef};

use super::values::{Writable, field_of_valkey};
use super::{element, field_deadlines, head, length, stream};
use crate::format::{RdbVersion, kind};

/// A long string is appended in pieces of this many bytes.
const PIECE: usize = 64 << 10;

/// The deadlines of this many fields share an AUX field.
const DEADLINES_AT_ONCE: usize = 1024;

/// As [`entry`](super::entry) for [`RdbVersion::SNAPSHOT`]. `drain` is called after each piece, and may write the
/// buffer out and clear it.
///
/// # Errors
/// The first error of `drain`.
pub fn entry_in_pieces(
    out: &mut Vec<u8>,
    key: &[u8],
    stored: &EntryRef<'_>,
    drain: &mut dyn FnMut(&mut Vec<u8>) -> io::Result<()>,
) -> io::Result<()> {
    let (value, deadline, mut result) = (stored.value(), stored.deadline(), Ok(()));
    let mut goes_on = |out: &mut Vec<u8>| {
        result = std::mem::replace(&mut result, Ok(())).and_then(|()| drain(out));
        result.is_ok()
    };
    if let ValueRef::Hash(hash) = value
        && hash.has_deadlines()
    {
        let mut timed = hash.iter_with_deadlines().filter_map(|(field, _, at)| Some((field, at?))).peekable();
        while timed.peek().is_some() && goes_on(out) {
            field_deadlines(out, timed.by_ref().take(DEADLINES_AT_ONCE));
        }
    }
    let (code, _) = value.kind(RdbVersion::SNAPSHOT);
    head(out, key, deadline, code);
    value_in_pieces(out, value, code, &mut goes_on);
    goes_on(out);
    result
}

/// As [`Writable::write`], and calls `goes_on` after each piece.
pub(crate) fn value_in_pieces(
    out: &mut Vec<u8>,
    value: ValueRef<'_>,
    code: u8,
    goes_on: &mut dyn FnMut(&mut Vec<u8>) -> bool,
) {
    match value {
        ValueRef::String(string) if string.len() > PIECE => {
            let (view, mut scratch) = (string.view(), Vec::new());
            let bytes = match &view {
                StringView::Shared(bytes) => &bytes[..],
                StringView::Unpacked(bytes) => bytes,
                StringView::Bytes(_) | StringView::Integer(_) => string.as_bytes(&mut scratch),
            };
            length(out, bytes.len() as u64);
            bytes.chunks(PIECE).all(|piece| {
                out.extend_from_slice(piece);
                goes_on(out)
            });
        }
        ValueRef::String(_) => value.write(out, code),
        ValueRef::Stream(entries) => stream::write_in_pieces(out, entries, code, goes_on),
        ValueRef::Hash(hash) if code == kind::VALKEY_EXPIRING_HASH => {
            length(out, hash.len() as u64);
            hash.iter_with_deadlines().all(|field| {
                field_of_valkey(out, field);
                goes_on(out)
            });
        }
        collection => {
            let of = collection.object_type();
            length(out, collection.size() as u64);
            collection.for_each_element(&mut |parts| {
                element(out, of, parts);
                goes_on(out)
            });
        }
    }
}
