// All of mimalloc, and a `forebay_` function for each of its functions that Forebay calls. The
// functions that return memory to the system use mimalloc's internals.
//
// `libmimalloc-sys` also contains a compiled mimalloc, but with other settings. Forebay calls none
// of its functions, so the linker leaves it out.

#define _DEFAULT_SOURCE
#include <sys/mman.h>
#ifdef __linux__
#include <sys/prctl.h>
#endif

#include "mimalloc.h"
#include "mimalloc/internal.h"

// An arena is a range of addresses that mimalloc reserves at once. With pages of 16 KiB (build.rs),
// the descriptions of a larger arena's pages would not fit into its first chunk, and mimalloc would
// fall back to tiny arenas. All its arenas together can have 136 GiB.
#undef MI_ARENA_MAX_SIZE
#define MI_ARENA_MAX_SIZE (896 * MI_MiB)

// mimalloc uses the free blocks of a full page again only when an eighth of them is free. So with
// evictions, up to an eighth of all memory would be lost. Here, one in 32 is enough.
#define mi_page_is_mostly_used(page) ((page) == NULL || (page)->reserved - (page)->used <= (page)->reserved / 32)

#include "static.c"

void* forebay_malloc(size_t size) { return mi_malloc(size); }
void* forebay_zalloc(size_t size) { return mi_zalloc(size); }
void* forebay_realloc(void* block, size_t size) { return mi_realloc(block, size); }
void forebay_free(void* block) { mi_free(block); }

void* forebay_malloc_aligned(size_t size, size_t align) { return mi_malloc_aligned(size, align); }
void* forebay_zalloc_aligned(size_t size, size_t align) { return mi_zalloc_aligned(size, align); }
void* forebay_realloc_aligned(void* block, size_t size, size_t align) {
  return mi_realloc_aligned(block, size, align);
}

size_t forebay_usable_size(const void* block) { return mi_usable_size(block); }
size_t forebay_good_size(size_t size) { return mi_good_size(size); }

// The first chunks hold the first pages of each thread and each size of blocks, which are mostly
// unused. As huge pages, they would be resident as a whole. The first allocation creates the arena
// and writes to it, so the process takes no huge pages at all meanwhile. This is a constructor,
// because Rust allocates before `main`.
__attribute__((constructor)) static void begin_with_small_pages(void) {
#ifdef MADV_NOHUGEPAGE
  const bool had_huge_pages = prctl(PR_GET_THP_DISABLE, 0, 0, 0, 0) == 0;
  if (had_huge_pages) prctl(PR_SET_THP_DISABLE, 1, 0, 0, 0);
  mi_free(mi_malloc(1));
  mi_arena_t* first = mi_arena_from_index(_mi_subproc_main(), 0);
  const size_t slices = 8 * MI_BCHUNK_BITS;
  if (first != NULL && first->slice_count > slices) {
    madvise(mi_arena_start(first), mi_size_of_slices(slices), MADV_NOHUGEPAGE);
  }
  if (had_huge_pages) prctl(PR_SET_THP_DISABLE, 0, 0, 0, 0);
#endif
}

// By itself, mimalloc returns all empty pages at once, on any thread that takes or frees a page.
// That thread may be serving requests. After this call, only `forebay_return_empty` returns pages.
void forebay_keep_empty(void) { mi_option_set(mi_option_purge_delay, LONG_MAX / 1024); }

// Returns a bit for each of 64 slices (the smallest pages) that is empty and may be resident.
static mi_bfield_t empty_slices(mi_arena_t* arena, size_t field) {
  const size_t chunk = field / MI_BCHUNK_FIELDS, at = field % MI_BCHUNK_FIELDS;
  const mi_bfield_t freed = mi_atomic_load_relaxed(&arena->slices_purge->chunks[chunk].bfields[at]);
  return freed == 0 ? 0 : freed & mi_atomic_load_relaxed(&arena->slices_free->chunks[chunk].bfields[at]);
}

size_t forebay_empty_size(void) {
  size_t slices = 0;
  for (size_t number = 0; number < mi_arenas_get_count(_mi_subproc_main()); number++) {
    mi_arena_t* arena = mi_arena_from_index(_mi_subproc_main(), number);
    for (size_t field = 0; arena != NULL && field < arena->slice_count / MI_BFIELD_BITS; field++) {
      const mi_bfield_t empty = empty_slices(arena, field);
      slices += empty == 0 ? 0 : mi_popcount(empty);
    }
  }
  return mi_size_of_slices(slices);
}

// Returns the runs of empty slices among 64. `mi_arena_try_purge_range` first takes a run out of
// the free slices, so it never returns a slice that another thread has taken meanwhile. The mark of
// a run is cleared before that, so a run that is freed again keeps its new mark.
static size_t return_slices(mi_arena_t* arena, size_t field) {
  size_t returned = 0;
  for (mi_bfield_t empty = empty_slices(arena, field); empty != 0;) {
    const size_t first = mi_ctz(empty), count = mi_ctz(~(empty >> first));
    const size_t slice = field * MI_BFIELD_BITS + first;
    mi_bitmap_clearN(arena->slices_purge, slice, count);
    if (mi_arena_try_purge_range(arena, slice, count)) {
      returned += mi_size_of_slices(count);
    } else {
      mi_bitmap_setN(arena->slices_purge, slice, count, NULL);
    }
    empty &= ~mi_bfield_mask(count, first);
  }
  return returned;
}

// Begins at the highest addresses, because mimalloc uses the lowest ones again first.
size_t forebay_return_empty(size_t wanted) {
  size_t returned = 0;
  for (size_t number = mi_arenas_get_count(_mi_subproc_main()); number-- > 0;) {
    mi_arena_t* arena = mi_arena_from_index(_mi_subproc_main(), number);
    if (arena == NULL || arena->memid.is_pinned) continue;
    for (size_t field = arena->slice_count / MI_BFIELD_BITS; field-- > 0 && returned < wanted;) {
      returned += return_slices(arena, field);
    }
  }
  return returned;
}

#ifdef __linux__
static void discard(uint8_t* from, uint8_t* to) {
  from = _mi_align_up_ptr(from, _mi_os_page_size());
  to = _mi_align_down_ptr(to, _mi_os_page_size());
  if (from < to) madvise(from, (size_t)(to - from), MADV_DONTNEED);
}

// Keeps the first word of each block, which links the list.
static void discard_blocks(const mi_page_t* page, mi_block_t* block) {
  for (; block != NULL; block = mi_block_next(page, block)) {
    discard((uint8_t*)(block + 1), (uint8_t*)block + page->block_size);
  }
}
#endif

// Only a page's own thread takes blocks from these lists or from its unused end, so no lock is
// needed. The thread allocates from the first pages of each size. The store's compaction empties
// the others.
void forebay_trim_own_pages(void) {
#ifdef __linux__
  const size_t pages_per_size = 4;
  mi_theap_t* theap = _mi_theap_default();
  if (theap == NULL || !mi_theap_is_initialized(theap)) return;
  for (size_t bin = _mi_bin(MI_SMALL_MAX_OBJ_SIZE) + 1; bin <= _mi_bin(MI_LARGE_MAX_OBJ_SIZE); bin++) {
    mi_page_t* page = theap->pages[bin].first;
    for (size_t seen = 0; page != NULL && seen < pages_per_size; page = page->next, seen++) {
      discard(page->page_start + page->capacity * page->block_size, page->page_start + page->reserved * page->block_size);
      discard_blocks(page, page->free);
      discard_blocks(page, page->local_free);
    }
  }
#endif
}
