//! Compiles mimalloc from the sources that `libmimalloc-sys` ships, with settings of our own.
//!
//! `libmimalloc-sys` has no feature for `MI_MAX_ALIGN_SIZE`. `CFLAGS` in `.cargo/config.toml` could
//! set it, but `cargo install --git` and builds from another folder do not read that file.

use std::env;
use std::path::Path;

/// Small blocks are aligned to 8 bytes instead of 16. So a block of 24 bytes takes 24 bytes, and
/// not 32.
const BLOCK_ALIGNMENT: &str = "8";

/// The smallest page has 2^14 bytes instead of 2^16. Each size of blocks has a page that is only
/// partly used, and blocks of large values get whole multiples of the smallest page. Both waste a
/// quarter of the memory that they would with the default.
const PAGE_SHIFT: &str = "14";

/// A chunk has 2^9 of the smallest pages, as with the default size of pages. With smaller chunks,
/// mimalloc could manage less memory.
const CHUNK_SHIFT: &str = "9";

fn main() {
    if cfg!(feature = "system") {
        return;
    }
    let include = env::var("DEP_MIMALLOC_INCLUDE_DIR").expect("libmimalloc-sys says where mimalloc's headers are");
    let sources = Path::new(&include).with_file_name("src");
    cc::Build::new()
        .file("src/mimalloc.c")
        .include(&include)
        .include(sources)
        .define("MI_MAX_ALIGN_SIZE", BLOCK_ALIGNMENT)
        .define("MI_ARENA_SLICE_SHIFT", PAGE_SHIFT)
        .define("MI_BCHUNK_BITS_SHIFT", CHUNK_SHIFT)
        .define("MI_DEBUG", "0")
        .define("MI_BUILD_RELEASE", None)
        .define("NDEBUG", None)
        // With this model of thread-local storage, a thread finds its heap without a call into the
        // dynamic loader.
        .flag_if_supported("-ftls-model=initial-exec")
        .flag_if_supported("-Wno-error=date-time")
        .warnings(false)
        .opt_level(3)
        .compile("forebay_mimalloc");
    println!("cargo:rerun-if-changed=src/mimalloc.c");
}
