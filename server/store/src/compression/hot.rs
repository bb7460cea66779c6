//! Keeps the entries that are read most often plain, because each read of a compressed entry
//! decompresses it.
//!
//! A shard counts the reads of its compressed entries in a small table, in which each read
//! displaces another key's count. So a count rises only if its key gets a large share of these
//! reads. This works alike at any rate of requests, and with any eviction policy.

use crate::entry::Entry;
use crate::eviction::EvictionScope;
use crate::key::Key;
use crate::shard::Shard;
use crate::store::Store;

/// The number of counts in a shard.
const COUNTS: usize = 256;

/// An entry is decompressed at this count.
const HOT_READS: u8 = 4;

/// While memory is short, at most one part in this many of a shard's loaded bytes stays plain
/// because it is hot. The walk fills at most half of that, which leaves room for new hot entries.
const HOT_SHARE: usize = 16;

/// A shard's state.
#[derive(Default)]
pub(crate) struct HotEntries {
    /// Empty until the first read of a compressed entry.
    counts: Vec<Count>,
    /// The bytes that were left or made plain since the walk has entered the shard.
    bytes: usize,
}

#[derive(Clone, Copy, Default)]
struct Count {
    /// Some bits of the key's hash.
    tag: u16,
    reads: u8,
}

impl HotEntries {
    /// Counts a read, and returns true if the key is hot.
    fn count_read(&mut self, hash: u64) -> bool {
        self.counts.resize(COUNTS, Count::default());
        let (count, tag) = (&mut self.counts[hash as usize % COUNTS], (hash / COUNTS as u64) as u16);
        let reads = if count.tag == tag { count.reads + 1 } else { 1 };
        *count = Count { tag, reads: reads % HOT_READS };
        reads == HOT_READS
    }
}

impl Shard {
    /// Counts a read of the key's compressed entry, and decompresses the entry if it is hot.
    pub(crate) fn note_compressed_read(&mut self, store: &Store, key: &Key<'_>) {
        if self.hot.count_read(key.hash()) && (self.hot.bytes < self.hot_limit() || !store.is_compressing()) {
            self.recode(key, Entry::decompress);
            self.hot.bytes += self.find(key).map_or(0, Entry::allocated);
        }
    }

    /// Call it when the walk enters the shard.
    pub(super) fn forget_hot_bytes(&mut self) {
        self.hot.bytes = 0;
    }

    /// The bytes that the walk may still leave plain.
    pub(super) fn room_for_hot(&self) -> usize {
        (self.hot_limit() / 2).saturating_sub(self.hot.bytes)
    }

    pub(super) fn count_hot(&mut self, bytes: usize) {
        self.hot.bytes += bytes;
    }

    fn hot_limit(&self) -> usize {
        self.bytes(EvictionScope::Loaded) / HOT_SHARE
    }
}
