//! Prefetching the keys of a batch of commands, so that the cache misses of different keys overlap
//! instead of adding up.
//!
//! A lookup reads the table of the key's slot, then a bucket of the index, then the entry. In a
//! large store most of these reads are cache misses. Each read gets its address from the previous
//! one, so it must wait. But the misses of different keys can overlap: the first cache line of
//! every key is requested, then the second one of every key. By the time all first lines have been
//! requested, the earliest of them have arrived.

use smallvec::SmallVec;

use crate::entry::Entry;
use crate::key::Key;
use crate::shard::Shard;
use crate::store::Store;
use crate::table::{PrefetchedBucket, Table};

/// Maximum number of keys that one [`Store::prefetch`] covers. Each key needs about five cache
/// lines. So the lines of all keys fit in 32 KiB, the smallest common size of a first-level cache.
pub const MAX_PREFETCHED: usize = 64;

/// In bytes.
pub(crate) const CACHE_LINE: usize = 64;

/// [`Store::prefetch_collections`] covers this many bytes of a small collection. Many commands read
/// no more, such as `ZRANGE key 0 9`.
pub(crate) const BEGINNING_PREFETCHED: usize = 6 * CACHE_LINE;

/// [`fetch_for_scan`] covers this many bytes. The processor's own prefetcher follows longer scans.
const MAX_SCAN_PREFETCHED: usize = 32 * CACHE_LINE;

impl Store {
    /// Prefetches the memory that a lookup of these keys will read. This is a hint to the
    /// processor: no value, counter or metadata changes. Only the first [`MAX_PREFETCHED`] keys are
    /// covered. The function never waits for a lock: it skips the keys of locked shards. These
    /// include shards that the caller itself has locked by a [`Keyspace`](crate::Keyspace).
    ///
    /// It pays off for two or more keys, right before they are used.
    pub fn prefetch(&self, keys: &[Key<'_>]) {
        let keys = &keys[..keys.len().min(MAX_PREFETCHED)];
        for key in keys {
            self.unless_locked(key, |_, table| fetch_line(table));
        }
        for key in keys {
            self.unless_locked(key, |_, table| _ = table.prefetch(key.hash()));
        }
        // A quarter of the entries is in an overflow bucket, which needs one more pass.
        let mut deeper: SmallVec<&Key<'_>, MAX_PREFETCHED> = SmallVec::new();
        for key in keys {
            self.prefetch_unless_locked(key, |shard, bucket| {
                if !bucket.visit_likely(Entry::prefetch) {
                    shard.prefetch_admission(key);
                    deeper.extend(bucket.overflow().map(|_| key));
                }
            });
        }
        for key in deeper {
            self.prefetch_unless_locked(key, |_, bucket| {
                _ = bucket.overflow().map(|next| next.visit_likely(Entry::prefetch))
            });
        }
    }

    /// Prefetches the memory that commands on lists, sets and sorted sets read beyond the entry.
    /// Call it right after [`Store::prefetch`] of the same keys.
    pub fn prefetch_collections(&self, keys: &[Key<'_>]) {
        // Each pass follows the pointers that the pass before it has prefetched.
        for depth in 0.. {
            let mut has_more = false;
            for key in keys.iter().take(MAX_PREFETCHED) {
                self.prefetch_unless_locked(key, |_, bucket| {
                    bucket.visit_likely(|entry| has_more |= entry.prefetch_collection(depth));
                });
            }
            if !has_more {
                return;
            }
        }
    }

    #[inline(always)]
    fn prefetch_unless_locked(&self, key: &Key<'_>, then: impl FnOnce(&Shard, PrefetchedBucket<'_, Entry>)) {
        self.unless_locked(key, |shard, table| {
            if let Some(bucket) = table.prefetch(key.hash()) {
                then(shard, bucket);
            }
        });
    }

    #[inline(always)]
    fn unless_locked(&self, key: &Key<'_>, then: impl FnOnce(&Shard, &Table<Entry>)) {
        if let Some(shard) = self.cell_of(key.slot()).try_lock()
            && let Some(table) = shard.table(key)
        {
            then(&shard, table);
        }
    }
}

/// Prefetches the bytes of a small collection before a search reads them. The search finds each
/// element by the length of the previous one, so it would wait for one cache line after the other.
#[inline]
pub(crate) fn fetch_for_scan(bytes: &[u8]) {
    bytes[..bytes.len().min(MAX_SCAN_PREFETCHED)].iter().step_by(CACHE_LINE).for_each(|byte| fetch_line(byte));
}

/// Prefetches all cache lines of a value.
#[inline]
pub fn prefetch_value<T>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    (0..size_of::<T>() + CACHE_LINE).step_by(CACHE_LINE).for_each(|offset| fetch_line(start.wrapping_add(offset)));
}

/// Prefetches the cache line at this address, which need not be valid.
#[inline]
pub(crate) fn fetch_line<T: ?Sized>(at: *const T) {
    let at = at.cast::<i8>();
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86-64 processor has the instruction, which is a hint and faults at no address.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(at);
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: the instruction is a hint. It faults at no address, and changes neither registers nor
    // flags.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{at}]", at = in(reg) at, options(nostack, preserves_flags, readonly));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = at;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Expiry, StoreConfig};

    const NOW: i64 = 1_000;

    #[test]
    fn prefetching_changes_nothing() {
        let store = Store::new(StoreConfig::default());
        let names: Vec<String> = (0..2 * MAX_PREFETCHED).map(|n| format!("key:{n}")).collect();
        let keys: Vec<Key<'_>> =
            names.iter().enumerate().map(|(n, name)| store.key(n as u16 % 3, n as u16 % 5, name.as_bytes())).collect();
        for key in keys.iter().step_by(2) {
            store.lock(key.slot(), NOW).set_string(key, key.bytes(), Expiry::At(NOW + 5));
        }
        let counters = store.counters();
        store.prefetch(&[]);
        store.prefetch(&keys);
        store.prefetch(&keys[..1]);
        store.prefetch_collections(&keys);
        assert_eq!(store.counters(), counters);
        for (n, key) in keys.iter().enumerate() {
            let found = store.lock(key.slot(), NOW).read_string(key).unwrap().map(|string| string.to_vec());
            assert_eq!(found.as_deref(), (n % 2 == 0).then_some(key.bytes()));
        }
    }

    #[test]
    fn prefetching_ends_for_small_and_large_collections() {
        let store = Store::new(StoreConfig::default());
        let keys = [store.key(0, 1, b"small"), store.key(0, 2, b"large")];
        for (key, len) in keys.iter().zip([1, 5_000]) {
            let fill = |list: &mut crate::ListMut<'_, '_>| (0..len).for_each(|_| list.push_back(b"element"));
            store.lock(key.slot(), NOW).update_list(key, true, fill).unwrap();
        }
        let counters = store.counters();
        store.prefetch_collections(&keys);
        assert_eq!(store.counters(), counters);
    }

    #[test]
    fn prefetching_skips_locked_shards() {
        let store = Store::new(StoreConfig::default());
        let key = store.key(0, 7, b"key");
        std::thread::scope(|threads| {
            let _held = store.lock(7, NOW);
            threads.spawn(|| store.prefetch(&[key])).join().expect("prefetching does not panic");
        });
    }
}
