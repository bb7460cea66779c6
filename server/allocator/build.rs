//! Compiles mimalloc from the sources that `libmimalloc-sys` ships, with settings of our own.
//!
//! `libmimalloc-sys` has no feature for `MI_MAX_ALIGN_SIZE`. `CFLAGS` in `.cargo/config.toml` could
//! set it, but `cargo install --git` and builds from another folder do not read that file.

use std::path::{Path, PathBuf};
use std::{env, fs};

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

/// Each multiple of 8 bytes is a block size up to 128 bytes instead of 64, which saves a small key
/// or a compressed row 4 bytes on average. mimalloc has no setting for this, so these texts of its
/// sources are replaced. Its table loses the last four sizes, which no page of 1 MiB can hold.
const FINER_SIZES: [(&str, &str, &str); 4] = [
    ("page-queue.c", "#else\n  if mi_likely(wsize <= 8) {", "#else\n  if mi_likely(wsize <= 16) {"),
    ("page-queue.c", "& 0x03)) - 3;", "& 0x03)) + 1;"),
    (
        "init.c",
        "QNULL(    10), QNULL(    12), QNULL(    14),",
        "QNULL(9), QNULL(10), QNULL(11), QNULL(12), QNULL(13), QNULL(14), QNULL(15),",
    ),
    ("init.c", "QNULL(327680), QNULL(393216), QNULL(458752), QNULL(524288),", ""),
];

fn main() {
    if cfg!(feature = "system") {
        return;
    }
    let include = env::var("DEP_MIMALLOC_INCLUDE_DIR").expect("libmimalloc-sys says where mimalloc's headers are");
    let sources = Path::new(&include).with_file_name("src");
    cc::Build::new()
        .file("src/mimalloc.c")
        .include(&include)
        .include(changed_sources(&sources))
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

/// A folder with the files of [`FINER_SIZES`], and with the files that include them.
fn changed_sources(sources: &Path) -> PathBuf {
    let folder = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo names a folder for the output"));
    for name in ["static.c", "page.c", "page-queue.c", "init.c"] {
        let mut text = fs::read_to_string(sources.join(name)).expect("mimalloc has this file").replace('\r', "");
        for (_, old, new) in FINER_SIZES.iter().filter(|(file, ..)| *file == name) {
            assert_eq!(text.matches(old).count(), 1, "this version of mimalloc needs another change of {name}");
            text = text.replace(old, new);
        }
        fs::write(folder.join(name), text).expect("the folder for the output is writable");
    }
    folder
}
