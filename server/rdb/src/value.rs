//! A value that has been read.

use std::collections::HashMap;

use forebay_store::{
    Expiry, GrowingCollection, Key, Keyspace, LATEST_FIELD_DEADLINE, ObjectType, Store, Stream, UnixMillis,
};

use crate::error::{Outcome, RdbProblem, require};

/// Buffers above this size are freed between two values, so that one large value does not keep its
/// memory for the rest of a file.
const KEPT_BYTES: usize = 1 << 20;

/// A value of any type, independent of the encoding in which it arrived.
pub struct RdbValue {
    pub(crate) object_type: ObjectType,
    /// The string, or the parts of all elements. A score has eight bytes, and is never NaN.
    pub(crate) parts: Strings,
    /// The elements before `parts`, which only [`RdbValue::move_to`] uses.
    begun: Option<GrowingCollection>,
    pub(crate) stream: Stream,
    pub(crate) field_deadlines: FieldDeadlineList,
}

/// Byte strings in one buffer.
#[derive(Default)]
pub(crate) struct Strings {
    /// The bytes behind the last end belong to the next string.
    pub(crate) bytes: Vec<u8>,
    ends: Vec<usize>,
}

/// The fields of a hash that have a deadline.
#[derive(Default)]
pub(crate) struct FieldDeadlineList {
    fields: Strings,
    deadlines: Vec<UnixMillis>,
}

impl RdbValue {
    pub(crate) fn new() -> RdbValue {
        RdbValue {
            object_type: ObjectType::String,
            parts: Strings::default(),
            begun: None,
            stream: Stream::default(),
            field_deadlines: FieldDeadlineList::default(),
        }
    }

    /// The value's type.
    pub fn object_type(&self) -> ObjectType {
        self.object_type
    }

    /// True for a hash with a field that has a deadline.
    pub fn has_field_deadlines(&self) -> bool {
        !self.field_deadlines.deadlines.is_empty()
    }

    /// True for a hash whose fields have all expired.
    pub fn has_expired(&self, now: UnixMillis) -> bool {
        self.has_field_deadlines() && self.live_elements(now).is_empty()
    }

    /// Sets the key to this value as a client's write, and replaces any old value. If the deadline
    /// has passed, the key is removed. Expired fields of a hash are left out.
    pub fn store(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>, deadline: Option<UnixMillis>) {
        if deadline.is_some_and(|deadline| deadline <= keyspace.now()) {
            keyspace.remove(key);
            return;
        }
        let expiry = deadline.map_or(Expiry::None, Expiry::At);
        match self.object_type {
            ObjectType::String => keyspace.set_string(key, &self.parts.bytes, expiry),
            ObjectType::Stream => keyspace.set_stream(key, self.stream.clone(), expiry),
            collection => keyspace.set_collection(key, collection, &mut self.elements(), expiry),
        }
        if self.has_field_deadlines() {
            self.store_field_deadlines(keyspace, key);
        }
    }

    /// As [`Self::store`], but needs no memory for a copy of a large value. Call it only once.
    pub fn move_to(&mut self, keyspace: &mut Keyspace<'_>, key: &Key<'_>, deadline: Option<UnixMillis>) {
        let expiry = deadline.map_or(Expiry::None, Expiry::At);
        match (self.object_type, self.begun.take()) {
            _ if deadline.is_some_and(|deadline| deadline <= keyspace.now()) => self.store(keyspace, key, deadline),
            (ObjectType::Stream, _) => keyspace.set_stream(key, std::mem::take(&mut self.stream), expiry),
            (ObjectType::String, _) if self.parts.size() > KEPT_BYTES => {
                keyspace.set_string_shared(
                    key,
                    &std::mem::take(&mut self.parts).bytes.into_boxed_slice().into(),
                    expiry,
                );
            }
            (_, Some(begun)) => {
                keyspace.complete_collection(key, begun, &mut self.elements(), expiry);
                if self.has_field_deadlines() {
                    self.store_field_deadlines(keyspace, key);
                }
            }
            (_, None) => self.store(keyspace, key, deadline),
        }
    }

    /// Converts the elements so far to the form of `store`, if they take much memory.
    pub(crate) fn convert_if_large(&mut self, store: &Store) {
        if self.parts.size() > KEPT_BYTES / 2 && !matches!(self.object_type, ObjectType::String | ObjectType::Stream) {
            let mut begun = self.begun.take().unwrap_or_else(|| GrowingCollection::new(self.object_type));
            begun.extend(store, &mut self.elements());
            self.begun = Some(begun);
            self.parts.clear();
        }
    }

    /// True if a client cannot tell the values apart from `now` on. The order of a hash or set does
    /// not count, and neither do the times at which a stream's consumers were last seen.
    pub fn is_same(&self, other: &RdbValue, now: UnixMillis) -> bool {
        self.object_type == other.object_type
            && match self.object_type {
                ObjectType::String => self.parts.iter().map(without_count).eq(other.parts.iter().map(without_count)),
                ObjectType::List => self.parts.iter().eq(other.parts.iter()),
                ObjectType::Stream => is_same_stream(&self.stream, &other.stream),
                _ => self.live_elements(now) == other.live_elements(now),
            }
    }

    pub(crate) fn clear(&mut self) {
        self.parts.clear();
        self.begun = None;
        self.field_deadlines.clear();
        if self.object_type == ObjectType::Stream {
            self.stream = Stream::default();
        }
    }

    /// True for a collection without elements. Some releases of Redis have saved those by mistake.
    pub(crate) fn is_empty(&self) -> bool {
        self.object_type != ObjectType::Stream && self.parts.ends.is_empty() && self.begun.is_none()
    }

    /// The number of elements of a hash, list, set or sorted set.
    pub(crate) fn len(&self) -> usize {
        self.parts.ends.len() / (1 + usize::from(self.has_pairs()))
    }

    /// The elements, as [`Keyspace::set_collection`] takes them.
    pub(crate) fn elements(&self) -> impl Iterator<Item = [&[u8]; 2]> + Clone {
        let (mut parts, has_pairs) = (self.parts.iter(), self.has_pairs());
        std::iter::from_fn(move || Some([parts.next()?, if has_pairs { parts.next()? } else { &[] }]))
    }

    pub(crate) fn push_score(&mut self, score: f64) -> Outcome<()> {
        require(!score.is_nan(), "a score is not a number")?;
        // Redis' encodings disagree on whether they keep the sign of zero. The sum has none.
        self.parts.push(&(score + 0.0).to_le_bytes());
        Ok(())
    }

    pub(crate) fn push_score_text(&mut self, text: &[u8]) -> Outcome<()> {
        let score = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
        self.push_score(score.ok_or(RdbProblem::Damaged("a score is not a number"))?)
    }

    /// Sets the deadline of the field that was added last, with its value.
    pub(crate) fn expire_last_field(&mut self, deadline: UnixMillis) -> Outcome<()> {
        require(deadline >= 0, "the deadline of a field is negative")?;
        self.field_deadlines.push(self.parts.get(self.parts.ends.len() - 2), deadline);
        Ok(())
    }

    fn store_field_deadlines(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) {
        let now = keyspace.now();
        let updated = keyspace.update_hash(key, false, |hash| {
            for (field, deadline) in self.field_deadlines.iter() {
                if deadline <= now {
                    hash.remove(field);
                } else {
                    hash.set_deadline(field, Some(deadline));
                }
            }
        });
        debug_assert!(updated.is_ok(), "the key has just been set to a hash");
    }

    fn has_pairs(&self) -> bool {
        matches!(self.object_type, ObjectType::Hash | ObjectType::SortedSet)
    }

    /// The elements with their deadlines, in a fixed order.
    fn live_elements(&self, now: UnixMillis) -> Vec<([&[u8]; 2], Option<UnixMillis>)> {
        let deadline_of = self.field_deadlines.by_field();
        let all =
            self.elements().map(|parts| (parts, deadline_of.get(parts[0]).map(|at| LATEST_FIELD_DEADLINE.min(*at))));
        let mut elements: Vec<_> = all.filter(|(_, deadline)| deadline.is_none_or(|deadline| deadline > now)).collect();
        elements.sort_unstable();
        elements
    }
}

fn is_same_stream(one: &Stream, other: &Stream) -> bool {
    let counters =
        |stream: &Stream| (stream.log.len(), stream.log.last_id, stream.log.max_deleted_id, stream.log.added);
    let mut entries = one.log.after(Default::default()).zip(other.log.after(Default::default()));
    counters(one) == counters(other)
        && entries.all(|(one, other)| one.id == other.id && one.fields().eq(other.fields()))
        && one.groups.keys().eq(other.groups.keys())
        && one.groups.values().zip(other.groups.values()).all(|(one, other)| {
            (one.last_id, one.entries_read, one.pending()) == (other.last_id, other.entries_read, other.pending())
                && one.consumers().keys().eq(other.consumers().keys())
        })
}

/// The parts of a string around the count that PFCOUNT caches in the header of a HyperLogLog.
fn without_count(string: &[u8]) -> (&[u8], Option<&[u8]>) {
    match string {
        [b'H', b'Y', b'L', b'L', 0 | 1, 0, 0, 0, ..] if string.len() > 16 => (&string[..8], Some(&string[16..])),
        _ => (string, None),
    }
}

impl Strings {
    pub(crate) fn push(&mut self, string: &[u8]) {
        self.bytes.extend_from_slice(string);
        self.end_string();
    }

    /// Makes a string of the bytes that were appended since the last one.
    pub(crate) fn end_string(&mut self) {
        self.ends.push(self.bytes.len());
    }

    /// The bytes of memory in use.
    pub(crate) fn size(&self) -> usize {
        self.bytes.len() + size_of_val(&self.ends[..])
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> + Clone {
        (0..self.ends.len()).map(|at| self.get(at))
    }

    pub(crate) fn clear(&mut self) {
        if self.size() > KEPT_BYTES {
            *self = Strings::default();
        }
        self.bytes.clear();
        self.ends.clear();
    }

    fn get(&self, at: usize) -> &[u8] {
        &self.bytes[at.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[at]]
    }
}

impl FieldDeadlineList {
    pub(crate) fn push(&mut self, field: &[u8], deadline: UnixMillis) {
        self.fields.push(field);
        self.deadlines.push(deadline);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], UnixMillis)> {
        self.fields.iter().zip(self.deadlines.iter().copied())
    }

    pub(crate) fn by_field(&self) -> HashMap<&[u8], UnixMillis> {
        self.iter().collect()
    }

    fn clear(&mut self) {
        self.fields.clear();
        self.deadlines.clear();
    }
}
