//! Counters of the store's operations.

use std::ops::AddAssign;

/// Counts since the start or the last [`Store::reset_counters`](crate::Store::reset_counters).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreCounters {
    /// Reads of a key that has a value.
    pub hits: u64,
    /// Reads of a key that has no value in the store, but may exist at the origin, the SQL database
    /// behind the cache: see [`Presence::Missing`](crate::Presence::Missing).
    pub misses: u64,
    /// Reads of a key that is known not to exist at the origin.
    pub absent_hits: u64,
    /// Reads that returned a value past its deadline, because the caller allowed stale values. They
    /// count as hits, too.
    pub stale_served: u64,
    /// Entries removed because their deadline had passed.
    pub expired: u64,
    /// Hash fields whose deadline has passed.
    pub expired_fields: u64,
    /// Entries evicted to free memory.
    pub evicted: u64,
    /// The evicted entries that were not loaded from the origin.
    pub evicted_of_clients: u64,
    /// The evicted keys that had no deadline.
    pub evicted_persistent: u64,
    /// Changes of keys by clients. A key that was changed twice counts twice.
    /// [`Store::reset_counters`](crate::Store::reset_counters) does not reset this counter.
    pub changes: u64,
    /// Results of loads that were stored: values, and keys found to be absent.
    pub fills: u64,
    /// Results of loads that were discarded because the load had become invalid
    /// ([`FillOutcome::Fenced`](crate::FillOutcome::Fenced)).
    pub fenced_fills: u64,
    /// The number of times that a thread had to wait for a lock.
    pub lock_conflicts: u64,
}

impl AddAssign for StoreCounters {
    fn add_assign(&mut self, other: Self) {
        self.hits += other.hits;
        self.misses += other.misses;
        self.absent_hits += other.absent_hits;
        self.stale_served += other.stale_served;
        self.expired += other.expired;
        self.expired_fields += other.expired_fields;
        self.evicted += other.evicted;
        self.evicted_of_clients += other.evicted_of_clients;
        self.evicted_persistent += other.evicted_persistent;
        self.changes += other.changes;
        self.fills += other.fills;
        self.fenced_fills += other.fenced_fills;
        self.lock_conflicts += other.lock_conflicts;
    }
}
