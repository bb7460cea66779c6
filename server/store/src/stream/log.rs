//! The entries of a stream.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use super::StreamId;
use super::block::{Block, BlockLimits, StreamEntry};
use crate::collection::Keeping;
use crate::compaction::Visit;

/// A new block reserves the size of the one before it, up to this many bytes.
const MOST_RESERVED: usize = 4096;

/// The entries of a stream, in blocks that are not empty.
#[derive(Default)]
pub struct EntryLog {
    blocks: VecDeque<Block>,
    len: usize,
    /// The allocated bytes of all blocks.
    bytes: usize,
    /// New entries need a higher id. No entry's id is higher.
    pub last_id: StreamId,
    /// The highest id that [`Self::remove`] has removed. Trimming does not count.
    pub max_deleted_id: StreamId,
    /// The number of entries that were ever added.
    pub added: u64,
}

/// Selects the oldest entries of a stream for removal.
#[derive(Clone, Copy, Debug)]
pub struct Trim {
    /// The entries that must stay.
    pub to: TrimTo,
    /// If set, only whole blocks are removed, with at most this many entries in all.
    pub whole_blocks: Option<usize>,
}

/// The entries that stay after trimming.
#[derive(Clone, Copy, Debug)]
pub enum TrimTo {
    /// This many of the newest entries.
    Length(usize),
    /// The entries from this id on.
    Id(StreamId),
}

impl EntryLog {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// True if there is no entry.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// # Safety
    /// As for [`crate::collection::LargeCollection::branch`].
    pub(crate) unsafe fn branch(&self, keeping: &Keeping) -> EntryLog {
        let mut blocks = VecDeque::with_capacity(self.blocks.capacity());
        // SAFETY: the caller's promise.
        blocks.extend(self.blocks.iter().map(|block| unsafe { block.branch(keeping) }));
        EntryLog { blocks, ..*self }
    }

    pub(crate) fn forget_elements(&mut self) {
        self.blocks.iter_mut().for_each(Block::forget_elements);
    }

    pub(crate) fn index_bytes(&self) -> usize {
        self.blocks.capacity() * size_of::<Block>()
    }

    /// The number of blocks.
    pub fn blocks(&self) -> usize {
        self.blocks.len()
    }

    /// The oldest entry.
    pub fn first(&self) -> Option<StreamEntry<'_>> {
        self.blocks.front()?.entries().next()
    }

    /// The newest entry.
    pub fn last(&self) -> Option<StreamEntry<'_>> {
        self.blocks.back()?.entries().last()
    }

    /// The id of the oldest entry, or [`StreamId::ZERO`].
    pub fn first_id(&self) -> StreamId {
        self.first().map_or(StreamId::ZERO, |entry| entry.id)
    }

    /// The entry with this id.
    pub fn get(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        self.range(id..=id).next()
    }

    /// The entries with these ids, the oldest first.
    pub fn range(&self, ids: RangeInclusive<StreamId>) -> impl Iterator<Item = StreamEntry<'_>> {
        let (start, end) = ids.into_inner();
        let entries = self.blocks.range(self.block_of(start)..).flat_map(Block::entries);
        entries.skip_while(move |entry| entry.id < start).take_while(move |entry| entry.id <= end)
    }

    /// The entries with higher ids than `id`, the oldest first.
    pub fn after(&self, id: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        self.range(id.next().map_or(StreamId::MAX..=StreamId::ZERO, |next| next..=StreamId::MAX))
    }

    /// True if [`Self::after`] has an entry.
    pub fn has_after(&self, id: StreamId) -> bool {
        // Usually, no block has to be read.
        self.blocks.back().is_some_and(|block| block.last > id && (block.is_whole() || self.after(id).next().is_some()))
    }

    /// The entries with these ids, the newest first.
    pub fn reverse_range(&self, ids: RangeInclusive<StreamId>) -> impl Iterator<Item = StreamEntry<'_>> {
        let (start, end) = ids.into_inner();
        let blocks = self.blocks.range(..self.blocks.len().min(self.block_of(end) + 1));
        let entries = blocks.flat_map(|block| block.entries().collect::<Vec<_>>()).rev();
        entries.skip_while(move |entry| entry.id > end).take_while(move |entry| entry.id >= start)
    }

    /// Adds an entry with these fields and values, in turn. Its id must be above [`Self::last_id`].
    pub fn push(&mut self, id: StreamId, fields: &[&[u8]], limits: BlockLimits) {
        debug_assert!(id > self.last_id && !fields.is_empty() && fields.len().is_multiple_of(2));
        let mut capacity = 0;
        if let Some(block) = self.blocks.back_mut() {
            // XSETID can lower the last id below those of removed entries.
            block.last = block.last.min(self.last_id);
            self.bytes -= block.allocated();
            if block.has_room(fields, limits) {
                block.push(id, fields);
                return self.count_new(id);
            }
            block.close();
            self.bytes += block.allocated();
            capacity = block.size().min(MOST_RESERVED);
        }
        let mut block = Block::new(id, fields, capacity);
        block.push(id, fields);
        self.blocks.push_back(block);
        self.count_new(id);
    }

    fn count_new(&mut self, id: StreamId) {
        self.bytes += self.blocks.back().map_or(0, Block::allocated);
        (self.last_id, self.len, self.added) = (id, self.len + 1, self.added.wrapping_add(1));
    }

    /// Removes an entry. Returns false if there is none with this id.
    pub fn remove(&mut self, id: StreamId) -> bool {
        let existed = self.remove_in(self.block_of(id), id..=id) > 0;
        if existed {
            self.max_deleted_id = self.max_deleted_id.max(id);
        }
        existed
    }

    /// The number of entries that `trim` selects.
    pub fn excess(&self, trim: Trim) -> usize {
        let mut excess = 0;
        for block in &self.blocks {
            let selected = match trim.to {
                TrimTo::Length(kept) => (self.len - excess).saturating_sub(kept).min(block.len()),
                TrimTo::Id(id) if block.last < id => block.len(),
                TrimTo::Id(_) if trim.whole_blocks.is_some() => 0,
                TrimTo::Id(id) => block.entries().take_while(|entry| entry.id < id).count(),
            };
            match trim.whole_blocks {
                Some(limit) if selected < block.len() || excess + selected > limit => break,
                None if selected < block.len() => return excess + selected,
                _ => excess += selected,
            }
        }
        excess
    }

    /// Removes the `count` oldest entries.
    pub fn remove_oldest(&mut self, mut count: usize) {
        while let Some(block) = self.blocks.pop_front_if(|block| block.len() <= count) {
            count -= block.len();
            self.len -= block.len();
            self.bytes -= block.allocated();
        }
        if let Some(last) = self.blocks.front().and_then(|block| block.entries().take(count).last()) {
            self.remove_in(0, StreamId::ZERO..=last.id);
        }
        if self.blocks.len() < self.blocks.capacity() / 4 {
            self.blocks.shrink_to(2 * self.blocks.len());
        }
    }

    /// True if an entry from `id` on may have been removed from the middle of the stream.
    pub(super) fn has_gap_from(&self, id: StreamId) -> bool {
        let deleted = self.max_deleted_id;
        !self.is_empty() && deleted != StreamId::ZERO && id <= deleted && self.first_id() <= deleted
    }

    /// The number of entries that were ever added up to `id`. `None` if that would need counting,
    /// or if removed entries make it unknown.
    pub(super) fn added_through(&self, id: StreamId) -> Option<u64> {
        if self.added == 0 || id == self.last_id || self.is_empty() && id < self.last_id {
            return Some(self.added);
        }
        let first = self.first_id();
        let is_known = id < self.last_id && id <= first && !self.has_gap_from(StreamId::ZERO);
        is_known.then(|| self.added.saturating_sub(self.len as u64) + u64::from(id == first))
    }

    pub(crate) fn allocated(&self) -> usize {
        self.bytes + self.blocks.capacity() * size_of::<Block>()
    }

    /// As [`crate::collection::LargeCollection::compact`].
    pub(crate) fn compact(&mut self, cursor: u64, visit: &mut Visit<'_>) -> u64 {
        let Some(block) = self.blocks.get_mut(cursor as usize) else { return 0 };
        block.compact(visit);
        cursor + 1
    }

    /// The index of the first block that can have this id or a higher one.
    fn block_of(&self, id: StreamId) -> usize {
        self.blocks.partition_point(|block| block.last < id)
    }

    fn remove_in(&mut self, at: usize, ids: RangeInclusive<StreamId>) -> usize {
        let Some(block) = self.blocks.get_mut(at) else { return 0 };
        self.bytes -= block.allocated();
        let removed = block.remove(ids);
        self.len -= removed;
        if block.len() == 0 {
            self.blocks.remove(at);
        } else {
            self.bytes += block.allocated();
        }
        removed
    }
}

impl Clone for EntryLog {
    /// The copies of the blocks have no spare room, so their bytes are counted again.
    fn clone(&self) -> EntryLog {
        let blocks = self.blocks.clone();
        EntryLog { bytes: blocks.iter().map(Block::allocated).sum(), blocks, ..*self }
    }
}
