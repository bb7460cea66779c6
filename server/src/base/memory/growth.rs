//! Lets a thread return unused memory to the system before it allocates more.
//!
//! The allocator keeps separate pages for each thread and each size of blocks. So it can take new memory
//! while much of its old memory is unused, and faster than a periodic check notices.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use forebay_allocator as mimalloc;

/// The resident memory is checked whenever this many bytes have been allocated.
const CHECKED_EVERY: u64 = 1 << 20;

static MARK: AtomicU64 = AtomicU64::new(0);
static UNCHECKED: AtomicU64 = AtomicU64::new(0);
static TRIMS: AtomicU32 = AtomicU32::new(0);

thread_local! {
    static OWN_TRIMS: Cell<u32> = const { Cell::new(0) };
}

/// Sets the resident bytes, apart from files, above which an allocation first returns empty pages. `None`
/// saves the checks.
pub fn return_empty_pages_above(mark: Option<u64>) {
    MARK.store(mark.unwrap_or(0), Relaxed);
}

/// Asks each thread to return the unused parts of its own pages, which add up to as much as 13 MB.
pub fn request_trim() {
    TRIMS.fetch_add(1, Relaxed);
}

/// Runs inside the allocator, so it must not allocate.
pub(super) fn before_allocating(bytes: u64) {
    let (mark, trims) = (MARK.load(Relaxed), TRIMS.load(Relaxed));
    if OWN_TRIMS.replace(trims) != trims {
        mimalloc::trim_own_pages();
    }
    if mark > 0 && UNCHECKED.fetch_add(bytes, Relaxed) + bytes >= CHECKED_EVERY {
        UNCHECKED.store(0, Relaxed);
        let (total, code) = super::total_and_code();
        if let excess @ 1.. = (total + bytes).saturating_sub(code + mark) {
            super::give_back(excess);
        }
    }
}

#[cfg(all(test, target_os = "linux", not(feature = "system-allocator")))]
mod tests {
    use std::alloc::{GlobalAlloc, Layout};

    use super::*;
    use crate::base::memory::{CountingAllocator, keep_empty_pages, resident, total_and_code};

    /// Filled with ones.
    struct Block(*mut u8, Layout);

    impl Block {
        fn new(bytes: usize) -> Block {
            let layout = Layout::from_size_align(bytes, 8).unwrap();
            // SAFETY: the size is not 0, and the block has this size.
            unsafe {
                let start = CountingAllocator.alloc(layout);
                start.write_bytes(1, bytes);
                Block(start, layout)
            }
        }
    }

    impl Drop for Block {
        fn drop(&mut self) {
            // SAFETY: as in `new`.
            unsafe {
                assert!(std::slice::from_raw_parts(self.0, self.1.size()).iter().all(|byte| *byte == 1));
                CountingAllocator.dealloc(self.0, self.1);
            }
        }
    }

    #[test]
    fn a_trim_returns_free_blocks_and_keeps_the_others() {
        let fill = || [40, 48, 56, 64, 80, 96, 112, 128].map(|kib| [(); 7].map(|()| Block::new(kib << 10)));
        let _kept = fill().map(|[_, _, _, middle, ..]| middle);
        let before = resident();
        request_trim();
        let _trigger = Block::new(128 << 10);
        assert!(resident() < before - (2 << 20), "{before}, then {}", resident());
        fill();
    }

    #[test]
    fn above_the_mark_a_large_block_replaces_the_empty_pages_of_small_ones() {
        keep_empty_pages();
        drop(Vec::from_iter((0..4096).map(|_| Block::new(8 << 10))));
        let (before, code) = total_and_code();
        return_empty_pages_above(Some(before - code));
        let _large = Block::new(24 << 20);
        assert!(resident() < before + (8 << 20), "{before}, then {}", resident());
    }
}
