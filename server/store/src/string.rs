//! Strings: their encodings, and how they are read and changed.

use bytes::Bytes;

use crate::allocation::allocated_size;
use crate::compaction::Visit;
use crate::compression::{Compressed, compress};
use crate::entry::{CompressedEntry, Value, ValueView};
use crate::integer::{LONGEST_INTEGER, parse_integer};
use crate::object_type::Encoding;

/// Strings of up to this many bytes are stored within their entry.
pub(crate) const SHORT_MAX: usize = 1024;
/// Strings of up to this many bytes have the encoding `embstr` if they were set as a whole, as in
/// Redis.
pub(crate) const EMBSTR_MAX: usize = 44;
/// Readers share the memory of strings of at least this many bytes, instead of copying them.
const SHARED_MIN: usize = 16 * 1024;
/// A string that outgrows its buffer gets as much spare capacity as its new length, but at most
/// this many bytes.
const GROWTH_MAX: usize = 1024 * 1024;

/// A string that is too long to be stored within its entry.
pub(crate) enum BigString {
    /// Owned by the store only, with room to grow.
    Unique(Vec<u8>),
    /// Readers may share these bytes. Their buffer has `spare` further ones.
    Shared { bytes: Bytes, spare: u32 },
    /// Compressed without a dictionary, because a setting asks for it.
    Compressed(Box<[u8]>),
}

impl BigString {
    pub(crate) fn len(&self) -> usize {
        match self {
            BigString::Unique(bytes) => bytes.len(),
            BigString::Shared { bytes, .. } => bytes.len(),
            BigString::Compressed(packed) => without_dictionary(packed).len(),
        }
    }

    /// The bytes, if readers may share them.
    pub(crate) fn shared(&self) -> Option<Bytes> {
        match self {
            BigString::Shared { bytes, .. } => Some(bytes.clone()),
            BigString::Unique(_) | BigString::Compressed { .. } => None,
        }
    }

    fn view(&self) -> StringView<'_> {
        match self {
            BigString::Unique(bytes) => StringView::Bytes(bytes),
            BigString::Shared { bytes, .. } => StringView::Shared(bytes.clone()),
            BigString::Compressed(packed) => StringView::Unpacked(without_dictionary(packed).to_vec()),
        }
    }

    /// Returns the bytes in a buffer that only the store owns. If readers share the bytes, they are
    /// copied.
    pub(crate) fn make_unique(&mut self) -> &mut Vec<u8> {
        let bytes = match self {
            BigString::Unique(bytes) => std::mem::take(bytes),
            BigString::Shared { bytes, .. } => Vec::from(std::mem::take(bytes)),
            BigString::Compressed(packed) => without_dictionary(packed).to_vec(),
        };
        *self = BigString::Unique(bytes);
        match self {
            BigString::Unique(bytes) => bytes,
            BigString::Shared { .. } | BigString::Compressed { .. } => unreachable!("just made unique"),
        }
    }

    /// Lets readers share the string, if it is long enough.
    pub(crate) fn make_shareable(&mut self) {
        if let BigString::Unique(bytes) = self
            && bytes.len() >= SHARED_MIN
        {
            let spare = u32::try_from(bytes.capacity() - bytes.len()).unwrap_or(u32::MAX);
            *self = BigString::Shared { bytes: Bytes::from(std::mem::take(bytes)), spare };
        }
    }

    pub(crate) fn allocated(&self) -> usize {
        let buffer = match self {
            BigString::Unique(bytes) => bytes.capacity(),
            BigString::Shared { bytes, spare } => bytes.len() + *spare as usize,
            BigString::Compressed(packed) => packed.len(),
        };
        allocated_size(size_of::<BigString>()) + allocated_size(buffer)
    }

    /// Moves the bytes if the compaction has chosen them, unless a reader shares them now.
    pub(crate) fn compact(&mut self, visit: &mut Visit<'_>) {
        match self {
            BigString::Unique(bytes) => {
                if visit.must_move(bytes.as_ptr(), allocated_size(bytes.capacity())) {
                    let mut moved = Vec::with_capacity(bytes.capacity());
                    moved.append(bytes);
                    *bytes = moved;
                }
            }
            BigString::Compressed(packed) => {
                if visit.must_move(packed.as_ptr(), allocated_size(packed.len())) {
                    *packed = packed.clone();
                }
            }
            BigString::Shared { bytes, .. } => {
                if bytes.is_unique() && visit.must_move(bytes.as_ptr(), allocated_size(bytes.len())) {
                    *bytes = Bytes::copy_from_slice(bytes);
                }
            }
        }
    }

    pub(crate) fn is_large(&self) -> bool {
        self.len() >= SHARED_MIN
    }

    pub(crate) fn duplicate(&self) -> BigString {
        match self {
            BigString::Unique(bytes) => BigString::from_bytes(bytes),
            BigString::Shared { bytes, .. } => BigString::shared_with(bytes.clone()),
            BigString::Compressed(packed) => BigString::Compressed(packed.clone()),
        }
    }

    fn shared_with(bytes: Bytes) -> BigString {
        BigString::Shared { bytes, spare: 0 }
    }

    fn from_bytes(bytes: &[u8]) -> BigString {
        if bytes.len() >= SHARED_MIN {
            BigString::shared_with(Bytes::copy_from_slice(bytes))
        } else {
            BigString::Unique(bytes.to_vec())
        }
    }

    fn compressed(bytes: &[u8]) -> Option<BigString> {
        // A copy, because the allocator may keep the whole block of a buffer that shrinks.
        compress(bytes).map(|packed| BigString::Compressed(packed.as_slice().into()))
    }
}

fn without_dictionary(bytes: &[u8]) -> Compressed<'_> {
    Compressed { dictionary: None, bytes }
}

/// The most compact encoding of a string that was set as a whole.
pub(crate) fn compact_value(bytes: &[u8], compress_over: Option<usize>) -> Value<'_> {
    match parse_integer(bytes) {
        Some(number) => Value::Integer(number),
        None => text_value(bytes, compress_over),
    }
}

/// As [`compact_value`], but a number is stored as text.
pub(crate) fn text_value(bytes: &[u8], compress_over: Option<usize>) -> Value<'_> {
    if bytes.len() <= SHORT_MAX {
        return Value::Short { bytes, raw: false };
    }
    let packed = compress_over.filter(|over| bytes.len() > *over).and_then(|_| BigString::compressed(bytes));
    Value::Big(Box::new(packed.unwrap_or_else(|| BigString::from_bytes(bytes))))
}

/// As [`compact_value`], but a long string shares the caller's buffer, unless it is long enough to
/// be compressed.
pub(crate) fn compact_shared(bytes: &Bytes, compress_over: Option<usize>) -> Value<'_> {
    if bytes.len() < SHARED_MIN || compress_over.is_some_and(|over| bytes.len() > over) {
        return compact_value(bytes, compress_over);
    }
    Value::Big(Box::new(BigString::shared_with(bytes.clone())))
}

/// The encoding of a string that was changed in place.
pub(crate) fn changed_value(bytes: &mut Vec<u8>) -> Value<'_> {
    if bytes.len() <= SHORT_MAX {
        Value::Short { bytes, raw: true }
    } else {
        Value::Big(Box::new(BigString::Unique(std::mem::take(bytes))))
    }
}

/// A string in the store.
#[derive(Clone, Copy)]
pub struct StringRef<'a> {
    form: Form<'a>,
}

/// A string for a reply: in the form in which it is stored, but never compressed.
#[derive(Clone, Debug)]
pub enum StringView<'a> {
    /// A number, whose decimal text is the string.
    Integer(i64),
    /// Bytes in the store's memory.
    Bytes(&'a [u8]),
    /// The memory of a string of 16 KiB or more, shared by a reference count. It can be sent
    /// without a copy, and does not change when the key does.
    Shared(Bytes),
    /// The decompressed bytes of a compressed string.
    Unpacked(Vec<u8>),
}

#[derive(Clone, Copy)]
enum Form<'a> {
    Integer(i64),
    Short { bytes: &'a [u8], raw: bool },
    Big(&'a BigString),
    Compressed(CompressedEntry<'a>),
}

impl<'a> StringRef<'a> {
    /// `None` if the value is not a string.
    #[inline]
    pub(crate) fn of(value: ValueView<'a>) -> Option<Self> {
        let form = match value {
            ValueView::Integer(number) => Form::Integer(number),
            ValueView::Short { bytes, raw } => Form::Short { bytes, raw },
            ValueView::Big(string) => Form::Big(string),
            ValueView::Compressed(entry) => Form::Compressed(entry),
            ValueView::Absent | ValueView::Collection(_) => return None,
        };
        Some(StringRef { form })
    }

    /// The string in the form in which it is stored. A compressed string is decompressed.
    #[inline]
    pub fn view(&self) -> StringView<'a> {
        match self.form {
            Form::Integer(number) => StringView::Integer(number),
            Form::Short { bytes, .. } => StringView::Bytes(bytes),
            Form::Big(string) => string.view(),
            Form::Compressed(entry) => StringView::Unpacked(entry.get().to_vec()),
        }
    }

    /// The length in bytes. This does not decompress the string.
    pub fn len(&self) -> usize {
        match self.form {
            Form::Integer(number) => itoa::Buffer::new().format(number).len(),
            Form::Short { bytes, .. } => bytes.len(),
            Form::Big(string) => string.len(),
            Form::Compressed(entry) => entry.get().len(),
        }
    }

    /// True if the string is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number, if the string is stored as one. After APPEND or INCRBYFLOAT, for example, a
    /// number is stored as text. Use [`parse_integer`] to read it from there.
    pub fn is_integer(&self) -> Option<i64> {
        match self.form {
            Form::Integer(number) => Some(number),
            Form::Short { .. } | Form::Big(_) | Form::Compressed(_) => None,
        }
    }

    /// The string's bytes. The text of a number and a decompressed string are written to `scratch`,
    /// which is cleared first.
    #[inline]
    pub fn as_bytes<'s>(&self, scratch: &'s mut Vec<u8>) -> &'s [u8]
    where
        'a: 's,
    {
        match self.form {
            Form::Short { bytes, .. } => bytes,
            Form::Integer(number) => {
                scratch.clear();
                scratch.reserve(LONGEST_INTEGER);
                scratch.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
                scratch
            }
            Form::Big(BigString::Unique(bytes)) => bytes,
            Form::Big(BigString::Shared { bytes, .. }) => bytes,
            Form::Big(BigString::Compressed(packed)) => {
                *scratch = without_dictionary(packed).to_vec();
                scratch
            }
            Form::Compressed(entry) => {
                *scratch = entry.get().to_vec();
                scratch
            }
        }
    }

    /// A copy of the string's bytes.
    pub fn to_vec(&self) -> Vec<u8> {
        let mut copy = Vec::new();
        self.append_to(&mut copy);
        copy
    }

    /// Appends the string's bytes to `out`.
    pub fn append_to(&self, out: &mut Vec<u8>) {
        match self.form {
            Form::Integer(number) => out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
            Form::Short { bytes, .. } => out.extend_from_slice(bytes),
            Form::Big(BigString::Unique(bytes)) => out.extend_from_slice(bytes),
            Form::Big(BigString::Shared { bytes, .. }) => out.extend_from_slice(bytes),
            Form::Big(BigString::Compressed(packed)) => out.extend(without_dictionary(packed).to_vec()),
            Form::Compressed(entry) => out.extend(entry.get().to_vec()),
        }
    }

    /// The name for `OBJECT ENCODING`.
    pub fn encoding(&self) -> Encoding {
        match self.form {
            Form::Integer(_) => Encoding::Int,
            Form::Short { bytes, raw: false } if bytes.len() <= EMBSTR_MAX => Encoding::EmbStr,
            Form::Short { .. } | Form::Big(_) | Form::Compressed(_) => Encoding::Raw,
        }
    }
}

/// A string that is being changed in place by
/// [`Keyspace::update_string`](crate::Keyspace::update_string).
pub struct StringMut<'a> {
    bytes: &'a mut Vec<u8>,
    changed: bool,
}

impl<'a> StringMut<'a> {
    pub(crate) fn new(bytes: &'a mut Vec<u8>) -> Self {
        StringMut { bytes, changed: false }
    }

    /// True if a function that changes the string was called, even if the bytes are the same.
    pub(crate) fn is_changed(&self) -> bool {
        self.changed
    }

    /// The length in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// True if the string is empty.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The string's bytes.
    pub fn as_slice(&self) -> &[u8] {
        self.bytes
    }

    /// The string's bytes, to change them. The call itself counts as a change of the key.
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        self.changed = true;
        self.bytes
    }

    /// Appends bytes. This creates a missing key, even if `bytes` is empty.
    pub fn append(&mut self, bytes: &[u8]) {
        self.changed = true;
        self.make_room(self.bytes.len() + bytes.len());
        self.bytes.extend_from_slice(bytes);
    }

    /// Overwrites the bytes from `offset` on. A gap before them is filled with zeros. If `bytes` is
    /// empty, nothing changes.
    pub fn write_at(&mut self, offset: usize, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let end = offset + bytes.len();
        if end > self.bytes.len() {
            self.resize(end);
        }
        self.as_mut_slice()[offset..end].copy_from_slice(bytes);
    }

    /// Truncates the string, or extends it by zeros.
    pub fn resize(&mut self, len: usize) {
        self.changed = true;
        self.make_room(len);
        self.bytes.resize(len, 0);
    }

    fn make_room(&mut self, len: usize) {
        if len > self.bytes.capacity() {
            self.bytes.reserve_exact(len - self.bytes.len() + len.min(GROWTH_MAX));
        }
    }
}

#[cfg(test)]
mod tests;
