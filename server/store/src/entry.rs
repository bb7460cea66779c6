//! An entry: a key with its value and metadata, in one allocation behind one pointer.
//!
//! ```text
//! offset 0  access         u32   metadata of the eviction policy
//!        4  kind           u8    type of the value, see `Kind`
//!        5  flags          u8    which optional fields follow
//!        6  key length     u8
//!        7  value length   u8
//!        8  key length     u32, if LONG_KEY: it does not fit in a byte
//!           key            bytes
//!           deadline       i64, if DEADLINE
//!           filled at      48 bits, and group u16, if FILLED
//!           stale for      u32, if STALE
//!           refresh after  u32, if REFRESH
//!           value length   u32, if LONG_VALUE: it does not fit in a byte
//!           value          bytes, or an i64, or a pointer to the object
//! ```
//!
//! The *object* is a long string or a large collection, which has an allocation of its own.
//! A [compressed] entry has a share in its dictionary instead.
//! [`FillInfo`] explains the fields from `filled at` to `refresh after`.
//!
//! All numbers are little endian. The numbers after the key are unaligned. The offset of the value
//! follows from the key's length and the flags. Writing a value does not move the key. The size of
//! the allocation is the sum of all parts, rounded up to the next block size of the allocator. As
//! long as this size stays the same, the entry is changed in place.

mod compaction;
mod compressed;
mod embedded;
mod memory;
mod prefetch;
mod shape;
mod timed;
mod value;

use std::ptr::NonNull;

use crate::UnixMillis;
use crate::collection::{CollectionView, LargeObject};
use crate::database::NEVER;
use crate::same_bytes::same_bytes;
use crate::string::text_value;
pub(crate) use compressed::CompressedEntry;
pub(crate) use embedded::Embedded;
use shape::{
    DEADLINE, FILLED, HEADER, Head, LONG_KEY, LONG_LENGTH, LONG_VALUE, REFRESH, REFRESH_REPORTED, SHORT_LENGTH, STALE,
    Shape, fields_len, flags_for, refresh_after,
};
use value::Kind;
pub(crate) use value::{Value, ValueMut, ValueView};

const HEAD_AT: usize = 4;

/// The properties of an entry besides key and value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) access: u32,
    pub(crate) deadline: Option<UnixMillis>,
    pub(crate) fill: Option<FillInfo>,
}

/// Describes the load by which an entry came from the origin (the SQL database behind the cache),
/// and how long the entry may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FillInfo {
    /// The time at which the origin was read. It is stored in 48 bits, which last until the year
    /// 10889.
    pub filled_at: UnixMillis,
    /// A mark of the group by which the entry was loaded. A group is the configured query for all
    /// keys of one pattern. If the group has another mark by now, the entry is outdated.
    pub group: u16,
    /// For this many milliseconds after its deadline, the entry may still be served if the origin
    /// fails.
    pub stale_for_ms: u32,
    /// The time at which the entry should be loaded again, before its deadline. The store reduces
    /// it to at most 49 days (2³² − 1 ms) after `filled_at`.
    pub refresh_at: Option<UnixMillis>,
}

/// The result of [`Entry::size`]. Equal results stand for equal numbers of bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntrySize {
    head: Head,
    /// The length of a long value, or 0. For an entry that [is not simple](Head::is_simple), the allocated bytes.
    long: usize,
}

impl EntrySize {
    #[inline(never)]
    fn allocated(self) -> usize {
        let EntrySize { head, long } = self;
        let shape =
            Shape { flags: head.flags(), key_len: head.short_key_len(), value_len: head.short_value_len() + long };
        if head.is_simple() { shape.allocated() } else { long }
    }
}

/// An owned entry, of the size of a pointer.
pub(crate) struct Entry {
    start: NonNull<u8>,
}

// SAFETY: an entry owns its allocation and its object, and both may be sent to another thread.
unsafe impl Send for Entry {}
// SAFETY: a shared reference only allows reading.
unsafe impl Sync for Entry {}

impl Entry {
    pub(crate) fn new(key: &[u8], meta: &Meta, value: Value<'_>) -> Self {
        let shape = Shape::new(flags_for(meta), key.len(), value.len());
        let mut entry = Entry::allocate(&shape);
        entry.put_head(meta.access, Head::new(value.kind(), &shape));
        entry.put_key(&shape, key);
        entry.put_fields(&shape, meta);
        entry.put_value(&shape, value);
        entry
    }

    /// Replaces everything but the key. The entry gets a new allocation only if it needs one of
    /// another size. The old object, if any, is dropped.
    #[inline]
    pub(crate) fn overwrite(&mut self, meta: &Meta, value: Value<'_>) {
        let (old, kind) = (self.shape(), self.head().kind());
        let new = Shape::new(flags_for(meta), old.key_len, value.len());
        if new.end() != old.end() && new.allocated() != old.allocated() {
            *self = Entry::new(self.key(), meta, value);
            return;
        }
        if kind.is_object() {
            // SAFETY: the value is replaced below, and nothing uses the old object any more.
            drop(unsafe { self.take_object() });
        }
        self.put_head(meta.access, Head::new(value.kind(), &new));
        self.put_fields(&new, meta);
        self.put_value(&new, value);
    }

    /// Moves the value and the metadata to a new entry with another key.
    pub(crate) fn renamed(self, key: &[u8]) -> Entry {
        let old = self.shape();
        let new = Shape::new(old.flags, key.len(), old.value_len);
        let mut renamed = Entry::allocate(&new);
        renamed.put_head(self.access(), Head::new(self.head().kind(), &new));
        renamed.put_key(&new, key);
        renamed.put(new.fields_at(), self.slice(old.fields_at(), old.end() - old.fields_at()));
        // The object is not freed, because it belongs to the new entry now.
        self.free_allocation();
        renamed
    }

    /// True if this is the entry of `key`.
    #[inline]
    pub(crate) fn is_of(&self, key: &[u8]) -> bool {
        if key.len() <= SHORT_LENGTH {
            self.head().has_short_key_of(key.len()) && same_bytes(self.slice(HEADER, key.len()), key)
        } else {
            self.key() == key
        }
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        let (at, len) = self.key_place(self.head());
        self.slice(at, len)
    }

    #[inline]
    pub(crate) fn value(&self) -> ValueView<'_> {
        let head = self.head();
        let at = self.value_at(head);
        match head.kind() {
            Kind::Absent => ValueView::Absent,
            Kind::Integer => ValueView::Integer(i64::from_le_bytes(self.array(at))),
            Kind::Embedded => ValueView::Short { bytes: self.value_bytes(head, at), raw: false },
            Kind::Raw => ValueView::Short { bytes: self.value_bytes(head, at), raw: true },
            // SAFETY: the kind determines the type of the object.
            Kind::Big => ValueView::Big(unsafe { self.object(at) }),
            Kind::Compressed => ValueView::Compressed(CompressedEntry(self)),
            Kind::Large | Kind::Timed => {
                // SAFETY: as above.
                let object: &LargeObject = unsafe { self.object(at) };
                ValueView::Collection(CollectionView::Large(object.collection()))
            }
            Kind::Compact(form) => ValueView::Collection(CollectionView::Compact(form, self.value_bytes(head, at))),
        }
    }

    #[inline]
    pub(crate) fn value_mut(&mut self) -> ValueMut<'_> {
        let head = self.head();
        let at = self.value_at(head);
        match head.kind() {
            Kind::Absent | Kind::Integer | Kind::Embedded | Kind::Raw | Kind::Compressed => ValueMut::Plain,
            // SAFETY: the kind determines the type of the object.
            Kind::Big => ValueMut::Big(unsafe { self.object_mut_at(at) }),
            Kind::Large | Kind::Timed => {
                // SAFETY: as above.
                let object: &mut LargeObject = unsafe { self.object_mut_at(at) };
                ValueMut::Large(object.collection_mut())
            }
            Kind::Compact(_) => ValueMut::Compact(Embedded::new(self)),
        }
    }

    /// Replaces the value by an integer.
    #[inline]
    pub(crate) fn set_integer(&mut self, number: i64) {
        let head = self.head();
        if head.kind() == Kind::Integer {
            self.put(self.value_at(head), &number.to_le_bytes());
        } else {
            self.overwrite(&self.meta(), Value::Integer(number));
        }
    }

    /// Lets readers share the memory of a long string again, after it was changed in place.
    #[inline(always)]
    pub(crate) fn make_shareable(&mut self) {
        if self.head().kind_number() == Kind::Big.number()
            && let ValueMut::Big(string) = self.value_mut()
        {
            string.make_shareable();
        }
    }

    /// True if the entry's deadline has passed.
    #[inline]
    pub(crate) fn is_past_deadline(&self, now: UnixMillis) -> bool {
        self.deadline().is_some_and(|deadline| deadline <= now)
    }

    #[inline]
    pub(crate) fn is_absent(&self) -> bool {
        self.head().kind() == Kind::Absent
    }

    #[inline]
    pub(crate) fn meta(&self) -> Meta {
        Meta { access: self.access(), deadline: self.deadline(), fill: self.fill() }
    }

    #[inline]
    pub(crate) fn access(&self) -> u32 {
        u32::from_le_bytes(self.array(0))
    }

    #[inline]
    pub(crate) fn set_access(&mut self, access: u32) {
        self.put(0, &access.to_le_bytes());
    }

    #[inline]
    pub(crate) fn deadline(&self) -> Option<UnixMillis> {
        let head = self.head();
        // The deadline is the first of the optional fields.
        head.has(DEADLINE).then(|| i64::from_le_bytes(self.array(self.fields_at(head))))
    }

    pub(crate) fn set_deadline(&mut self, deadline: Option<UnixMillis>) {
        match (self.optional_at(DEADLINE), deadline) {
            (None, None) => {}
            (Some(at), Some(deadline)) => self.put(at, &deadline.to_le_bytes()),
            _ => self.set_meta(&Meta { deadline, ..self.meta() }),
        }
    }

    #[inline]
    pub(crate) fn fill(&self) -> Option<FillInfo> {
        self.optional_at(FILLED).map(|at| self.fill_at(at))
    }

    /// True if the entry has a [`FillInfo`].
    #[inline]
    pub(crate) fn is_filled(&self) -> bool {
        self.head().has(FILLED)
    }

    /// Removes the [`FillInfo`]. Call this function when the value no longer comes from the origin,
    /// for example because a client has changed it.
    #[inline]
    pub(crate) fn clear_fill(&mut self) {
        if self.is_filled() {
            self.set_meta(&Meta { fill: None, ..self.meta() });
        }
    }

    /// The time at which the entry dies. From then on, it must not be served, not even as a stale
    /// value. `None` if the entry has no deadline. The result is below [`NEVER`], which means that
    /// no entry of a slot has a deadline.
    #[inline]
    pub(crate) fn dead_at(&self) -> Option<UnixMillis> {
        let deadline = self.deadline()?;
        Some(deadline.saturating_add(i64::from(self.stale_for_ms())).min(NEVER - 1))
    }

    /// The first time at which the entry or one of its fields expires, or its refresh is due.
    #[inline]
    pub(crate) fn stays_until(&self) -> UnixMillis {
        let or_never = |at: Option<UnixMillis>| at.unwrap_or(UnixMillis::MAX);
        let refresh_at = self.head().has(REFRESH).then(|| self.fill()?.refresh_at).flatten();
        let field = self.timed_hash().and_then(|hash| hash.next_deadline());
        or_never(self.deadline()).min(or_never(refresh_at)).min(or_never(field))
    }

    /// Returns true if the entry is due for a refresh. Later calls return false, so that only one
    /// caller refreshes the entry.
    #[inline]
    pub(crate) fn take_refresh_due(&mut self, now: UnixMillis) -> bool {
        let head = self.head();
        if !head.has(REFRESH) || head.has(REFRESH_REPORTED) {
            return false;
        }
        let due = self.fill().and_then(|fill| fill.refresh_at).is_some_and(|at| at <= now);
        if due {
            self.put(HEAD_AT, &head.with_flag(REFRESH_REPORTED).0.to_le_bytes());
        }
        due
    }

    /// Allocated bytes of the entry and its object, in constant time. Neither a read nor a compaction
    /// changes the number, because the store's totals are sums of it ([`crate::totals`]).
    #[inline]
    pub(crate) fn allocated(&self) -> usize {
        let object = if self.head().kind().is_object() { self.allocated_for_object() } else { 0 };
        self.shape().allocated() + object
    }

    #[inline(never)]
    fn allocated_for_object(&self) -> usize {
        match self.value() {
            ValueView::Big(string) => string.allocated(),
            ValueView::Collection(CollectionView::Large(collection)) => collection.allocated(),
            ValueView::Absent
            | ValueView::Integer(_)
            | ValueView::Short { .. }
            | ValueView::Compressed(_)
            | ValueView::Collection(CollectionView::Compact(..)) => 0,
        }
    }

    /// Stands for [`Self::allocated`], and is quicker to take and to compare.
    #[inline(always)]
    pub(crate) fn size(&self) -> EntrySize {
        #[inline(never)]
        fn allocated(entry: &Entry) -> usize {
            entry.allocated()
        }
        let head = self.head();
        let long = if !head.is_simple() {
            allocated(self)
        } else if head.has(LONG_VALUE) {
            self.u32_at(HEADER + head.short_key_len()) as usize
        } else {
            0
        };
        EntrySize { head, long }
    }

    /// The bytes by which the entry has grown since it had this size. `None` if it still has that size.
    #[inline(always)]
    pub(crate) fn growth_since(&self, before: EntrySize) -> Option<isize> {
        if self.head() == before.head && before.long == 0 {
            return None;
        }
        let after = self.size();
        (after != before).then(|| after.allocated() as isize - before.allocated() as isize)
    }

    /// The version of a large collection, which changes with it. `None` for other values.
    pub(crate) fn version(&self) -> Option<u64> {
        let head = self.head();
        // SAFETY: the kind determines the type of the object.
        let object = || unsafe { self.object::<LargeObject>(self.value_at(head)) };
        matches!(head.kind(), Kind::Large | Kind::Timed).then(|| object().version())
    }

    /// True if the entry has no deadline, no fill and no object.
    #[inline]
    pub(crate) fn is_plain(&self) -> bool {
        let head = self.head();
        !head.has(DEADLINE | FILLED) && !head.kind().is_object()
    }

    /// True if it may take long to free the entry.
    #[inline]
    pub(crate) fn is_large(&self) -> bool {
        self.head().kind().is_object() && self.has_large_object()
    }

    /// A copy with the same key and value, but with `meta` as its metadata. If the value is an
    /// object, the copy gets an object of its own. The copy needs no dictionary.
    pub(crate) fn duplicate(&self, meta: &Meta) -> Entry {
        let value = match self.value() {
            ValueView::Compressed(entry) => {
                return Entry::new(self.key(), meta, text_value(&entry.get().to_vec(), None));
            }
            ValueView::Absent => Value::Absent,
            ValueView::Integer(number) => Value::Integer(number),
            ValueView::Short { bytes, raw } => Value::Short { bytes, raw },
            ValueView::Big(string) => Value::Big(Box::new(string.duplicate())),
            ValueView::Collection(CollectionView::Compact(form, bytes)) => Value::Compact(form, bytes),
            ValueView::Collection(CollectionView::Large(collection)) => {
                Value::Large(Box::new(LargeObject::new(collection.duplicate())))
            }
        };
        Entry::new(self.key(), meta, value)
    }

    /// As [`Self::duplicate`], but the copy shares a long string or a large collection.
    pub(crate) fn share(&mut self) -> Entry {
        let (head, meta) = (self.head(), self.meta());
        if !matches!(head.kind(), Kind::Large | Kind::Timed) {
            self.make_shareable();
            return self.duplicate(&meta);
        }
        // SAFETY: the kind determines the type of the object.
        let shared = unsafe { self.object_mut_at::<LargeObject>(self.value_at(head)) }.share();
        Entry::new(self.key(), &meta, Value::Large(Box::new(shared)))
    }

    /// True if a snapshot or a transfer is reading the entry's large collection.
    pub(crate) fn is_shared(&self) -> bool {
        self.large_collection().is_some_and(LargeObject::is_shared)
    }

    /// See [`LargeObject::is_held`].
    pub(crate) fn is_held(&self) -> bool {
        self.large_collection().is_some_and(LargeObject::is_held)
    }

    pub(crate) fn large_collection(&self) -> Option<&LargeObject> {
        let head = self.head();
        // SAFETY: the kind determines the type of the object.
        matches!(head.kind(), Kind::Large | Kind::Timed).then(|| unsafe { self.object(self.value_at(head)) })
    }

    fn has_large_object(&self) -> bool {
        match self.value() {
            ValueView::Big(string) => string.is_large(),
            ValueView::Collection(CollectionView::Large(_)) => true,
            ValueView::Absent
            | ValueView::Integer(_)
            | ValueView::Short { .. }
            | ValueView::Compressed(_)
            | ValueView::Collection(CollectionView::Compact(..)) => false,
        }
    }

    #[inline]
    fn stale_for_ms(&self) -> u32 {
        self.optional_at(STALE).map_or(0, |at| self.u32_at(at))
    }

    fn fill_at(&self, at: usize) -> FillInfo {
        let [a, b, c, d, e, f, group @ ..] = self.array::<8>(at);
        let filled_at = i64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
        let group = u16::from_le_bytes(group);
        let refresh_at = self.optional_at(REFRESH).map(|at| filled_at + i64::from(self.u32_at(at)));
        FillInfo { filled_at, group, stale_for_ms: self.stale_for_ms(), refresh_at }
    }

    /// Changes the optional fields, and moves the value to its new offset.
    pub(crate) fn set_meta(&mut self, meta: &Meta) {
        let (old, kind) = (self.shape(), self.head().kind());
        let new = Shape::new(flags_for(meta), old.key_len, old.value_len);
        if new.allocated() == old.allocated() {
            self.shift(old.value_at(), new.value_at(), old.value_len);
            self.put_head(meta.access, Head::new(kind, &new));
            self.put_fields(&new, meta);
            return;
        }
        let mut moved = Entry::allocate(&new);
        moved.put_head(meta.access, Head::new(kind, &new));
        moved.put_key(&new, self.key());
        moved.put_fields(&new, meta);
        moved.put(new.value_at(), self.slice(old.value_at(), old.value_len));
        // The object is not freed, because it belongs to the new entry now.
        std::mem::replace(self, moved).free_allocation();
    }

    #[inline]
    fn head(&self) -> Head {
        Head(u32::from_le_bytes(self.array(HEAD_AT)))
    }

    #[inline]
    fn shape(&self) -> Shape {
        let head = self.head();
        let (_, key_len) = self.key_place(head);
        Shape { flags: head.flags(), key_len, value_len: self.value_len(head, self.value_at(head)) }
    }

    /// The offset and length of the key.
    #[inline]
    fn key_place(&self, head: Head) -> (usize, usize) {
        if head.has(LONG_KEY) {
            (HEADER + LONG_LENGTH, self.u32_at(HEADER) as usize)
        } else {
            (HEADER, head.short_key_len())
        }
    }

    #[inline]
    fn fields_at(&self, head: Head) -> usize {
        let (key_at, key_len) = self.key_place(head);
        key_at + key_len
    }

    /// The offset of an optional field, if the entry has it.
    #[inline]
    fn optional_at(&self, field: u8) -> Option<usize> {
        let head = self.head();
        head.has(field).then(|| self.fields_at(head) + fields_len(head.flags() & (field - 1)))
    }

    #[inline]
    fn value_at(&self, head: Head) -> usize {
        self.fields_at(head) + fields_len(head.flags())
    }

    #[inline]
    fn value_len(&self, head: Head, value_at: usize) -> usize {
        if head.has(LONG_VALUE) { self.u32_at(value_at - LONG_LENGTH) as usize } else { head.short_value_len() }
    }

    #[inline]
    fn value_bytes(&self, head: Head, at: usize) -> &[u8] {
        self.slice(at, self.value_len(head, at))
    }

    #[inline]
    fn put_head(&mut self, access: u32, head: Head) {
        self.put(0, &(u64::from(head.0) << u32::BITS | u64::from(access)).to_le_bytes());
    }

    #[inline]
    fn put_key(&mut self, shape: &Shape, key: &[u8]) {
        if shape.flags & LONG_KEY != 0 {
            self.put(HEADER, &long_length(key.len()));
        }
        self.put(shape.key_at(), key);
    }

    /// Writes the fields between key and value.
    #[inline]
    fn put_fields(&mut self, shape: &Shape, meta: &Meta) {
        let mut at = shape.fields_at();
        if let Some(deadline) = meta.deadline {
            self.put(at, &deadline.to_le_bytes());
            at += size_of_val(&deadline);
        }
        if let Some(fill) = &meta.fill {
            at = self.put_fill(at, fill);
        }
        if shape.flags & LONG_VALUE != 0 {
            self.put(at, &long_length(shape.value_len));
        }
    }

    /// Writes the fields of `fill`, and returns the offset of the next field.
    fn put_fill(&mut self, at: usize, fill: &FillInfo) -> usize {
        let mut fields = [0; 16];
        fields[..6].copy_from_slice(&fill.filled_at.to_le_bytes()[..6]);
        fields[6..8].copy_from_slice(&fill.group.to_le_bytes());
        let mut len = 8;
        let mut append = |number: u32| {
            fields[len..len + 4].copy_from_slice(&number.to_le_bytes());
            len += 4;
        };
        if fill.stale_for_ms > 0 {
            append(fill.stale_for_ms);
        }
        if let Some(refresh_at) = fill.refresh_at {
            append(refresh_after(fill.filled_at, refresh_at));
        }
        self.put(at, &fields[..len]);
        at + len
    }

    #[inline]
    fn put_value(&mut self, shape: &Shape, value: Value<'_>) {
        let at = shape.value_at();
        match value {
            Value::Absent => {}
            Value::Integer(number) => self.put(at, &number.to_le_bytes()),
            Value::Short { bytes, .. } | Value::Compact(_, bytes) => self.put(at, bytes),
            Value::Big(string) => self.put_object(at, string),
            Value::Large(object) => self.put_object(at, object),
        }
    }
}

/// Encodes a length. The cast loses no bits, because [`Shape::new`] has checked that the length
/// fits.
fn long_length(len: usize) -> [u8; LONG_LENGTH] {
    (len as u32).to_le_bytes()
}

#[cfg(test)]
mod tests;
