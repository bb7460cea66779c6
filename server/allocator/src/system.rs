//! The functions of `mimalloc.rs` on top of the C library's allocator.
//!
//! The server still counts memory in mimalloc's block sizes, so `used_memory` is only an estimate.
//! The C library alone decides when empty pages return to the system.

use std::ffi::c_void;
use std::ptr;

#[cfg(target_os = "macos")]
use libc::malloc_size as malloc_usable_size;
#[cfg(not(target_os = "macos"))]
use libc::malloc_usable_size;
pub use libc::{free, malloc, realloc};

/// Allocates a block of zeros.
///
/// # Safety
/// Always safe. It is `unsafe` to have the signature of mimalloc's function.
pub unsafe fn zalloc(size: usize) -> *mut c_void {
    // SAFETY: `calloc` takes any size.
    unsafe { libc::calloc(1, size) }
}

/// Allocates a block whose address is a multiple of `align`.
///
/// # Safety
/// `align` must be a power of two.
pub unsafe fn malloc_aligned(size: usize, align: usize) -> *mut c_void {
    let mut block = ptr::null_mut();
    // SAFETY: the alignment is a power of two, and at least the size of a pointer.
    let error = unsafe { libc::posix_memalign(&mut block, align.max(size_of::<*mut c_void>()), size) };
    if error == 0 { block } else { ptr::null_mut() }
}

/// As [`malloc_aligned`], for a block of zeros.
///
/// # Safety
/// `align` must be a power of two.
pub unsafe fn zalloc_aligned(size: usize, align: usize) -> *mut c_void {
    // SAFETY: the caller promises the alignment, and the block has `size` bytes.
    unsafe {
        let block = malloc_aligned(size, align);
        if !block.is_null() {
            block.write_bytes(0, size);
        }
        block
    }
}

/// Moves the content of `block` to a new, aligned block. If that fails, `block` stays valid.
///
/// # Safety
/// `block` must be a live block of this module, and `align` a power of two.
pub unsafe fn realloc_aligned(block: *mut c_void, size: usize, align: usize) -> *mut c_void {
    // SAFETY: both blocks are live and distinct, and the copy fits into each of them.
    unsafe {
        let moved = malloc_aligned(size, align);
        if !moved.is_null() {
            moved.copy_from_nonoverlapping(block, usable_size(block).min(size));
            free(block);
        }
        moved
    }
}

/// The size of a block in bytes, which may exceed the requested size.
///
/// # Safety
/// `block` must be a live block of this module.
pub unsafe fn usable_size(block: *const c_void) -> usize {
    // SAFETY: the caller promises that the block is live.
    unsafe { malloc_usable_size(block.cast_mut()) }
}

/// Returns `size`, because the C library does not predict the size of a block.
pub fn good_size(size: usize) -> usize {
    size
}

/// Does nothing.
pub fn keep_empty() {}

/// Always 0.
pub fn empty_size() -> usize {
    0
}

/// Returns no pages.
pub fn return_empty(_wanted: usize) -> usize {
    0
}

/// Does nothing.
pub fn trim_own_pages() {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aligned_blocks_are_zeroed_and_keep_their_content_when_resized() {
        for (align, resized) in [(1, 10), (16, 100), (64, 5_000), (4_096, 1 << 20)] {
            // SAFETY: each block is used within its size, and freed once.
            unsafe {
                let block = zalloc_aligned(100, align);
                assert!(block.addr().is_multiple_of(align));
                assert_eq!(block.cast::<[u8; 100]>().read(), [0; 100]);
                block.write_bytes(7, 100);
                let moved = realloc_aligned(block, resized, align);
                assert!(moved.addr().is_multiple_of(align) && usable_size(moved) >= resized);
                assert!(std::slice::from_raw_parts(moved.cast::<u8>(), resized.min(100)).iter().all(|byte| *byte == 7));
                free(moved);
            }
        }
    }
}
