//! Settings that can be changed at run time.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, AtomicU8, AtomicU32, AtomicUsize, Ordering::Relaxed};

use crate::eviction::{EvictionPolicy, LrfuStats};
use crate::key::Key;
use crate::stream::BlockLimits;
use crate::string::SHORT_MAX;

/// Settings that a command may change at any time. A change applies from the next access on. Stored
/// values stay as they are until they are written again.
#[derive(Debug)]
pub struct StoreSettings {
    /// The most fields that a hash may have in the compact encoding (`listpack`).
    pub hash_max_compact_entries: AtomicUsize,
    /// The longest field or value, in bytes, that a hash may have in the compact encoding
    /// (`listpack`).
    pub hash_max_compact_value: AtomicUsize,
    list_max_compact_size: AtomicI32,
    /// See [`BlockLimits::bytes`].
    pub stream_block_bytes: AtomicUsize,
    /// See [`BlockLimits::entries`].
    pub stream_block_entries: AtomicUsize,
    /// The most members that a set of integers may have in the encoding `intset`.
    pub set_max_integers: AtomicUsize,
    /// The most members that another set may have in the encoding `listpack`.
    pub set_max_compact_entries: AtomicUsize,
    /// The longest member, in bytes, that a set may have in the encoding `listpack`.
    pub set_max_compact_value: AtomicUsize,
    /// The most members that a sorted set may have in the encoding `listpack`.
    pub sorted_set_max_compact_entries: AtomicUsize,
    /// The longest member, in bytes, that a sorted set may have in the encoding `listpack`.
    pub sorted_set_max_compact_value: AtomicUsize,
    compress_over: AtomicUsize,
    compressed_keys: OnceLock<KeyFilter>,
    policy: AtomicU8,
    lfu_log_factor: AtomicU32,
    lfu_decay_minutes: AtomicU32,
    maxmemory_samples: AtomicUsize,
    lrfu_stats: LrfuStats,
}

struct KeyFilter(Box<dyn Fn(&Key<'_>) -> bool + Send + Sync>);

impl fmt::Debug for KeyFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyFilter")
    }
}

impl Default for StoreSettings {
    /// The defaults of Redis 7, but with the default [`EvictionPolicy`] of this crate.
    fn default() -> Self {
        StoreSettings {
            hash_max_compact_entries: AtomicUsize::new(512),
            hash_max_compact_value: AtomicUsize::new(64),
            list_max_compact_size: AtomicI32::new(-2),
            stream_block_bytes: AtomicUsize::new(4096),
            stream_block_entries: AtomicUsize::new(100),
            set_max_integers: AtomicUsize::new(512),
            set_max_compact_entries: AtomicUsize::new(128),
            set_max_compact_value: AtomicUsize::new(64),
            sorted_set_max_compact_entries: AtomicUsize::new(128),
            sorted_set_max_compact_value: AtomicUsize::new(64),
            compress_over: AtomicUsize::new(0),
            compressed_keys: OnceLock::new(),
            policy: AtomicU8::new(EvictionPolicy::default() as u8),
            lfu_log_factor: AtomicU32::new(10),
            lfu_decay_minutes: AtomicU32::new(1),
            maxmemory_samples: AtomicUsize::new(5),
            lrfu_stats: LrfuStats::default(),
        }
    }
}

impl StoreSettings {
    /// As `list-max-listpack-size` of Redis: the most elements of a list with the encoding
    /// `listpack`, and of each chunk of a longer list. A negative number stands for a size in
    /// bytes:
    /// -1 for 4 KiB, up to -5 for 64 KiB.
    #[inline]
    pub fn list_max_compact_size(&self) -> i32 {
        self.list_max_compact_size.load(Relaxed)
    }

    /// Sets [`Self::list_max_compact_size`].
    pub fn set_list_max_compact_size(&self, size: i32) {
        self.list_max_compact_size.store(size, Relaxed);
    }

    /// The size of a stream's blocks.
    pub fn stream_blocks(&self) -> BlockLimits {
        BlockLimits { bytes: self.stream_block_bytes.load(Relaxed), entries: self.stream_block_entries.load(Relaxed) }
    }

    /// A string longer than this many bytes is compressed when it is set or loaded, if that saves
    /// at least an eighth of its length; `None` for never. Strings of up to 1 KiB are never
    /// compressed. A change in place, such as by APPEND, leaves the string uncompressed.
    pub fn compress_over(&self) -> Option<usize> {
        match self.compress_over.load(Relaxed) {
            0 => None,
            bytes => Some(bytes),
        }
    }

    /// Also compresses the strings of the keys that `filter` accepts. It is called under the key's
    /// lock, and only for strings above 1 KiB. The first filter stays.
    pub fn compress_keys(&self, filter: impl Fn(&Key<'_>) -> bool + Send + Sync + 'static) {
        self.compressed_keys.get_or_init(|| KeyFilter(Box::new(filter)));
    }

    /// As [`Self::compress_over`], for a string of `len` bytes under this key.
    #[inline]
    pub(crate) fn compress_over_for(&self, key: &Key<'_>, len: usize) -> Option<usize> {
        let is_chosen = len > SHORT_MAX && self.compressed_keys.get().is_some_and(|filter| filter.0(key));
        if is_chosen { Some(SHORT_MAX) } else { self.compress_over() }
    }

    /// Sets [`Self::compress_over`].
    pub fn set_compress_over(&self, bytes: Option<usize>) {
        self.compress_over.store(bytes.map_or(0, |bytes| bytes.max(1)), Relaxed);
    }

    /// The eviction policy.
    #[inline]
    pub fn policy(&self) -> EvictionPolicy {
        EvictionPolicy::from_number(self.policy.load(Relaxed))
    }

    /// Sets [`Self::policy`]. Each eviction algorithm has its own format for the access metadata of
    /// an entry. So the new policy chooses well only after the entries have been used again.
    pub fn set_policy(&self, policy: EvictionPolicy) {
        self.policy.store(policy as u8, Relaxed);
    }

    /// How slowly the logarithmic counter of the LFU policies rises.
    pub fn lfu_log_factor(&self) -> u32 {
        self.lfu_log_factor.load(Relaxed)
    }

    /// Sets [`Self::lfu_log_factor`].
    pub fn set_lfu_log_factor(&self, factor: u32) {
        self.lfu_log_factor.store(factor, Relaxed);
    }

    /// Minutes without an access after which an LFU counter falls by one; 0 for never.
    pub fn lfu_decay_minutes(&self) -> u32 {
        self.lfu_decay_minutes.load(Relaxed)
    }

    /// Sets [`Self::lfu_decay_minutes`].
    pub fn set_lfu_decay_minutes(&self, minutes: u32) {
        self.lfu_decay_minutes.store(minutes, Relaxed);
    }

    /// The number of entries that one eviction compares.
    pub fn maxmemory_samples(&self) -> usize {
        self.maxmemory_samples.load(Relaxed)
    }

    /// Sets [`Self::maxmemory_samples`]. 0 counts as 1.
    pub fn set_maxmemory_samples(&self, entries: usize) {
        self.maxmemory_samples.store(entries.max(1), Relaxed);
    }

    /// Statistics of the LRFU policies. They are not a setting. They are here because an eviction
    /// algorithm keeps no state of its own, and gets the settings with each call.
    #[inline]
    pub(crate) fn lrfu_stats(&self) -> &LrfuStats {
        &self.lrfu_stats
    }
}
