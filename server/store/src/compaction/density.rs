//! The bytes in use of each allocator page, as the first walk of a compaction has found them.

use std::collections::HashMap;

use foldhash::fast::FixedState;

use crate::allocation::{SMALL_PAGE, page_size};

/// Number of classes into which pages are sorted by their share in use.
const CLASSES: usize = 64;

/// The blocks of a size stay where they are if their holes are less than this fraction of their
/// pages. The allocator fills a page again only when a 32nd of it is free, so evictions would soon
/// cause as many holes again.
const FEW_HOLES: usize = 24;

/// The pages are in this many maps. One map of a large store would take many milliseconds to grow.
const MAPS: usize = 256;

/// The pages, by their addresses divided by [`SMALL_PAGE`].
#[derive(Debug)]
pub(super) struct Density {
    pages: Box<[HashMap<usize, Page, FixedState>]>,
    /// The pages of each size of blocks.
    sizes: HashMap<u32, Size, FixedState>,
    /// The progress of [`Self::choose_more`]: each map is first counted, and later marked.
    steps: usize,
    gain: usize,
}

#[derive(Clone, Copy, Debug)]
struct Page {
    block: u32,
    /// The bytes of the blocks in use.
    used: u32,
    is_chosen: bool,
}

#[derive(Debug)]
struct Size {
    /// The number of pages in each class. After the count, the number of pages still to choose.
    pages: [usize; CLASSES + 1],
    unused: usize,
}

impl Default for Density {
    fn default() -> Self {
        Density { pages: (0..MAPS).map(|_| HashMap::default()).collect(), sizes: HashMap::default(), steps: 0, gain: 0 }
    }
}

impl Density {
    /// Adds a block to its page's bytes in use.
    pub(super) fn note(&mut self, block: *const u8, bytes: usize) {
        if let Some(number) = page_of(block, bytes) {
            let page = Page { block: bytes as u32, used: 0, is_chosen: false };
            self.pages[map_of(number)].entry(number).or_insert(page).used += bytes as u32;
        }
    }

    /// Continues to choose the sparsest pages, about as many as have `goal` bytes. Their blocks
    /// must fit into the holes of the other pages. Returns false when the choice is complete.
    pub(super) fn choose_more(&mut self, goal: usize) -> bool {
        match self.steps {
            map if map < MAPS => self.count(map),
            MAPS => self.share(goal),
            step if step <= 2 * MAPS => self.mark(step - MAPS - 1),
            _ => return false,
        }
        self.steps += 1;
        true
    }

    /// The bytes of the chosen pages.
    pub(super) fn gain(&self) -> usize {
        self.gain
    }

    /// The bytes of all pages that could be emptied.
    pub(super) fn unused(&self) -> usize {
        self.sizes.iter().map(|(block, size)| size.unused - size.unused % capacity(*block)).sum()
    }

    /// True if the block is in a page that was chosen to be emptied. Pages that did not exist
    /// during the first walk were not chosen.
    pub(super) fn is_chosen(&self, block: *const u8, bytes: usize) -> bool {
        let page = page_of(block, bytes).and_then(|number| self.pages[map_of(number)].get(&number));
        page.is_some_and(|page| page.is_chosen)
    }

    fn count(&mut self, map: usize) {
        for page in self.pages[map].values() {
            let size = self.sizes.entry(page.block).or_insert(Size { pages: [0; CLASSES + 1], unused: 0 });
            size.pages[page.class()] += 1;
            size.unused += page.unused();
        }
    }

    /// Divides the goal among the sizes, by their holes.
    fn share(&mut self, goal: usize) {
        self.sizes.retain(|block, size| size.unused * FEW_HOLES >= size.pages.iter().sum::<usize>() * capacity(*block));
        let unused: usize = self.sizes.values().map(|size| size.unused).sum();
        let share = (goal as f64 / unused as f64).min(1.0);
        for (block, size) in &mut self.sizes {
            let mut left = ((size.unused / capacity(*block)) as f64 * share).ceil() as usize;
            self.gain += left * capacity(*block);
            for pages in &mut size.pages {
                *pages = left.min(*pages);
                left -= *pages;
            }
        }
    }

    fn mark(&mut self, map: usize) {
        for page in self.pages[map].values_mut() {
            if let Some(left @ 1..) = self.sizes.get_mut(&page.block).map(|size| &mut size.pages[page.class()]) {
                *left -= 1;
                page.is_chosen = true;
            }
        }
    }
}

impl Page {
    /// From 0 for a nearly empty page to [`CLASSES`] for a full one.
    fn class(self) -> usize {
        (self.used as usize * CLASSES / capacity(self.block)).min(CLASSES)
    }

    fn unused(self) -> usize {
        capacity(self.block).saturating_sub(self.used as usize)
    }
}

/// The bytes of all blocks of this size that fit into a page.
fn capacity(block: u32) -> usize {
    let block = block as usize;
    page_size(block).map_or(block, |page| page - page % block)
}

fn page_of(block: *const u8, bytes: usize) -> Option<usize> {
    page_size(bytes).filter(|_| bytes > 0).map(|page| (block.addr() & !(page - 1)) / SMALL_PAGE)
}

/// The numbers of larger pages are multiples of 8 or 64, so their lowest bits alone are not enough.
fn map_of(page: usize) -> usize {
    (page ^ page >> 6) % MAPS
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: usize = 256;

    fn block_in(page: usize, block: usize, bytes: usize) -> *const u8 {
        std::ptr::without_provenance((1_000 + page) * page_size(bytes).unwrap_or(bytes) + block * bytes)
    }

    /// The pages that are chosen if page n has `blocks[n]` blocks of `bytes` bytes.
    fn chosen(blocks: &[usize], bytes: usize, goal: usize) -> Vec<usize> {
        let mut density = Density::default();
        for (page, count) in blocks.iter().enumerate() {
            (0..*count).for_each(|block| density.note(block_in(page, block, bytes), bytes));
        }
        while density.choose_more(goal) {}
        let chosen: Vec<_> = (0..12).filter(|page| density.is_chosen(block_in(*page, 0, bytes), bytes)).collect();
        assert_eq!(density.gain(), chosen.len() * capacity(bytes as u32));
        chosen
    }

    #[test]
    fn the_sparsest_pages_are_chosen_until_the_goal_is_reached() {
        let blocks = [25, 10, 15, 20, 5, 62];
        assert_eq!(chosen(&blocks, BLOCK, 0), []);
        assert_eq!(chosen(&blocks, BLOCK, 1), [4]);
        assert_eq!(chosen(&blocks, BLOCK, 2 * SMALL_PAGE), [1, 4]);
        assert_eq!(chosen(&blocks, BLOCK, usize::MAX), [1, 2, 4], "137 blocks need three pages");
    }

    #[test]
    fn of_equal_pages_only_as_many_are_chosen_as_the_others_can_take() {
        for (bytes, full) in [(20 << 10, 6), (96 << 10, 10)] {
            assert_eq!(chosen(&[full - 1; 12], bytes, usize::MAX).len(), 12 / full);
        }
    }

    #[test]
    fn no_block_moves_if_that_would_free_no_page() {
        for (blocks, bytes) in [(&[64, 1][..], BLOCK), (&[40, 40], BLOCK), (&[1, 1], 1 << 20)] {
            assert_eq!(chosen(blocks, bytes, usize::MAX), []);
        }
    }
}
