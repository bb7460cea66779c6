//! A part of a large list: up to some kilobytes of elements in one buffer.

use std::ops::Range;

use crate::allocation::allocated_size;
use crate::collection::{ElementBytes, Keeping};
use crate::compact::Buffer;
use crate::compaction::Visit;
use crate::packed::{self, Boundary, Packed};
use crate::prefetch::fetch_line;

/// A buffer that is too small grows by this share of its length, so that most elements are added
/// without moving the others.
const GROWTH_SHARE: usize = 4;

/// The same for room in front. It is larger, because each such growth copies the buffer, and leaves
/// a hole in the allocator's memory.
const FRONT_GROWTH_SHARE: usize = 2;

#[derive(Clone, Default)]
pub(super) struct Chunk {
    /// The packed elements, behind `start` unused bytes. These make room for elements that are
    /// added in front.
    buffer: ElementBytes,
    start: usize,
    len: usize,
}

impl Chunk {
    /// A chunk of `len` packed elements.
    pub(super) fn new(packed: Vec<u8>, len: usize) -> Chunk {
        Chunk { buffer: packed.into(), start: 0, len }
    }

    /// A chunk of one element.
    pub(super) fn of(element: &[u8]) -> Chunk {
        let mut chunk = Chunk::default();
        chunk.insert(0, element);
        chunk
    }

    /// # Safety
    /// As for [`crate::collection::LargeCollection::branch`].
    pub(super) unsafe fn branch(&self, keeping: &Keeping) -> Chunk {
        // SAFETY: the caller's promise.
        Chunk { buffer: unsafe { self.buffer.branch(keeping) }, ..*self }
    }

    pub(super) fn forget_elements(&mut self) {
        self.buffer.forget();
    }

    /// The number of elements.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn packed(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    pub(super) fn elements(&self) -> Packed<'_> {
        Packed::new(self.packed())
    }

    /// The elements from number `at` on.
    pub(super) fn elements_from(&self, at: usize) -> Packed<'_> {
        Packed::behind(self.packed(), Boundary::at(self.packed(), self.len, at))
    }

    /// Inserts an element before element `at`.
    pub(super) fn insert(&mut self, at: usize, element: &[u8]) {
        let place = Boundary::at(self.packed(), self.len, at);
        packed::put(self, 0, place..place, [element, &[]]);
        self.len += 1;
    }

    pub(super) fn remove(&mut self, range: Range<usize>) {
        packed::remove(self, 0, Boundary::around(self.packed(), self.len, range.clone()));
        self.len -= range.len();
    }

    /// Removes the elements from number `at` on, and returns them as a chunk.
    pub(super) fn split_off(&mut self, at: usize) -> Chunk {
        let mut split = self.clone();
        split.remove(0..at);
        split.trim();
        self.remove(at..self.len);
        split
    }

    /// Adds the elements of another chunk behind those of this one.
    pub(super) fn append(&mut self, other: &Chunk) {
        other.elements().for_each(|element| self.insert(self.len, element));
    }

    /// Frees unused memory. Call it when no more elements will be added soon.
    pub(super) fn trim(&mut self) {
        if self.start > 0 {
            self.buffer.drain(..self.start);
            self.start = 0;
        }
        self.buffer.shrink_to_fit();
    }

    /// Prefetches the first and the last bytes of the elements.
    #[inline]
    pub(super) fn prefetch_ends(&self) {
        let ends = self.packed().as_ptr_range();
        fetch_line(ends.start);
        fetch_line(ends.end);
    }

    pub(super) fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    pub(super) fn allocated(&self) -> usize {
        allocated_size(self.capacity())
    }

    pub(super) fn compact(&mut self, visit: &mut Visit<'_>) {
        if visit.must_move(self.buffer.as_ptr(), self.allocated()) {
            // The room stays. Without it, the next element would copy the buffer again.
            let mut moved = Vec::with_capacity(self.buffer.capacity());
            moved.extend_from_slice(&self.buffer);
            self.buffer = moved.into();
        }
    }

    /// Replaces the first `removed` bytes by room for `added` bytes. The others usually stay in
    /// their place.
    fn resize_front(&mut self, removed: usize, added: usize) {
        self.start += removed;
        if self.start < added {
            let kept = self.packed();
            let start = added.max(kept.len() / FRONT_GROWTH_SHARE);
            let mut buffer = Vec::with_capacity(start + kept.len());
            buffer.resize(start, 0);
            buffer.extend_from_slice(kept);
            (self.buffer, self.start) = (buffer.into(), start);
        }
        self.start -= added;
    }

    /// Replaces a range of the packed bytes by room for `added` bytes, and moves the bytes behind
    /// it.
    fn resize_within(&mut self, range: Range<usize>, added: usize) {
        // In a queue, the room of removed elements is in front. It is used before the buffer grows.
        if self.buffer.len() + added > self.buffer.capacity() && self.start > self.packed().len() / GROWTH_SHARE {
            self.buffer.drain(..std::mem::take(&mut self.start));
        }
        let range = self.start + range.start..self.start + range.end;
        let old = self.buffer.len();
        let new = old - range.len() + added;
        if new > self.buffer.capacity() {
            self.buffer.reserve_exact((new - old).max(old / GROWTH_SHARE));
        }
        let buffer = &mut *self.buffer;
        buffer.resize(new.max(old), 0);
        buffer.copy_within(range.end..old, range.start + added);
        buffer.truncate(new);
    }
}

impl Buffer for Chunk {
    fn bytes(&self) -> &[u8] {
        self.packed()
    }

    fn write(&mut self, at: usize, bytes: &[u8]) {
        self.buffer.write(self.start + at, bytes);
    }

    fn splice(&mut self, range: Range<usize>, parts: &[&[u8]]) {
        let added = parts.iter().map(|part| part.len()).sum();
        match range.start {
            0 => self.resize_front(range.end, added),
            _ => self.resize_within(range.clone(), added),
        }
        let mut at = range.start;
        for part in parts {
            self.write(at, part);
            at += part.len();
        }
    }
}
