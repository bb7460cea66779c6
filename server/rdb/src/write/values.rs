//! Writes the value of each type, from the store or from another file.

use forebay_store::{ObjectType, StringRef, UnixMillis, ValueRef};

use super::{element, field_deadlines, length, stream, string};
use crate::format::{RdbVersion, kind, prefix};
use crate::value::RdbValue;

/// A value that can be written.
pub(crate) trait Writable {
    /// The oldest type that loses nothing, and its version. Below [`RdbVersion::REDIS_7_4`], a hash
    /// loses the deadlines of its fields.
    fn kind(&self, newest: RdbVersion) -> (u8, RdbVersion);

    /// Appends the value in the format of the type that [`Self::kind`] has returned.
    fn write(&self, out: &mut Vec<u8>, code: u8);

    /// Appends the AUX field for a hash whose fields have deadlines, and otherwise nothing.
    fn write_field_deadlines(&self, out: &mut Vec<u8>);
}

impl Writable for ValueRef<'_> {
    fn kind(&self, newest: RdbVersion) -> (u8, RdbVersion) {
        match self {
            ValueRef::Stream(value) => stream::oldest_kind(value),
            ValueRef::Hash(hash) => kind_of(ObjectType::Hash, hash.has_deadlines(), newest),
            _ => kind_of(self.object_type(), false, newest),
        }
    }

    fn write(&self, out: &mut Vec<u8>, code: u8) {
        match self {
            ValueRef::String(value) => stored_string(out, value),
            ValueRef::Stream(value) => stream::write(out, value, code),
            ValueRef::Hash(hash) if code != kind::HASH => {
                expiring_hash(out, code, hash.len(), || hash.iter_with_deadlines());
            }
            collection => {
                let of = collection.object_type();
                length(out, collection.size() as u64);
                collection.for_each_element(&mut |parts| {
                    element(out, of, parts);
                    true
                });
            }
        }
    }

    fn write_field_deadlines(&self, out: &mut Vec<u8>) {
        if let ValueRef::Hash(hash) = self
            && hash.has_deadlines()
        {
            field_deadlines(
                out,
                hash.iter_with_deadlines().filter_map(|(field, _, deadline)| Some((field, deadline?))),
            );
        }
    }
}

impl Writable for RdbValue {
    fn kind(&self, newest: RdbVersion) -> (u8, RdbVersion) {
        match self.object_type {
            ObjectType::Stream => stream::oldest_kind(&self.stream),
            other => kind_of(other, self.has_field_deadlines(), newest),
        }
    }

    fn write(&self, out: &mut Vec<u8>, code: u8) {
        match self.object_type {
            ObjectType::String => string(out, &self.parts.bytes),
            ObjectType::Stream => stream::write(out, &self.stream, code),
            ObjectType::Hash if code != kind::HASH => {
                let deadlines = self.field_deadlines.by_field();
                let fields = || self.elements().map(|[field, value]| (field, value, deadlines.get(field).copied()));
                expiring_hash(out, code, self.len(), fields);
            }
            of => {
                length(out, self.len() as u64);
                for parts in self.elements() {
                    element(out, of, &parts);
                }
            }
        }
    }

    fn write_field_deadlines(&self, out: &mut Vec<u8>) {
        if self.has_field_deadlines() {
            field_deadlines(out, self.field_deadlines.iter());
        }
    }
}

fn plain_kind(of: ObjectType) -> u8 {
    match of {
        ObjectType::Hash => kind::HASH,
        ObjectType::List => kind::LIST,
        ObjectType::Set => kind::SET,
        ObjectType::SortedSet => kind::ZSET,
        ObjectType::String | ObjectType::Stream => panic!("a {} is not written as elements", of.as_str()),
    }
}

fn kind_of(of: ObjectType, has_field_deadlines: bool, newest: RdbVersion) -> (u8, RdbVersion) {
    match of {
        ObjectType::String => (kind::STRING, RdbVersion::OLDEST),
        ObjectType::SortedSet => (kind::ZSET, RdbVersion::REDIS_4),
        _ if !has_field_deadlines || newest < RdbVersion::REDIS_7_4 => (plain_kind(of), RdbVersion::OLDEST),
        _ if newest.is_valkey() => (kind::VALKEY_EXPIRING_HASH, RdbVersion::VALKEY_9),
        _ => (kind::REDIS_EXPIRING_HASH, RdbVersion::REDIS_7_4),
    }
}

fn stored_string(out: &mut Vec<u8>, value: &StringRef<'_>) {
    // Up to three digits, the text is shorter.
    if let Some(number @ (..-999 | 1000..)) = value.is_integer().and_then(|number| i32::try_from(number).ok()) {
        out.push(prefix::INTEGER_32);
        out.extend_from_slice(&number.to_le_bytes());
    } else {
        length(out, value.len() as u64);
        value.append_to(out);
    }
}

/// `fields` returns each field with its value and its deadline.
fn expiring_hash<'h, I>(out: &mut Vec<u8>, code: u8, len: usize, fields: impl Fn() -> I)
where
    I: Iterator<Item = (&'h [u8], &'h [u8], Option<UnixMillis>)>,
{
    if code == kind::VALKEY_EXPIRING_HASH {
        length(out, len as u64);
        for field in fields() {
            field_of_valkey(out, field);
        }
    } else {
        let earliest = fields().filter_map(|(_, _, deadline)| deadline).min().unwrap_or(0);
        out.extend_from_slice(&earliest.to_le_bytes());
        length(out, len as u64);
        for (field, value, deadline) in fields() {
            length(out, deadline.map_or(0, |deadline| deadline.abs_diff(earliest) + 1));
            element(out, ObjectType::Hash, &[field, value]);
        }
    }
}

pub(super) fn field_of_valkey(out: &mut Vec<u8>, (field, value, deadline): (&[u8], &[u8], Option<UnixMillis>)) {
    element(out, ObjectType::Hash, &[field, value]);
    out.extend_from_slice(&deadline.unwrap_or(-1).to_le_bytes());
}
