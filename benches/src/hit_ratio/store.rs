//! The real store, limited to a number of entries.

use forebay_store::{EvictionPolicy, Expiry, SLOTS, Store, StoreConfig};

use super::{Cache, mix};

/// Requests per millisecond of the simulated clock.
const PACE: u64 = 20;
const START: i64 = 1_000_000_000;
/// The deadline of all keys, because the default policy evicts no key without one.
const LATER: i64 = 2 * START;
/// The approximate number of entries in each shard of a small cache. A shard is a part of the store
/// with its own lock, and chooses which of its own entries it evicts. It needs enough entries to
/// choose from, so a small cache is divided into fewer shards than the store of a node.
const ENTRIES_PER_SHARD: usize = 512;
/// The most entries that are evicted in one step, as in a node.
const EVICTIONS: usize = 16;

pub(super) struct RealStore {
    store: Store,
    capacity: usize,
    entries: usize,
    requests: u64,
}

impl RealStore {
    pub(super) fn new(capacity: usize, policy: EvictionPolicy) -> Self {
        let shards = (capacity / ENTRIES_PER_SHARD).next_power_of_two().min(StoreConfig::default().shards);
        let store = Store::new(StoreConfig { shards, seed: 2026, ..StoreConfig::default() });
        store.settings().set_policy(policy);
        RealStore { store, capacity, entries: 0, requests: 0 }
    }
}

impl Cache for RealStore {
    fn request(&mut self, key: u64) -> bool {
        self.requests += 1;
        let now = START + (self.requests / PACE) as i64;
        let (name, slot) = (key.to_le_bytes(), (mix(key) % u64::from(SLOTS)) as u16);
        let key = self.store.key(0, slot, &name);
        if self.store.lock(slot, now).read(&key).is_some() {
            return true;
        }
        if self.entries >= self.capacity {
            let mut draw = self.requests;
            let mut random = || {
                draw += 1 << 40;
                mix(draw)
            };
            self.entries -= self.store.evict_step(now, EVICTIONS, &mut random).evicted;
        }
        self.store.lock(slot, now).set_string(&key, b"v", Expiry::At(LATER));
        self.entries += 1;
        false
    }
}
