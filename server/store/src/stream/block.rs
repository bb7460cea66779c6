//! Consecutive entries of a stream in one buffer.
//!
//! ```text
//! block   the field names of the first entry, then the entries
//! entry   milliseconds since the block's first entry, sequence, length of the body × 2 + own, body
//! body    the values. If `own` is 1, each value follows its field name
//! ```
//!
//! Numbers are varints, and each string follows its length. Most entries of a stream have the same
//! field names, so they store only their values.

use std::ops::RangeInclusive;

use super::StreamId;
use crate::allocation::allocated_size;
use crate::collection::{ElementBytes, Keeping};
use crate::compaction::Visit;
use crate::varint::{put_number, put_string, string_len, take_number, take_string};

/// Each search and removal reads a whole block. So this limit applies regardless of the settings.
const MAX_BLOCK_BYTES: usize = 1 << 20;

/// The size at which a block is full. 0 stands for no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct BlockLimits {
    /// `stream-node-max-bytes`.
    pub bytes: usize,
    /// `stream-node-max-entries`.
    pub entries: usize,
}

#[derive(Clone)]
pub(super) struct Block {
    bytes: ElementBytes,
    names_len: usize,
    base_millis: u64,
    /// The id that was added last, even if its entry is removed.
    pub(super) last: StreamId,
    len: u32,
    /// Removed entries count towards the limit, so that approximate trimming works as in Redis.
    added: u32,
}

impl Block {
    /// An empty block for an entry with these fields and values, in turn.
    pub(super) fn new(id: StreamId, fields: &[&[u8]], capacity: usize) -> Block {
        let mut bytes = Vec::with_capacity(capacity);
        for name in fields.iter().step_by(2) {
            put_string(&mut bytes, name);
        }
        Block { names_len: bytes.len(), bytes: bytes.into(), base_millis: id.millis, last: id, len: 0, added: 0 }
    }

    /// # Safety
    /// As for [`crate::collection::LargeCollection::branch`].
    pub(super) unsafe fn branch(&self, keeping: &Keeping) -> Block {
        // SAFETY: the caller's promise.
        Block { bytes: unsafe { self.bytes.branch(keeping) }, ..*self }
    }

    pub(super) fn forget_elements(&mut self) {
        self.bytes.forget();
    }

    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    /// True if no entry has been removed.
    pub(super) fn is_whole(&self) -> bool {
        self.len == self.added
    }

    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn allocated(&self) -> usize {
        allocated_size(self.bytes.capacity())
    }

    pub(super) fn has_room(&self, fields: &[&[u8]], limits: BlockLimits) -> bool {
        let size = self.size() + fields.iter().map(|field| field.len()).sum::<usize>();
        let is_below = |used, limit| limit == 0 || used < limit;
        size < MAX_BLOCK_BYTES && is_below(size, limits.bytes) && is_below(self.added as usize, limits.entries)
    }

    pub(super) fn push(&mut self, id: StreamId, fields: &[&[u8]]) {
        let mut names = &self.bytes[..self.names_len];
        let shares_names = std::iter::from_fn(|| take_string(&mut names)).eq(fields.iter().copied().step_by(2));
        let stored = if shares_names { fields[1..].iter().step_by(2) } else { fields.iter().step_by(1) };
        let body: usize = stored.clone().map(|string| string_len(string)).sum();
        for number in [id.millis - self.base_millis, id.sequence, 2 * body as u64 + u64::from(!shares_names)] {
            put_number(&mut self.bytes, number);
        }
        self.bytes.reserve(body);
        for string in stored {
            put_string(&mut self.bytes, string);
        }
        (self.last, self.len, self.added) = (id, self.len + 1, self.added + 1);
    }

    /// Frees the room for further entries.
    pub(super) fn close(&mut self) {
        // A copy, because the allocator leaves a block in place if it shrinks by less than half.
        if self.size() < MAX_BLOCK_BYTES && self.bytes.capacity() > self.size() {
            self.bytes = self.bytes.clone();
        }
    }

    pub(super) fn entries(&self) -> BlockEntries<'_> {
        let (names, rest) = self.bytes.split_at(self.names_len);
        BlockEntries { names, rest, base_millis: self.base_millis }
    }

    /// Removes the entries with these ids, and returns their number.
    pub(super) fn remove(&mut self, ids: RangeInclusive<StreamId>) -> usize {
        let (mut entries, mut gap, mut removed) = (self.entries(), self.names_len..self.names_len, 0);
        while let Some(entry) = entries.next().filter(|entry| entry.id <= *ids.end()) {
            gap.end = self.size() - entries.rest.len();
            if entry.id < *ids.start() {
                gap.start = gap.end;
            } else {
                removed += 1;
            }
        }
        self.bytes.drain(gap);
        if self.size() < self.bytes.capacity() / 4 {
            self.close();
        }
        self.len -= removed;
        removed as usize
    }

    pub(super) fn compact(&mut self, visit: &mut Visit<'_>) {
        if visit.must_move(self.bytes.as_ptr(), self.bytes.capacity()) {
            let mut moved = Vec::with_capacity(self.bytes.capacity());
            moved.extend_from_slice(&self.bytes);
            self.bytes = moved.into();
        }
    }
}

pub(super) struct BlockEntries<'a> {
    names: &'a [u8],
    rest: &'a [u8],
    base_millis: u64,
}

impl<'a> Iterator for BlockEntries<'a> {
    type Item = StreamEntry<'a>;

    #[inline]
    fn next(&mut self) -> Option<StreamEntry<'a>> {
        let rest = &mut self.rest;
        let id = StreamId { millis: self.base_millis + take_number(rest)?, sequence: take_number(rest)? };
        let head = take_number(rest)? as usize;
        let body = rest.split_off(..head / 2)?;
        Some(StreamEntry { id, names: head.is_multiple_of(2).then_some(self.names), body })
    }
}

/// An entry of a stream.
#[derive(Clone, Copy)]
pub struct StreamEntry<'a> {
    /// The entry's id.
    pub id: StreamId,
    /// `None` if the body has the names.
    names: Option<&'a [u8]>,
    body: &'a [u8],
}

impl<'a> StreamEntry<'a> {
    /// The names of the fields with their values.
    #[inline]
    pub fn fields(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let StreamEntry { mut names, mut body, .. } = self;
        std::iter::from_fn(move || Some((take_string(names.as_mut().unwrap_or(&mut body))?, take_string(&mut body)?)))
    }
}
