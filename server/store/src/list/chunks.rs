//! A large list: a sequence of chunks. Elements are added and removed at both ends in constant
//! time. An element in the middle is found by counting chunks from the nearer end.

use std::collections::{VecDeque, vec_deque};
use std::ops::Range;

use super::ListLimits;
use super::chunk::Chunk;
use super::listpack;
use crate::allocation::allocated_size;
use crate::collection::Keeping;
use crate::compaction::Visit;
use crate::packed::{Packed, packed_len};
use crate::prefetch::fetch_line;

pub(crate) struct Chunks {
    /// No chunk is empty.
    chunks: VecDeque<Chunk>,
    len: usize,
    /// The allocated bytes of all chunks.
    bytes: usize,
    /// The bytes that the elements would take in a listpack of Redis. `None` if clients see the
    /// encoding `quicklist`. As in Redis, it changes back to `listpack` only when the list has
    /// become much smaller than the limit.
    listpack_bytes: Option<usize>,
}

impl Chunks {
    /// A list of `len` packed elements.
    pub(super) fn new(packed: &[u8], len: usize) -> Chunks {
        let chunks = (len > 0).then(|| Chunk::new(packed.to_vec(), len)).into_iter().collect();
        Chunks::of(chunks, len, Some(listpack::size_of_all(Packed::new(packed))))
    }

    fn of(chunks: VecDeque<Chunk>, len: usize, listpack_bytes: Option<usize>) -> Chunks {
        Chunks { bytes: chunks.iter().map(Chunk::allocated).sum(), chunks, len, listpack_bytes }
    }

    pub(crate) fn duplicate(&self) -> Chunks {
        Chunks::of(self.chunks.clone(), self.len, self.listpack_bytes)
    }

    /// # Safety
    /// As for [`crate::collection::LargeCollection::branch`].
    pub(crate) unsafe fn branch(&self, keeping: &Keeping) -> Chunks {
        let mut chunks = VecDeque::with_capacity(self.chunks.capacity());
        // SAFETY: the caller's promise.
        chunks.extend(self.chunks.iter().map(|chunk| unsafe { chunk.branch(keeping) }));
        Chunks { chunks, ..*self }
    }

    pub(crate) fn forget_elements(&mut self) {
        self.chunks.iter_mut().for_each(Chunk::forget_elements);
    }

    pub(crate) fn index_bytes(&self) -> usize {
        self.chunks.capacity() * size_of::<Chunk>()
    }

    /// True if clients see the encoding `quicklist`.
    pub(super) fn is_quicklist(&self) -> bool {
        self.listpack_bytes.is_none()
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The elements from number `at` on.
    pub(super) fn elements_from(&self, at: usize) -> ChunkedElements<'_> {
        let (chunk, within) = self.place_of(at);
        let front = self.chunks.get(chunk).map(|chunk| chunk.elements_from(within)).unwrap_or_default();
        let rest = self.chunks.range((chunk + 1).min(self.chunks.len())..);
        ChunkedElements { front, chunks: rest, back: Packed::default() }
    }

    /// Inserts an element before element `at`.
    pub(super) fn insert(&mut self, at: usize, element: &[u8], limits: ListLimits) {
        self.insert_into_chunk(at, element, limits);
        let fits = |bytes: &usize| limits.allow(listpack::HEADER + bytes + element.len(), self.len);
        self.listpack_bytes = self.listpack_bytes.filter(fits).map(|bytes| bytes + listpack::size_of(element));
    }

    fn insert_into_chunk(&mut self, at: usize, element: &[u8], limits: ListLimits) {
        let (mut chunk, mut within) = self.place_of(at);
        if within == 0 && chunk > 0 {
            // Between two chunks, the element goes to the end of the first one.
            chunk -= 1;
            within = self.chunks[chunk].len();
        }
        self.len += 1;
        let added = packed_len(element);
        let has_room = |chunk: &Chunk| limits.allow(chunk.packed().len() + added, chunk.len() + 1);
        let is_full = self.chunks.get(chunk).is_some_and(|chunk| !has_room(chunk));
        if is_full && (1..self.chunks[chunk].len()).contains(&within) {
            let split = counting(&mut self.bytes, &mut self.chunks[chunk], |chunk| chunk.split_off(within));
            self.add_chunk(chunk + 1, split);
        }
        let next = chunk + usize::from(within > 0);
        for (number, within) in [(chunk, within), (next, 0)] {
            if let Some(chunk) = self.chunks.get_mut(number).filter(|chunk| has_room(chunk)) {
                return counting(&mut self.bytes, chunk, |chunk| chunk.insert(within, element));
            }
        }
        let neighbours = next.saturating_sub(1)..self.chunks.len().min(next + 1);
        for chunk in self.chunks.range_mut(neighbours) {
            counting(&mut self.bytes, chunk, Chunk::trim);
        }
        self.add_chunk(next, Chunk::of(element));
    }

    fn add_chunk(&mut self, number: usize, chunk: Chunk) {
        self.bytes += chunk.allocated();
        self.chunks.insert(number, chunk);
    }

    fn take_chunk(&mut self, number: usize) -> Option<Chunk> {
        self.chunks.remove(number).inspect(|chunk| self.bytes -= chunk.allocated())
    }

    pub(super) fn remove(&mut self, range: Range<usize>, limits: ListLimits) {
        let mut left = range.len();
        let removed = || listpack::size_of_all(self.elements_from(range.start).take(left));
        self.listpack_bytes = self.listpack_bytes.map(|bytes| bytes - removed());
        while left > 0 {
            let (number, within) = self.place_of(range.start);
            let chunk = &mut self.chunks[number];
            let removed = left.min(chunk.len() - within);
            if removed == chunk.len() {
                self.take_chunk(number);
            } else {
                counting(&mut self.bytes, chunk, |chunk| chunk.remove(within..within + removed));
            }
            left -= removed;
            self.len -= removed;
        }
        self.merge_before(self.place_of(range.start).0, limits);
        // The size in a listpack is estimated first: most elements take one byte more there.
        let is_small = |packed: &&[u8]| limits.allow(2 * (packed.len() + self.len), 2 * self.len);
        if let Some(packed) = self.only_chunk().filter(is_small).filter(|_| self.is_quicklist()) {
            self.listpack_bytes = Some(listpack::size_of_all(Packed::new(packed)));
        }
    }

    /// The packed elements, if there is only one chunk.
    pub(super) fn only_chunk(&self) -> Option<&[u8]> {
        if self.chunks.len() == 1 { self.chunks.front().map(Chunk::packed) } else { None }
    }

    /// Prefetches the first and the last chunk at `depth` 1, and their ends at the next depth.
    /// Returns true if there is a deeper part.
    #[inline]
    pub(crate) fn prefetch_ends(&self, depth: usize) -> bool {
        for chunk in [self.chunks.front(), self.chunks.back()].into_iter().flatten() {
            if depth == 1 { fetch_line(chunk) } else { chunk.prefetch_ends() }
        }
        depth == 1
    }

    /// Allocated bytes, without those of this value.
    #[inline]
    pub(crate) fn allocated(&self) -> usize {
        self.bytes + self.chunks.capacity() * size_of::<Chunk>()
    }

    /// As [`crate::collection::LargeCollection::compact`].
    pub(crate) fn compact(&mut self, cursor: u64, visit: &mut Visit<'_>) -> u64 {
        let Some(chunk) = self.chunks.get_mut(cursor as usize) else { return 0 };
        chunk.compact(visit);
        cursor + 1
    }

    /// The number of the chunk that has element `at`, and the element's number in this chunk. For
    /// the end of the list, the number behind the last chunk, and 0.
    fn place_of(&self, at: usize) -> (usize, usize) {
        if at <= self.len / 2 {
            let mut within = at;
            for (number, chunk) in self.chunks.iter().enumerate() {
                if within < chunk.len() {
                    return (number, within);
                }
                within -= chunk.len();
            }
        } else {
            let mut behind = self.len - at;
            for (number, chunk) in self.chunks.iter().enumerate().rev() {
                if behind == 0 {
                    return (number + 1, 0);
                }
                if behind <= chunk.len() {
                    return (number, chunk.len() - behind);
                }
                behind -= chunk.len();
            }
        }
        (self.chunks.len(), 0)
    }

    /// Joins the chunk `number` with the one before it, if both are small.
    fn merge_before(&mut self, number: usize, limits: ListLimits) {
        let Some(before) = number.checked_sub(1) else { return };
        let (Some(first), Some(second)) = (self.chunks.get(before), self.chunks.get(number)) else { return };
        let (bytes, len) = (first.packed().len() + second.packed().len(), first.len() + second.len());
        if limits.allow(2 * bytes, 2 * len) {
            let second = self.take_chunk(number).expect("the chunk was found above");
            counting(&mut self.bytes, &mut self.chunks[before], |chunk| chunk.append(&second));
        }
    }
}

/// Changes a chunk, and updates the `total` of allocated bytes.
#[inline]
fn counting<R>(total: &mut usize, chunk: &mut Chunk, change: impl FnOnce(&mut Chunk) -> R) -> R {
    let before = chunk.capacity();
    let result = change(chunk);
    if chunk.capacity() != before {
        *total = *total + chunk.allocated() - allocated_size(before);
    }
    result
}

/// Iterates over the elements of several chunks, from either end.
#[derive(Clone)]
pub(crate) struct ChunkedElements<'a> {
    front: Packed<'a>,
    chunks: vec_deque::Iter<'a, Chunk>,
    back: Packed<'a>,
}

impl<'a> Iterator for ChunkedElements<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        loop {
            if let Some(element) = self.front.next() {
                return Some(element);
            }
            match self.chunks.next() {
                Some(chunk) => self.front = chunk.elements(),
                None => return self.back.next(),
            }
        }
    }
}

impl DoubleEndedIterator for ChunkedElements<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(element) = self.back.next_back() {
                return Some(element);
            }
            match self.chunks.next_back() {
                Some(chunk) => self.back = chunk.elements(),
                None => return self.front.next_back(),
            }
        }
    }
}
