//! The format in which entries are sent to other nodes, and saved in the write-behind journal. It
//! contains an entry's value and metadata, but not its key.
//!
//! ```text
//! version         u8    1
//! kind            u8    the type of the value, see `Kind`
//! fields          u8    a flag for each group of optional fields that follows
//! access          u32   metadata of the eviction policy
//! deadline        i64   only with the flag DEADLINE
//! filled_at       i64   only with FILLED
//! group           u16   only with FILLED
//! stale_for_ms    u32   only with FILLED
//! refresh_at      i64   only with REFRESH
//! value                 all remaining bytes: an i64, a string, a collection, or nothing for `Absent`
//! ```
//!
//! [`FillInfo`] explains the fields from `filled_at` to `refresh_at`.
//!
//! All numbers are little endian. A collection begins with the number of its elements. Then come
//! its elements, each with its length in front. Behind each field of a hash comes its value, and
//! behind each member of a sorted set its score, also with their lengths. The number of elements
//! and the lengths are varints. A score is a floating-point number of eight bytes. Strings are
//! never compressed in this format, because each node has its own settings and dictionaries.
//! A stream has a format of its own (`stream/records.rs`).
//!
//! A hash in which a field has a deadline is a kind of its own. Behind each of its values comes an
//! i64: the field's deadline, or -1 if it has none.

mod pieces;

use bytes::Bytes;

use crate::UnixMillis;
use crate::collection::{CompactForm, Edit, NewCollection};
use crate::entry::{Entry, FillInfo, Meta, Value, ValueView};
use crate::entry_ref::ValueRef;
use crate::hash::{HashMut, HashRef};
use crate::key::{HashSeed, Key};
use crate::object_type::ObjectType;
use crate::settings::StoreSettings;
use crate::stream::{BlockLimits, Stream};
use crate::string::{changed_value, compact_shared, text_value};
use crate::varint::{checked_varint, encode_varint};

pub(crate) use pieces::Arrived;
pub use pieces::{ArrivingEntry, LentEntry};

const VERSION: u8 = 1;

const DEADLINE: u8 = 1 << 0;
const FILLED: u8 = 1 << 1;
const REFRESH: u8 = 1 << 2;
const FIELDS: u8 = DEADLINE | FILLED | REFRESH;

/// The type of an encoded value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// The key is known not to exist at the origin, the SQL database behind the cache.
    Absent,
    Integer,
    /// A string that was set as a whole, or any string that is too long to be stored within its
    /// entry.
    Text,
    /// A short string that was changed in place. `OBJECT ENCODING` returns `raw` for it, as in
    /// Redis.
    Changed,
    Collection(ObjectType),
    HashWithDeadlines,
}

/// Stands for the deadline of a hash field that has none.
const NO_DEADLINE: UnixMillis = -1;

/// The number of a [`Kind::Collection`] is this plus the number of its [`ObjectType`].
const COLLECTION: u8 = 2;

/// The result of [`Keyspace::encode_parts`](crate::Keyspace::encode_parts).
pub enum Encoded {
    /// The key has no entry.
    Missing,
    /// The buffer has the whole entry.
    Whole,
    /// The buffer has the entry except these bytes of a large string, which must follow it.
    Before(Bytes),
    /// The buffer has nothing of the entry.
    TooLarge,
}

/// The bytes are not an encoded entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

impl std::fmt::Display for Malformed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("these bytes are not an encoded entry")
    }
}

impl std::error::Error for Malformed {}

/// Strings of at least this many bytes are sent and stored without a copy. The stored string shares
/// the memory of the message in which it arrived. A message of this size has an allocation of its
/// own, so the string keeps no other message in memory.
const NOT_COPIED: usize = 1 << 20;

/// True if the encoded entry was loaded from the origin.
pub fn is_loaded_entry(encoded: &[u8]) -> bool {
    matches!(encoded, [VERSION, _, fields, ..] if fields & FILLED != 0)
}

/// Appends the encoded entry to `out`.
pub(crate) fn encode(entry: &Entry, out: &mut Vec<u8>) {
    encode_head(entry, out);
    encode_value(entry.value(), out, &mut |_| true);
}

/// Appends the encoded entry to `out`, except the bytes of a large string, which are returned. The
/// caller must send them after `out`.
pub(crate) fn encode_parts(entry: &Entry, out: &mut Vec<u8>) -> Option<Bytes> {
    encode_head(entry, out);
    let large = uncopied(entry);
    if large.is_none() {
        encode_value(entry.value(), out, &mut |_| true);
    }
    large
}

/// As [`encode_parts`], unless that would copy `limit` bytes or more.
#[inline]
pub(crate) fn encode_below(entry: &Entry, out: &mut Vec<u8>, limit: usize) -> Encoded {
    if entry.is_large() && entry.allocated() >= limit && uncopied(entry).is_none() {
        return Encoded::TooLarge;
    }
    encode_parts(entry, out).map_or(Encoded::Whole, Encoded::Before)
}

/// The bytes of a string that is sent without a copy.
#[inline]
fn uncopied(entry: &Entry) -> Option<Bytes> {
    match entry.value() {
        ValueView::Big(string) => string.shared().filter(|bytes| bytes.len() >= NOT_COPIED),
        _ => None,
    }
}

fn encode_head(entry: &Entry, out: &mut Vec<u8>) {
    let (value, meta) = (entry.value(), entry.meta());
    let refresh_at = meta.fill.and_then(|fill| fill.refresh_at);
    let flag = |is_there: bool, flag: u8| if is_there { flag } else { 0 };
    let fields = flag(meta.deadline.is_some(), DEADLINE)
        | flag(meta.fill.is_some(), FILLED)
        | flag(refresh_at.is_some(), REFRESH);
    out.extend_from_slice(&[VERSION, kind_of(value).number(), fields]);
    out.extend_from_slice(&meta.access.to_le_bytes());
    if let Some(deadline) = meta.deadline {
        out.extend_from_slice(&deadline.to_le_bytes());
    }
    if let Some(fill) = meta.fill {
        out.extend_from_slice(&fill.filled_at.to_le_bytes());
        out.extend_from_slice(&fill.group.to_le_bytes());
        out.extend_from_slice(&fill.stale_for_ms.to_le_bytes());
    }
    if let Some(refresh_at) = refresh_at {
        out.extend_from_slice(&refresh_at.to_le_bytes());
    }
}

fn kind_of(value: ValueView<'_>) -> Kind {
    match value {
        ValueView::Absent => Kind::Absent,
        ValueView::Integer(_) => Kind::Integer,
        ValueView::Short { raw: true, .. } => Kind::Changed,
        ValueView::Short { .. } | ValueView::Big(_) | ValueView::Compressed(_) => Kind::Text,
        ValueView::Collection(collection) => match HashRef::of(collection) {
            Some(hash) if hash.has_deadlines() => Kind::HashWithDeadlines,
            _ => Kind::Collection(collection.object_type()),
        },
    }
}

/// `goes_on` is called after each element of a collection, and may empty `out`.
fn encode_value(value: ValueView<'_>, out: &mut Vec<u8>, goes_on: &mut impl FnMut(&mut Vec<u8>) -> bool) {
    if let ValueView::Integer(number) = value {
        return out.extend_from_slice(&number.to_le_bytes());
    }
    match ValueRef::of(value) {
        None => {}
        Some(ValueRef::String(string)) => string.append_to(out),
        Some(ValueRef::Stream(stream)) => stream.encode_while(out, goes_on),
        Some(ValueRef::Hash(hash)) if hash.has_deadlines() => encode_with_deadlines(hash, out, goes_on),
        Some(collection) => {
            encode_length(collection.size(), out);
            collection.for_each_element(&mut |parts| {
                for part in parts {
                    encode_length(part.len(), out);
                    out.extend_from_slice(part);
                }
                goes_on(out)
            });
        }
    }
}

fn encode_with_deadlines(hash: HashRef<'_>, out: &mut Vec<u8>, goes_on: &mut impl FnMut(&mut Vec<u8>) -> bool) {
    encode_length(hash.len(), out);
    for (field, value, deadline) in hash.iter_with_deadlines() {
        for part in [field, value] {
            encode_length(part.len(), out);
            out.extend_from_slice(part);
        }
        out.extend_from_slice(&deadline.unwrap_or(NO_DEADLINE).to_le_bytes());
        if !goes_on(out) {
            return;
        }
    }
}

fn encode_length(length: usize, out: &mut Vec<u8>) {
    let (bytes, len) =
        encode_varint(u32::try_from(length).expect("each count and length in a collection fits in 32 bits"));
    out.extend_from_slice(&bytes[..len]);
}

/// An encoded entry whose format has been checked.
pub(crate) struct Decoded<'b> {
    pub(crate) meta: Meta,
    kind: Kind,
    value: &'b [u8],
    /// The memory of the encoded entry, if it can be shared.
    shared: Option<&'b Bytes>,
}

impl<'b> Decoded<'b> {
    pub(crate) fn of_shared(bytes: &'b Bytes) -> Result<Self, Malformed> {
        Ok(Decoded { shared: Some(bytes), ..Decoded::of(bytes)? })
    }

    pub(crate) fn of(bytes: &'b [u8]) -> Result<Self, Malformed> {
        let decoded = Decoded::of_head(bytes)?;
        decoded.check_value()?;
        Ok(decoded)
    }

    /// Does not check the value.
    fn of_head(bytes: &'b [u8]) -> Result<Self, Malformed> {
        let mut reader = EntryReader { rest: bytes };
        let [version, kind, fields] = reader.array()?;
        if version != VERSION || fields & !FIELDS != 0 || (fields & REFRESH != 0 && fields & FILLED == 0) {
            return Err(Malformed);
        }
        let kind = Kind::from_number(kind)?;
        let access = u32::from_le_bytes(reader.array()?);
        let deadline = (fields & DEADLINE != 0).then(|| reader.number()).transpose()?;
        let fill = (fields & FILLED != 0).then(|| reader.fill(fields & REFRESH != 0)).transpose()?;
        Ok(Decoded { meta: Meta { access, deadline, fill }, kind, value: reader.rest, shared: None })
    }

    fn check_value(&self) -> Result<(), Malformed> {
        let is_good = match self.kind {
            Kind::Absent => self.value.is_empty(),
            Kind::Integer => self.value.len() == size_of::<i64>(),
            Kind::Text | Kind::Changed => u32::try_from(self.value.len()).is_ok(),
            Kind::Collection(ObjectType::Stream) => Stream::decode(self.value, BlockLimits::default()).is_some(),
            Kind::Collection(object_type) => {
                return check_elements(self.value, |reader| reader.element(object_type));
            }
            Kind::HashWithDeadlines => return check_elements(self.value, EntryReader::field_with_deadline),
        };
        if is_good { Ok(()) } else { Err(Malformed) }
    }

    /// Passes the value to `put`, which stores it in an entry.
    pub(crate) fn with_value(
        &self,
        key: &Key<'_>,
        settings: &StoreSettings,
        seed: HashSeed,
        put: impl FnOnce(Value<'_>),
    ) {
        let compress_over = || settings.compress_over_for(key, self.value.len());
        match self.kind {
            Kind::Absent => put(Value::Absent),
            Kind::Integer => {
                let mut reader = EntryReader { rest: self.value };
                put(Value::Integer(reader.number().expect("the value has been checked")));
            }
            Kind::Text => match self.shared.filter(|_| self.value.len() >= NOT_COPIED) {
                Some(shared) => put(compact_shared(&shared.slice_ref(self.value), compress_over())),
                None => put(text_value(self.value, compress_over())),
            },
            Kind::Changed => put(changed_value(&mut self.value.to_vec())),
            Kind::Collection(ObjectType::Stream) => {
                let stream = Stream::decode(self.value, settings.stream_blocks()).expect("the value has been checked");
                NewCollection::of_stream(stream).with_value(put).0
            }
            Kind::Collection(object_type) => {
                let fill = |edit: &mut Edit<'_>| self.fill_collection(edit, object_type);
                NewCollection::build(object_type.empty_form(), settings, seed, fill).with_value(put).0
            }
            Kind::HashWithDeadlines => {
                let fill = |edit: &mut Edit<'_>| self.fill_with_deadlines(HashMut::new(edit));
                NewCollection::build(CompactForm::Hash, settings, seed, fill).with_value(put).0
            }
        }
    }

    /// Adds the elements to an empty collection.
    fn fill_collection(&self, edit: &mut Edit<'_>, object_type: ObjectType) {
        let mut reader = EntryReader { rest: self.value };
        for _ in 0..reader.length().expect(CHECKED) {
            object_type.add(edit, reader.element(object_type).expect(CHECKED));
        }
    }

    /// Adds the fields with their deadlines to an empty hash.
    fn fill_with_deadlines(&self, mut hash: HashMut<'_, '_>) {
        let mut reader = EntryReader { rest: self.value };
        for _ in 0..reader.length().expect(CHECKED) {
            add_field(&mut hash, reader.field_with_deadline().expect(CHECKED));
        }
    }
}

fn add_field(hash: &mut HashMut<'_, '_>, ([field, value], deadline): ([&[u8]; 2], UnixMillis)) {
    hash.insert(field, value);
    hash.set_deadline(field, Some(deadline).filter(|deadline| *deadline != NO_DEADLINE));
}

const CHECKED: &str = "the value has been checked";

/// Checks an encoded collection. It must have at least one element, because the store has no empty
/// collections.
fn check_elements<'b, E>(
    bytes: &'b [u8],
    read_element: impl Fn(&mut EntryReader<'b>) -> Result<E, Malformed>,
) -> Result<(), Malformed> {
    let mut reader = EntryReader { rest: bytes };
    let elements = reader.length()?;
    for _ in 0..elements {
        read_element(&mut reader)?;
    }
    if elements > 0 && reader.rest.is_empty() { Ok(()) } else { Err(Malformed) }
}

impl Kind {
    fn number(self) -> u8 {
        match self {
            Kind::Absent => 0,
            Kind::Integer => 1,
            Kind::Text => 2,
            Kind::Changed => 3,
            Kind::Collection(object_type) => COLLECTION + object_type as u8,
            // The numbers before it are left for further types.
            Kind::HashWithDeadlines => 32,
        }
    }

    fn from_number(number: u8) -> Result<Kind, Malformed> {
        let plain = [Kind::Absent, Kind::Integer, Kind::Text, Kind::Changed];
        let mut all =
            plain.into_iter().chain(ObjectType::COLLECTIONS.map(Kind::Collection)).chain([Kind::HashWithDeadlines]);
        all.find(|kind| kind.number() == number).ok_or(Malformed)
    }
}

struct EntryReader<'b> {
    rest: &'b [u8],
}

impl<'b> EntryReader<'b> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (array, rest) = self.rest.split_first_chunk().ok_or(Malformed)?;
        self.rest = rest;
        Ok(*array)
    }

    fn number(&mut self) -> Result<i64, Malformed> {
        self.array().map(i64::from_le_bytes)
    }

    fn fill(&mut self, has_refresh: bool) -> Result<FillInfo, Malformed> {
        let filled_at: UnixMillis = self.number()?;
        let group = u16::from_le_bytes(self.array()?);
        let stale_for_ms = u32::from_le_bytes(self.array()?);
        let refresh_at = has_refresh.then(|| self.number()).transpose()?;
        Ok(FillInfo { filled_at, group, stale_for_ms, refresh_at })
    }

    fn length(&mut self) -> Result<usize, Malformed> {
        let (length, taken) = checked_varint(self.rest).ok_or(Malformed)?;
        self.rest = &self.rest[taken..];
        Ok(length as usize)
    }

    fn item(&mut self) -> Result<&'b [u8], Malformed> {
        let length = self.length()?;
        let (item, rest) = self.rest.split_at_checked(length).ok_or(Malformed)?;
        self.rest = rest;
        Ok(item)
    }

    /// An element of a collection. If it has only one part, the second one is empty.
    fn element(&mut self, object_type: ObjectType) -> Result<[&'b [u8]; 2], Malformed> {
        let first = self.item()?;
        let element = [first, if object_type.parts() > 1 { self.item()? } else { &[] }];
        if object_type.allows(element) { Ok(element) } else { Err(Malformed) }
    }

    fn field_with_deadline(&mut self) -> Result<([&'b [u8]; 2], UnixMillis), Malformed> {
        Ok((self.element(ObjectType::Hash)?, self.number()?))
    }
}
