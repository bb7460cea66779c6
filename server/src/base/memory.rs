//! The process's memory: a global allocator that counts the bytes that it hands out.
//!
//! `maxmemory` limits the allocated bytes. It is compared with this count, because an estimate
//! could drift from the real number. Each thread counts its own bytes, and adds them to the total
//! when they reach [`SLACK`]. So most allocations touch no cache line that threads share, and the
//! total is off by at most [`SLACK`] per thread.

#[cfg(test)]
pub mod weighing;

mod capacity;
mod code;
mod growth;

pub use capacity::limit_for;
pub use growth::{request_trim, return_empty_pages_above};

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::c_void;
use std::sync::LazyLock;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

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

/// Leaves allocated bytes out of [`used`], because they only fill holes. Call it again with
/// `-bytes` when they are freed.
pub fn discount(bytes: i64) {
    count(-bytes);
}

/// Adds this thread's bytes to the total. Short-lived threads call it at their end, because their
/// errors would add up.
pub fn settle_thread() {
    settle(DIFFERENCE.replace(0));
}

/// The highest [`used`] since the start.
pub fn peak() -> u64 {
    (PEAK.load(Relaxed).max(0) as u64).max(used())
}

/// Bytes of physical memory that the process occupies, or 0 if the system does not say.
pub fn resident() -> u64 {
    total_and_code().0
}

/// The resident bytes that belong to no file and were not allocated, such as stacks.
pub fn unallocated() -> u64 {
    Resident::now(0).holes
}

/// All resident bytes, and those of them that belong to files. The file stays open, because opening
/// it takes longer than reading it.
#[cfg(not(target_os = "macos"))]
fn total_and_code() -> (u64, u64) {
    use std::fs::File;
    use std::os::unix::fs::FileExt;

    use forebay_store::parse_integer;

    static STATM: LazyLock<Option<File>> = LazyLock::new(|| File::open("/proc/self/statm").ok());
    let mut line = [0; 128];
    let length = STATM.as_ref().and_then(|file| file.read_at(&mut line, 0).ok()).unwrap_or(0);
    let mut fields = line[..length].split(|byte| *byte == b' ').skip(1);
    let mut bytes = || fields.next().and_then(parse_integer).map_or(0, |pages| pages as u64 * page_size());
    (bytes(), bytes())
}

/// The footprint, which Activity Monitor shows as "Memory". It includes no code. The resident size
/// would keep counting returned pages until the system needs them, and cause needless evictions.
#[cfg(target_os = "macos")]
fn total_and_code() -> (u64, u64) {
    // SAFETY: the struct has only integers, and is the one that this version of the call fills.
    let usage = unsafe {
        let mut usage: libc::rusage_info_v0 = std::mem::zeroed();
        libc::proc_pid_rusage(libc::getpid(), libc::RUSAGE_INFO_V0, (&raw mut usage).cast());
        usage
    };
    (usage.ri_phys_footprint, 0)
}

/// The resident memory, and its parts that are not allocated, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Resident {
    pub total: u64,
    /// The program's code and stacks.
    pub program: u64,
    /// The part of `program` that belongs to files. The system can take it back.
    pub code: u64,
    /// Pages of the allocator without a block in use.
    pub empty: u64,
    /// The free blocks of the other pages.
    pub holes: u64,
}

impl Resident {
    /// `at_start` is the result of [`unallocated`] before there was any data.
    pub fn now(at_start: u64) -> Resident {
        let ((total, code), empty) = (total_and_code(), mimalloc::empty_size() as u64);
        let program = code + at_start;
        Resident { total, program, code, empty, holes: total.saturating_sub(program + empty + used()) }
    }
}

/// From now on, only [`give_back`] returns the allocator's empty pages to the system.
pub fn keep_empty_pages() {
    mimalloc::keep_empty();
}

/// Returns empty pages to the system, and stops after about `bytes` bytes. Returns their size.
pub fn give_back(bytes: u64) -> u64 {
    mimalloc::return_empty(usize::try_from(bytes).unwrap_or(usize::MAX)) as u64
}

/// Returns the memory that only the start has needed. Call it when the process is ready.
pub fn end_start() {
    request_trim();
    give_back(u64::MAX);
    code::release_code();
}

/// Bytes of physical memory of the machine, or 0 if the system does not say.
pub fn of_machine() -> u64 {
    static BYTES: LazyLock<u64> = LazyLock::new(|| sysconf(libc::_SC_PHYS_PAGES) * page_size());
    *BYTES
}

/// Bytes of a memory page. On arm64, kernels use 4, 16 or 64 KiB.
fn page_size() -> u64 {
    sysconf(libc::_SC_PAGESIZE)
}

fn sysconf(name: libc::c_int) -> u64 {
    // SAFETY: the call takes any name, and returns -1 for an unknown one.
    u64::try_from(unsafe { libc::sysconf(name) }).unwrap_or(0)
}

#[inline]
fn count(bytes: i64) {
    DIFFERENCE.with(|difference| {
        let now = difference.get() + bytes;
        if now.unsigned_abs() >= SLACK as u64 {
            difference.set(0);
            settle(now);
        } else {
            difference.set(now);
        }
    });
}

#[cold]
fn settle(difference: i64) {
    let total = TOTAL.fetch_add(difference, Relaxed) + difference;
    PEAK.fetch_max(total, Relaxed);
    if difference > 0 {
        growth::before_allocating(difference as u64);
    }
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

    #[test]
    fn the_process_occupies_a_part_of_the_machines_memory() {
        assert!((1..of_machine()).contains(&resident()), "{} of {}", resident(), of_machine());
    }

    #[test]
    #[cfg(not(feature = "system-allocator"))]
    fn the_allocator_rounds_sizes_as_the_store_counts_them() {
        for size in (1..=1024).chain((1..=128).map(|kib| kib << 10)) {
            assert_eq!(mimalloc::good_size(size), allocated_size(size), "{size} bytes");
        }
    }

    #[test]
    #[cfg(not(feature = "system-allocator"))]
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
                if is_aligned_anyway(size, layout) {
                    assert_eq!(usable(layout), allocated_layout(layout), "{layout:?}")
                } else {
                    assert!(usable(layout) <= allocated_layout(layout), "{layout:?}")
                }
            }
        }
    }

    #[test]
    fn empty_pages_are_returned_and_blocks_in_use_keep_their_content() {
        keep_empty_pages();
        let layout = Layout::from_size_align(1 << 20, 8).unwrap();
        // SAFETY: a block is used within its size, and freed with its layout.
        unsafe {
            let blocks: Vec<*mut u8> = (0..64).map(|_| CountingAllocator.alloc(layout)).collect();
            blocks.iter().for_each(|block| block.write_bytes(0xa5, layout.size()));
            blocks.iter().step_by(2).for_each(|block| CountingAllocator.dealloc(*block, layout));
            let before = Resident::now(0);
            assert!(before.empty >= 32 << 20, "{before:?}");
            assert!((8 << 20..12 << 20).contains(&give_back(8 << 20)));
            assert!(give_back(u64::MAX) >= 20 << 20);
            assert!(resident() < before.total - (24 << 20), "{before:?}, then {}", resident());
            for block in blocks.into_iter().skip(1).step_by(2) {
                assert!(std::slice::from_raw_parts(block, layout.size()).iter().all(|byte| *byte == 0xa5));
                CountingAllocator.dealloc(block, layout);
            }
        }
    }
}
