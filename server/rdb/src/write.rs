//! Appends the records of a file to a buffer.
//!
//! A file is a [`header`], any other records, and an [`end`]. The caller may write the buffer out
//! and clear it between any two calls, if it passes the bytes to its [`Checksum`] first.
//!
//! Collections are written element by element, without packing or compression. Every release of
//! Redis reads these encodings, and chooses its own when it loads them.

mod pieces;
mod stream;
pub(crate) mod values;

use forebay_store::{EntryRef, ObjectType, UnixMillis};

use crate::checksum::Checksum;
use crate::format::{FIELD_DEADLINES, RdbVersion, opcode, prefix};
use crate::value::RdbValue;
pub use pieces::entry_in_pieces;
pub(crate) use pieces::value_in_pieces;
use values::Writable;

/// Begins a file. All headers have the same length.
pub fn header(out: &mut Vec<u8>, version: RdbVersion) {
    let text = if version.is_valkey() { format!("VALKEY{:03}", version.0) } else { format!("REDIS{:04}", version.0) };
    out.extend_from_slice(text.as_bytes());
}

/// An AUX field. Redis and Valkey ignore names that they do not know.
pub fn aux(out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    out.push(opcode::AUX);
    string(out, name);
    string(out, value);
}

/// Selects the database of the following keys. A file may select a database several times.
pub fn select_db(out: &mut Vec<u8>, db: u16) {
    out.push(opcode::SELECT_DB);
    length(out, db.into());
}

/// A library of functions. It needs [`RdbVersion::REDIS_7_0`].
pub fn function(out: &mut Vec<u8>, source: &[u8]) {
    out.push(opcode::FUNCTION);
    string(out, source);
}

/// A key of the store, with its deadline and value. A file must not have a key twice.
pub fn entry(out: &mut Vec<u8>, version: RdbVersion, key: &[u8], entry: &EntryRef<'_>) {
    record(out, version, key, entry.deadline(), &entry.value());
}

/// As [`entry`], for a value that has been read. `newest` is the latest version that the file may
/// have. Returns the version that this record needs.
pub fn read_key(
    out: &mut Vec<u8>,
    newest: RdbVersion,
    key: &[u8],
    deadline: Option<UnixMillis>,
    value: &RdbValue,
) -> RdbVersion {
    record(out, newest, key, deadline, value)
}

/// An element of a collection, in the parts of `ValueRef::for_each_element`.
pub(crate) fn element(out: &mut Vec<u8>, of: ObjectType, parts: &[&[u8]]) {
    string(out, parts[0]);
    match of {
        ObjectType::Hash => string(out, parts[1]),
        ObjectType::SortedSet => out.extend_from_slice(parts[1]),
        _ => {}
    }
}

/// Deadlines of fields of the next key, which must be a hash, in an AUX field that only this crate
/// reads. Several calls may follow each other. All fields of one call must take less than 4 GiB.
pub(crate) fn field_deadlines<'f>(out: &mut Vec<u8>, deadlines: impl IntoIterator<Item = (&'f [u8], UnixMillis)>) {
    out.push(opcode::AUX);
    string(out, FIELD_DEADLINES);
    string_in_place(out, |out| {
        for (field, deadline) in deadlines {
            string(out, field);
            out.extend_from_slice(&deadline.to_le_bytes());
        }
    });
}

/// Ends a file. `before` must have all bytes of the file that are no longer in `out`.
pub fn end(out: &mut Vec<u8>, before: Checksum) {
    out.push(opcode::END);
    let checksum = before.finish(out);
    out.extend_from_slice(&checksum);
}

fn record(
    out: &mut Vec<u8>,
    newest: RdbVersion,
    key: &[u8],
    deadline: Option<UnixMillis>,
    value: &impl Writable,
) -> RdbVersion {
    let (code, needed) = value.kind(newest);
    if newest < RdbVersion::REDIS_7_4 {
        value.write_field_deadlines(out);
    }
    head(out, key, deadline, code);
    value.write(out, code);
    needed
}

fn head(out: &mut Vec<u8>, key: &[u8], deadline: Option<UnixMillis>, code: u8) {
    if let Some(deadline) = deadline {
        out.push(opcode::DEADLINE_MILLIS);
        out.extend_from_slice(&deadline.to_le_bytes());
    }
    out.push(code);
    string(out, key);
}

/// A length, or any other number without a sign.
#[inline]
pub(crate) fn length(out: &mut Vec<u8>, len: u64) {
    if len < 1 << 6 {
        out.push(len as u8);
    } else if len < 1 << 14 {
        out.extend_from_slice(&(len as u16 | 0x4000).to_be_bytes());
    } else if let Ok(len) = u32::try_from(len) {
        out.push(prefix::LENGTH_32);
        out.extend_from_slice(&len.to_be_bytes());
    } else {
        out.push(prefix::LENGTH_64);
        out.extend_from_slice(&len.to_be_bytes());
    }
}

#[inline]
pub(crate) fn string(out: &mut Vec<u8>, bytes: &[u8]) {
    length(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// A string of the bytes that `append` appends, which must be fewer than 4 GiB.
fn string_in_place(out: &mut Vec<u8>, append: impl FnOnce(&mut Vec<u8>)) {
    out.extend_from_slice(&[prefix::LENGTH_32, 0, 0, 0, 0]);
    let start = out.len();
    append(out);
    let len = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&len.to_be_bytes());
}
