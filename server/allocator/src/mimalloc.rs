//! The functions of `mimalloc.c`. Most of them call the function of mimalloc with the same name:
//! `malloc` calls `mi_malloc`, and so on. See mimalloc's documentation.

// This dependency is only needed for mimalloc's sources, which the build script compiles.
use libmimalloc_sys as _;

use std::ffi::c_void;

unsafe extern "C" {
    #[link_name = "forebay_malloc"]
    pub fn malloc(size: usize) -> *mut c_void;
    #[link_name = "forebay_zalloc"]
    pub fn zalloc(size: usize) -> *mut c_void;
    #[link_name = "forebay_realloc"]
    pub fn realloc(block: *mut c_void, size: usize) -> *mut c_void;
    #[link_name = "forebay_free"]
    pub fn free(block: *mut c_void);

    #[link_name = "forebay_malloc_aligned"]
    pub fn malloc_aligned(size: usize, align: usize) -> *mut c_void;
    #[link_name = "forebay_zalloc_aligned"]
    pub fn zalloc_aligned(size: usize, align: usize) -> *mut c_void;
    #[link_name = "forebay_realloc_aligned"]
    pub fn realloc_aligned(block: *mut c_void, size: usize, align: usize) -> *mut c_void;

    /// The size of a block in bytes, which may exceed the requested size.
    #[link_name = "forebay_usable_size"]
    pub fn usable_size(block: *const c_void) -> usize;
    /// The size of the block that a request for `size` bytes would get.
    #[link_name = "forebay_good_size"]
    pub safe fn good_size(size: usize) -> usize;

    /// From now on, only [`return_empty`] returns empty pages to the system.
    #[link_name = "forebay_keep_empty"]
    pub safe fn keep_empty();
    /// The bytes of the pages that have become empty, and have not been returned to the system.
    #[link_name = "forebay_empty_size"]
    pub safe fn empty_size() -> usize;
    /// Returns empty pages to the system, and stops after about `wanted` bytes. Returns their size.
    #[link_name = "forebay_return_empty"]
    pub safe fn return_empty(wanted: usize) -> usize;
    /// Returns the unused parts of the pages from which this thread allocates blocks above 2 KiB.
    #[link_name = "forebay_trim_own_pages"]
    pub safe fn trim_own_pages();
}
