//! The fields of a large hash: a table of records. Each record has a field and its value in one
//! allocation. Large sets use the table, too, without values.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::NonNull;

use crate::allocation::allocated_size;
use crate::collection::Keeping;
use crate::compaction::Visit;
use crate::key::HashSeed;
use crate::prefetch::fetch_line;
use crate::same_bytes::same_bytes;
use crate::table::{INDEX_BYTES, Table};
use crate::varint::{decode_varint, encode_varint};

pub(crate) struct FieldTable {
    table: Table<FieldRecord>,
    /// The allocated bytes of all records.
    bytes: usize,
    seed: HashSeed,
    keeping: Keeping,
}

impl FieldTable {
    pub(crate) fn new(seed: HashSeed) -> Self {
        FieldTable { table: Table::new(), bytes: 0, seed, keeping: Keeping::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<&[u8]> {
        let place = self.table.find(self.seed.hash(field), |record| same_bytes(record.field(), field))?;
        self.table.at(place).map(FieldRecord::value)
    }

    pub(crate) fn insert(&mut self, field: &[u8], value: &[u8]) -> bool {
        let hash = self.seed.hash(field);
        let known = self.table.find(hash, |record| same_bytes(record.field(), field));
        let new = FieldRecord::new(field, value, &mut self.bytes, &self.keeping);
        if let Some(record) = known.and_then(|place| self.table.at_mut(place)) {
            std::mem::replace(record, new).free(&mut self.bytes, &self.keeping);
            return false;
        }
        let seed = self.seed;
        self.table.insert(hash, new, |record| seed.hash(record.field()));
        true
    }

    /// Adds a field, unless the table has it. Returns whether it is new.
    pub(crate) fn insert_if_new(&mut self, field: &[u8], value: &[u8]) -> bool {
        let (hash, seed) = (self.seed.hash(field), self.seed);
        let is_new = self.table.find(hash, |record| same_bytes(record.field(), field)).is_none();
        if is_new {
            let new = FieldRecord::new(field, value, &mut self.bytes, &self.keeping);
            self.table.insert(hash, new, |record| seed.hash(record.field()));
        }
        is_new
    }

    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        let place = self.table.find(self.seed.hash(field), |record| same_bytes(record.field(), field));
        place
            .and_then(|place| self.table.remove(place))
            .map(|record| record.free(&mut self.bytes, &self.keeping))
            .is_some()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.table.iter_prefetching(|record| fetch_line(record.start.as_ptr())).map(FieldRecord::pair)
    }

    pub(crate) fn random(&self, draw: u64) -> Option<(&[u8], &[u8])> {
        self.table.random(draw).map(FieldRecord::pair)
    }

    pub(crate) fn scan(&self, mut cursor: u64, count: usize, visit: &mut dyn FnMut(&[u8], &[u8])) -> u64 {
        let mut visited = 0;
        loop {
            cursor = self.table.scan(cursor, |record| {
                visited += 1;
                visit(record.field(), record.value());
            });
            if cursor == 0 || visited >= count {
                return cursor;
            }
        }
    }

    pub(crate) fn duplicate(&self) -> FieldTable {
        let keeping = Keeping::default();
        let table = self.table.map(|record| FieldRecord::new(record.field(), record.value(), &mut 0, &keeping));
        FieldTable { table, bytes: self.bytes, seed: self.seed, keeping }
    }

    /// # Safety
    /// As for [`crate::collection::LargeCollection::branch`].
    pub(crate) unsafe fn branch(&self, keeping: &Keeping) -> FieldTable {
        // SAFETY: the caller's promise.
        let table = unsafe { self.table.branch(keeping) };
        FieldTable { table, bytes: self.bytes, seed: self.seed, keeping: keeping.clone() }
    }

    pub(crate) fn forget_elements(&mut self) {
        self.table.forget_records();
    }

    #[inline]
    pub(crate) fn index_bytes(&self) -> usize {
        self.len() * INDEX_BYTES
    }

    /// Allocated bytes, without those of this value.
    #[inline]
    pub(crate) fn allocated(&self) -> usize {
        self.bytes + self.index_bytes()
    }

    /// As [`crate::collection::LargeCollection::compact`].
    pub(crate) fn compact(&mut self, cursor: u64, visit: &mut Visit<'_>) -> u64 {
        self.table.compact(cursor, visit, |record, visit| {
            if visit.must_move(record.start.as_ptr(), record.allocated()) {
                let moved = FieldRecord::new(record.field(), record.value(), &mut self.bytes, &self.keeping);
                std::mem::replace(record, moved).free(&mut self.bytes, &self.keeping);
            }
        })
    }
}

impl Drop for FieldTable {
    fn drop(&mut self) {
        self.keeping.release(std::mem::replace(&mut self.table, Table::new()));
    }
}

/// A field and its value: two varints for their lengths, then their bytes.
struct FieldRecord {
    start: NonNull<u8>,
}

// SAFETY: a record owns its bytes.
unsafe impl Send for FieldRecord {}
// SAFETY: a record never changes.
unsafe impl Sync for FieldRecord {}

impl FieldRecord {
    /// Adds the record's bytes to `total`.
    fn new(field: &[u8], value: &[u8], total: &mut usize, keeping: &Keeping) -> Self {
        let (field_len, field_len_len) = encode_varint(length(field));
        let (value_len, value_len_len) = encode_varint(length(value));
        let parts = [&field_len[..field_len_len], &value_len[..value_len_len], field, value];
        let layout = layout_for(parts.iter().map(|part| part.len()).sum());
        *total += layout.size();
        // SAFETY: there are two varints, so the size is not zero.
        let start = NonNull::new(unsafe { alloc(layout) }).unwrap_or_else(|| handle_alloc_error(layout));
        let mut at = start;
        for part in parts {
            // SAFETY: the allocation has room for all the parts, one after the other.
            unsafe {
                at.copy_from_nonoverlapping(NonNull::from(part).cast(), part.len());
                at = at.add(part.len());
            }
        }
        keeping.add_element(start);
        FieldRecord { start }
    }

    /// Drops the record, and subtracts its bytes from `total`.
    #[inline]
    fn free(self, total: &mut usize, keeping: &Keeping) {
        *total -= self.allocated();
        keeping.release_element(self.start, self);
    }

    fn field(&self) -> &[u8] {
        self.pair().0
    }

    fn value(&self) -> &[u8] {
        self.pair().1
    }

    fn pair(&self) -> (&[u8], &[u8]) {
        let (field_at, field_len, value_len) = self.lengths();
        self.bytes(field_at, field_len + value_len).split_at(field_len)
    }

    fn allocated(&self) -> usize {
        self.layout().size()
    }

    fn layout(&self) -> Layout {
        let (field_at, field_len, value_len) = self.lengths();
        layout_for(field_at + field_len + value_len)
    }

    /// The offset of the field, its length, and the length of the value.
    fn lengths(&self) -> (usize, usize, usize) {
        let (field_len, field_taken) = decode_varint(|at| self.bytes(at, 1)[0]);
        let (value_len, value_taken) = decode_varint(|at| self.bytes(field_taken + at, 1)[0]);
        (field_taken + value_taken, field_len as usize, value_len as usize)
    }

    fn bytes(&self, at: usize, len: usize) -> &[u8] {
        // SAFETY: callers stay within the bytes that `new` has written.
        unsafe { std::slice::from_raw_parts(self.start.add(at).as_ptr(), len) }
    }
}

impl Drop for FieldRecord {
    fn drop(&mut self) {
        let layout = self.layout();
        // SAFETY: `start` was allocated with this layout.
        unsafe { dealloc(self.start.as_ptr(), layout) };
    }
}

fn layout_for(len: usize) -> Layout {
    Layout::from_size_align(allocated_size(len), 1).expect("a record is far smaller than the address space")
}

fn length(text: &[u8]) -> u32 {
    u32::try_from(text.len()).expect("a field or value is far shorter than 4 GiB")
}
