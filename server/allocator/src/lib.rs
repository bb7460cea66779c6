//! The allocator mimalloc, built so that small blocks are aligned to 8 bytes instead of 16.
//!
//! With the feature `system`, the same functions use the C library's allocator instead. Use it for
//! sanitizers and heap profilers, or if a new version of mimalloc breaks `mimalloc.c`.

#[cfg(not(feature = "system"))]
mod mimalloc;
#[cfg(feature = "system")]
mod system;

#[cfg(not(feature = "system"))]
pub use mimalloc::*;
#[cfg(feature = "system")]
pub use system::*;
