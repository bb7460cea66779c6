//! The allocator of the unit tests. It lets a test compare the bytes that a buffer counts with those
//! that mimalloc would hand out.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use forebay_store::allocated_layout;

/// The sizes of the items with which tests fill a buffer.
pub const ITEM_SIZES: [usize; 6] = [8, 100, 5_000, 20_000, 50_000, 300_000];

struct Weighing;

#[global_allocator]
static ALLOCATOR: Weighing = Weighing;

thread_local! {
    static ALLOCATED: Cell<i64> = const { Cell::new(0) };
}

/// Fills a buffer with items of `size` bytes, until `add` says that it counts 4 MiB. The allocator's
/// size classes may add a quarter to that.
#[track_caller]
pub fn assert_counts_real_bytes(size: usize, mut add: impl FnMut(&[u8]) -> usize) {
    let item = vec![b'x'; size];
    let before = ALLOCATED.get();
    let counted = std::iter::repeat_with(|| add(&item)).take(1 << 20).find(|counted| *counted >= 4 << 20);
    let (counted, real) = (counted.expect("the buffer takes 4 MiB") as i64, ALLOCATED.get() - before);
    assert!(real <= counted + counted / 4, "items of {size} bytes take {real} bytes, and count as {counted}");
}

fn count(layout: Layout, sign: i64) {
    ALLOCATED.set(ALLOCATED.get() + sign * allocated_layout(layout) as i64);
}

// SAFETY: each function passes its arguments on to the system's allocator. Counting never allocates.
unsafe impl GlobalAlloc for Weighing {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout, 1);
        // SAFETY: the caller's promises hold for this call, too.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout, 1);
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(layout, -1);
        // SAFETY: as above.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(layout, -1);
        // SAFETY: as above. The caller promises that the size is valid for this alignment.
        unsafe {
            count(Layout::from_size_align_unchecked(size, layout.align()), 1);
            System.realloc(block, layout, size)
        }
    }
}
