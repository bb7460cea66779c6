//! Keeps the allocator from placing moved blocks in the pages that are to be emptied.
//!
//! The allocator hands out the free blocks of any page, and prefers pages in which it has just
//! freed one. So before a block moves, the compaction allocates blocks of this size until one lies
//! in another page. It frees this last one, and the allocator then continues in that page. The
//! others, the *plugs*, stay allocated until the walk has ended.

use std::collections::VecDeque;
use std::mem::MaybeUninit;

use super::density::Density;

/// The most plugs that are allocated for one block, and the most that one step frees. A page has up
/// to 2,048 blocks.
const AT_ONCE: usize = 4096;

/// The plugs of a compaction, in lists of at most [`AT_ONCE`].
#[derive(Debug, Default)]
pub(super) struct Plugs {
    lists: VecDeque<Vec<Box<[MaybeUninit<u8>]>>>,
    bytes: usize,
}

impl Plugs {
    /// Makes it likely that the next block of `bytes` bytes lies in a page that stays. Returns the
    /// number of new plugs.
    pub(super) fn steer(&mut self, density: &Density, bytes: usize) -> usize {
        let blocks = std::iter::repeat_with(|| Box::new_uninit_slice(bytes)).take(AT_ONCE);
        blocks.take_while(|block| density.is_chosen(block.as_ptr().cast(), bytes)).map(|plug| self.keep(plug)).count()
    }

    /// Frees some plugs. Returns false if none was left.
    pub(super) fn free_more(&mut self) -> bool {
        let Some(list) = self.lists.pop_front() else { return false };
        self.bytes -= list.iter().map(|plug| plug.len()).sum::<usize>();
        true
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn keep(&mut self, plug: Box<[MaybeUninit<u8>]>) {
        self.bytes += plug.len();
        match self.lists.back_mut().filter(|list| list.len() < AT_ONCE) {
            Some(list) => list.push(plug),
            None => self.lists.push_back(vec![plug]),
        }
    }
}
