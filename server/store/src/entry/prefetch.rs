//! Prefetches the memory of an entry ([`crate::prefetch`]).

use super::{Entry, ValueView};
use crate::collection::CollectionView;
use crate::prefetch::{BEGINNING_PREFETCHED, CACHE_LINE, fetch_for_scan, fetch_line};

impl Entry {
    /// Prefetches the first cache line. In most entries, this line contains all data by which
    /// eviction compares entries.
    #[inline]
    pub(crate) fn prefetch_head(&self) {
        fetch_line(self.start.as_ptr());
    }

    /// Prefetches the first two cache lines, which contain most entries completely.
    #[inline]
    pub(crate) fn prefetch(&self) {
        fetch_line(self.start.as_ptr());
        fetch_line(self.start.as_ptr().wrapping_add(CACHE_LINE));
    }

    /// Prefetches the part of a collection that is `depth` pointers away from its beginning.
    /// Returns true if there is a deeper part.
    #[inline]
    pub(crate) fn prefetch_collection(&self, depth: usize) -> bool {
        match self.value() {
            ValueView::Collection(CollectionView::Compact(_, bytes)) if depth == 0 => {
                fetch_for_scan(&bytes[..bytes.len().min(BEGINNING_PREFETCHED)]);
                false
            }
            ValueView::Collection(CollectionView::Large(collection)) => collection.prefetch(depth),
            _ => false,
        }
    }
}
