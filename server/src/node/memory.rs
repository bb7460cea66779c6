//! The process's memory: a global allocator that counts the bytes that it hands out.
//!
//! `maxmemory` limits the allocated bytes. It is compared with this count, because an estimate
//! could drift from the real number. Each thread counts its own bytes, and adds them to the total
//! when they reach [`SLACK`]. So most allocations touch no cache line that threads share, and the
//! total is off by at most [`SLACK`] per thread.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::c_void;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use forebay_allocator as mimalloc;
use forebay_store::{allocated_layout, natural_alignment};

/// Bytes that a thread may allocate or free before it adds them to the total.
pub const SLACK: i64 = 32 * 1024;

/// mimalloc with a count of the allocated bytes.
pub struct CountingAllocator;

static TOTAL: AtomicI64 = AtomicI64::new(0);
static PEAK: AtomicI64 = AtomicI64::new(0);

thread_local! {
    // This has a constant initialiser and no destructor, so the allocator can use it at any point
    // of a thread's life.
    static DIFFERENCE: Cell<i64> = const { Cell::new(0) };
}

/// Bytes that the process has allocated. Each other thread may add an error of up to [`SLACK`].
#[inline]
pub fn used() -> u64 {
    let mine = DIFFERENCE.with(Cell::get);
    (TOTAL.load(Relaxed) + mine).max(0) as u64
}

/// The highest [`used`] since the start.
pub fn peak() -> u64 {
    (PEAK.load(Relaxed).max(0) as u64).max(used())
}

/// Bytes of physical memory that the process occupies (`VmRSS`), or 0 if the system does not say.
pub fn resident() -> u64 {
    std::fs::read_to_string("/proc/self/statm")
        .ok()
        .and_then(|statm| statm.split_whitespace().nth(1)?.parse::<u64>().ok())
        .map_or(0, |pages| pages * PAGE)
}

/// Makes the allocator return pages to the system if they have been empty for at least one second.
/// By itself, the allocator looks for such pages only when it takes or empties a page. So without
/// this call, the pages that a compaction has emptied would stay resident until the next requests.
pub fn give_back() {
    mimalloc::collect();
}

/// The bytes of `limit` that must stay unallocated so that resident memory stays near the limit,
/// too. `before` is the result of the previous call.
///
/// The allocator occupies more memory than it hands out, because pages become partly free when the
/// sizes of values change or many small values are replaced. The *excess* is the resident memory
/// above the tolerated amount. It determines how many bytes must stay unallocated. The result
/// approaches this number by one step in each call. Steps down are a quarter as large as steps up.
///
/// The number depends only on the present excess, and is not a sum over the calls. Resident memory
/// does not fall right after an eviction, because a compaction must first empty the pages. Until
/// the allocator has returned them to the system, a sum would grow with every call.
pub fn withheld(limit: u64, resident: u64, before: u64) -> u64 {
    let bound = limit + (limit / 100 * RESIDENT_PERCENT_OVER).max(PROGRAM);
    let wanted = (resident.saturating_sub(bound) * EXCESS_TAKEN).min(limit / MOST_WITHHELD);
    let step = limit / SMOOTHING;
    wanted.clamp(before.saturating_sub(step / 4), before + step)
}

/// Resident memory may exceed the limit by this percentage, or by [`PROGRAM`] if that is more.
const RESIDENT_PERCENT_OVER: u64 = 8;

/// Bytes for the program itself, its stacks and buffers.
const PROGRAM: u64 = 20 << 20;

/// Bytes that must stay unallocated for each byte of excess. One byte would not be enough, because
/// eviction leaves half of the freed memory in pages that are not empty.
const EXCESS_TAKEN: u64 = 2;

/// A step is at most this fraction (one 32nd) of the limit, so that no request has to evict much at
/// once.
const SMOOTHING: u64 = 32;

/// At most this fraction (a quarter) of the limit must stay unallocated. Without this bound, memory
/// that the allocator never returns could cause the eviction of all entries.
const MOST_WITHHELD: u64 = 4;

/// Bytes of physical memory of the machine, or 0 if the system does not say.
pub fn of_machine() -> u64 {
    static BYTES: LazyLock<u64> = LazyLock::new(|| {
        std::fs::read_to_string("/proc/meminfo")
            .ok()
            .and_then(|info| info.lines().next()?.split_whitespace().nth(1)?.parse::<u64>().ok())
            .map_or(0, |kib| kib * 1024)
    });
    *BYTES
}

/// Bytes of a memory page on x86-64, and on aarch64 as Amazon ECS runs it.
const PAGE: u64 = 4096;

#[inline]
fn count(bytes: i64) {
    DIFFERENCE.with(|difference| {
        let now = difference.get() + bytes;
        match now.unsigned_abs() >= SLACK as u64 {
            true => {
                difference.set(0);
                settle(now);
            }
            false => difference.set(now),
        }
    });
}

#[cold]
fn settle(difference: i64) {
    let total = TOTAL.fetch_add(difference, Relaxed) + difference;
    PEAK.fetch_max(total, Relaxed);
}

/// True if every block for a request of `size` bytes has the alignment that the layout asks for.
/// Then an ordinary block is enough. mimalloc's functions for aligned memory recognize this only if
/// the block's size is a power of two. For other sizes, they usually take a larger block.
#[inline]
fn is_aligned_anyway(size: usize, layout: Layout) -> bool {
    layout.align() <= natural_alignment(size)
}

/// mimalloc promises this alignment for every block. If a layout asks for more, the block's address
/// is checked.
const PROMISED_ALIGNMENT: usize = 8;

#[inline]
fn is_misaligned(block: *mut c_void, layout: Layout) -> bool {
    layout.align() > PROMISED_ALIGNMENT && !block.addr().is_multiple_of(layout.align())
}

// SAFETY: the blocks are mimalloc's, at least as large and as aligned as requested. Counting uses a
// thread-local cell and atomics, and never allocates.
unsafe impl GlobalAlloc for CountingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(allocated_layout(layout) as i64);
        // SAFETY: mimalloc takes any size, and any power of two as the alignment. The freed block
        // was allocated here.
        unsafe {
            if is_aligned_anyway(layout.size(), layout) {
                let block = mimalloc::malloc(layout.size());
                if !is_misaligned(block, layout) {
                    return block.cast();
                }
                mimalloc::free(block);
            }
            mimalloc::malloc_aligned(layout.size(), layout.align()).cast()
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(allocated_layout(layout) as i64);
        // SAFETY: as above.
        unsafe {
            if is_aligned_anyway(layout.size(), layout) {
                let block = mimalloc::zalloc(layout.size());
                if !is_misaligned(block, layout) {
                    return block.cast();
                }
                mimalloc::free(block);
            }
            mimalloc::zalloc_aligned(layout.size(), layout.align()).cast()
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-(allocated_layout(layout) as i64));
        // SAFETY: the block comes from one of the functions above.
        unsafe { mimalloc::free(block.cast()) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the alignment comes from a valid layout, and the caller promises that the size is
        // valid.
        let resized = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        count(allocated_layout(resized) as i64 - allocated_layout(layout) as i64);
        // SAFETY: as in `dealloc`. If the resized block is misaligned, a second call moves it to an
        // aligned address, without changing its size.
        unsafe {
            if is_aligned_anyway(size, layout) {
                let moved = mimalloc::realloc(block.cast(), size);
                if !is_misaligned(moved, layout) {
                    return moved.cast();
                }
                return mimalloc::realloc_aligned(moved, size, layout.align()).cast();
            }
            mimalloc::realloc_aligned(block.cast(), size, layout.align()).cast()
        }
    }
}

#[cfg(test)]
mod tests {
    use forebay_store::allocated_size;

    use super::*;

    const LIMIT: u64 = 256 << 20;

    #[test]
    fn withheld_bytes_follow_resident_memory_within_bounds() {
        assert_eq!(withheld(LIMIT, LIMIT, 0), 0);
        let over = LIMIT + LIMIT / 4;
        let first = withheld(LIMIT, over, 0);
        assert!(first > 0 && withheld(LIMIT, over, first) > first);
        let most = (0..100).fold(0, |before, _| withheld(LIMIT, over, before));
        assert_eq!(most, LIMIT / 4);
        let a_little_over = LIMIT + LIMIT / 100 * RESIDENT_PERCENT_OVER + (1 << 20);
        let little = (0..100).fold(0, |before, _| withheld(LIMIT, a_little_over, before));
        assert_eq!(little, 2 << 20);
        let none = (0..1_000).fold(most, |before, _| withheld(LIMIT, LIMIT, before));
        assert_eq!(none, 0);
    }

    #[test]
    fn the_allocator_rounds_sizes_as_the_store_counts_them() {
        for size in 1..=1024 {
            assert_eq!(mimalloc::good_size(size), allocated_size(size), "{size} bytes");
        }
    }

    #[test]
    fn blocks_have_the_counted_size_and_the_requested_alignment() {
        // SAFETY: a block is written within its size, and freed with its layout.
        let usable = |layout| unsafe {
            let blocks: Vec<*mut u8> = (0..100).map(|_| CountingAllocator.alloc(layout)).collect();
            let sizes = blocks.iter().map(|block| mimalloc::usable_size(block.cast()));
            let largest = sizes.max().unwrap();
            for block in blocks {
                assert_eq!(block as usize % layout.align(), 0, "{layout:?}");
                block.write_bytes(0xa5, layout.size());
                CountingAllocator.dealloc(block, layout);
            }
            largest
        };
        for size in (1..3_000).chain([8_192, 20_480, 65_536, 1 << 20]) {
            for align in [1, 8, 16, 32, 64, 4_096] {
                let layout = Layout::from_size_align(size, align).unwrap();
                match is_aligned_anyway(size, layout) {
                    true => assert_eq!(usable(layout), allocated_layout(layout), "{layout:?}"),
                    false => assert!(usable(layout) <= allocated_layout(layout), "{layout:?}"),
                }
            }
        }
    }

    #[test]
    fn the_programs_own_memory_does_not_count_against_a_small_limit() {
        assert_eq!(withheld(1 << 20, 18 << 20, 0), 0);
    }
}
