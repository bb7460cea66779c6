//! The observer of evictions.

/// Is notified of each eviction. The shard is still locked then, so no other thread can write the
/// key again before the notification.
pub trait EvictionObserver {
    /// True if entries of the slot may be evicted. A node usually returns false for a slot of which
    /// it only has a replica. The slot's owner chooses the entries to evict, because a replica must
    /// have the same entries as the owner. Also, the metadata in a replica does not show how often
    /// clients use an entry.
    ///
    /// This function must be fast. It is called at least once for each bucket that is examined, and
    /// for each entry that is chosen.
    fn may_evict(&self, slot: u16) -> bool;

    /// The entry of this key has been evicted.
    fn evicted(&mut self, slot: u16, db: u16, key: &[u8]);
}

/// Observes nothing, and allows all evictions.
impl EvictionObserver for () {
    #[inline]
    fn may_evict(&self, _slot: u16) -> bool {
        true
    }

    #[inline]
    fn evicted(&mut self, _slot: u16, _db: u16, _key: &[u8]) {}
}
