//! The bytes that an allocation really takes.
//!
//! Memory is accounted by the size of the allocator's block, not by the requested size. The server
//! runs on mimalloc, built with more sizes of small blocks (`server/allocator`). This module computes
//! mimalloc's block sizes. It follows `mi_bin` and `mi_good_size` in mimalloc 3's
//! `src/page-queue.c`. For aligned requests it follows `src/alloc-aligned.c`.

use std::alloc::Layout;

const WORD: usize = 8;
/// Up to this size, every multiple of a word is a block size.
const FINE_BINS_END: usize = 16 * WORD;
/// Above this size (`MI_LARGE_MAX_OBJ_SIZE`), each allocation gets a page of its own, which is a
/// multiple of [`SMALL_PAGE`].
const BINS_END: usize = 128 * 1024;
const CACHE_LINE: usize = 64;

/// The smallest page (`server/allocator/build.rs`).
pub(crate) const SMALL_PAGE: usize = 16 * 1024;

/// The size of the page in which a block of this size lies with others. A page starts at a multiple
/// of its size. `None` if the block has a page of its own. See `MI_SMALL_MAX_OBJ_SIZE` and its
/// neighbours in `include/mimalloc/types.h`.
pub(crate) const fn page_size(block: usize) -> Option<usize> {
    match block {
        0..=2048 => Some(SMALL_PAGE),
        2049..=20_480 => Some(8 * SMALL_PAGE),
        20_481..=BINS_END => Some(64 * SMALL_PAGE),
        _ => None,
    }
}

/// The size of the block for a request of `size` bytes. A request for 0 bytes allocates nothing.
pub const fn allocated_size(size: usize) -> usize {
    if size == 0 {
        0
    } else if size <= FINE_BINS_END {
        size.next_multiple_of(WORD)
    } else if size <= BINS_END {
        size.next_multiple_of(coarse_step(size))
    } else {
        size.next_multiple_of(SMALL_PAGE)
    }
}

/// As [`allocated_size`], for a layout. If the layout's alignment exceeds [`natural_alignment`],
/// mimalloc takes a larger block, and places the value at an aligned address within it. (Sometimes
/// mimalloc uses a smaller block that happens to be aligned. This function ignores such cases.)
pub const fn allocated_layout(layout: Layout) -> usize {
    let (size, align) = (layout.size(), layout.align());
    if size == 0 || align <= natural_alignment(size) {
        return allocated_size(size);
    }
    let at_least = if size < WORD { WORD } else { size };
    allocated_size(at_least + align - 1)
}

/// The alignment of every block for a request of `size` bytes, at most a cache line. `size` must
/// not be 0. The alignment follows from the block size alone: blocks of one size lie one behind the
/// other, and the first one begins at a cache line.
#[inline]
pub const fn natural_alignment(size: usize) -> usize {
    let alignment = 1 << allocated_size(size).trailing_zeros();
    if alignment < CACHE_LINE { alignment } else { CACHE_LINE }
}

/// The difference between neighbouring block sizes near `size`. From each power of two to the next,
/// there are four steps of equal length.
const fn coarse_step(size: usize) -> usize {
    let highest_bit = (size - 1).ilog2();
    1 << (highest_bit - 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_rounded_up_to_the_block_sizes_of_mimalloc() {
        let bins = [
            (0, 0),
            (1, 8),
            (9, 16),
            (17, 24),
            (32, 32),
            (33, 40),
            (64, 64),
            (65, 72),
            (81, 88),
            (128, 128),
            (129, 160),
            (1025, 1280),
            (112 * 1024 + 1, 128 * 1024),
            (128 * 1024 + 1, 144 * 1024),
        ];
        for (asked, given) in bins {
            assert_eq!(allocated_size(asked), given, "{asked} bytes");
        }
    }

    #[test]
    fn room_for_alignment_is_counted() {
        let layouts = [
            (86, 8, 88),
            (8, 16, 24),
            (90, 32, 96),
            (90, 64, 160),
            (64, 64, 64),
            (640, 64, 640),
            (8192, 64, 8192),
            (8192, 4096, 12_288),
        ];
        for (size, align, given) in layouts {
            let layout = Layout::from_size_align(size, align).unwrap();
            assert_eq!(allocated_layout(layout), given, "{size} bytes, aligned to {align}");
        }
    }

    #[test]
    fn a_request_for_a_block_size_gets_that_size() {
        for size in 1..100_000 {
            let bin = allocated_size(size);
            assert!(bin >= size);
            assert_eq!(allocated_size(bin), bin);
        }
    }
}
