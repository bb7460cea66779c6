//! The main statistics of the read-through cache, for the page at `/` and the demo.

use std::iter::Sum;
use std::ops::Sub;
use std::sync::atomic::Ordering::Relaxed;

use crate::node::Node;

/// Totals since the start, or between two readings. CONFIG RESETSTAT sets some of them to zero.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Figures {
    pub commands: u64,
    /// Reads that were answered from memory, including reads of keys known to be absent.
    pub hits: u64,
    pub misses: u64,
    /// Loads that began.
    pub loads: u64,
    /// Requests that joined a load under way instead of starting one.
    pub coalesced: u64,
    /// Batches of loads. A batch has the keys of one group that were missing at about the same
    /// time. Postgres can load a batch with one query.
    pub batches: u64,
    /// Keys in these batches.
    pub batch_keys: u64,
    pub failed_loads: u64,
    pub stale_served: u64,
    pub expired: u64,
    pub evicted: u64,
}

impl Figures {
    /// The totals now.
    pub fn of(node: &Node) -> Figures {
        let store = node.store.counters();
        let loads = &node.telemetry.loads;
        let groups = node.cache.origin.as_ref().map(|origin| origin.status().groups).unwrap_or_default();
        Figures {
            commands: node.telemetry.workers.calls(),
            hits: store.hits + store.absent_hits,
            misses: store.misses,
            loads: loads.loads.load(Relaxed),
            coalesced: loads.coalesced.load(Relaxed),
            batches: groups.iter().flat_map(|group| group.batch_sizes).sum(),
            batch_keys: groups.iter().map(|group| group.keys).sum(),
            failed_loads: loads.failed.load(Relaxed),
            stale_served: store.stale_served,
            expired: store.expired,
            evicted: store.evicted,
        }
    }

    /// The average number of keys in a batch.
    pub fn keys_per_batch(&self) -> f64 {
        self.batch_keys as f64 / self.batches.max(1) as f64
    }

    fn combine(self, other: Figures, with: fn(u64, u64) -> u64) -> Figures {
        Figures {
            commands: with(self.commands, other.commands),
            hits: with(self.hits, other.hits),
            misses: with(self.misses, other.misses),
            loads: with(self.loads, other.loads),
            coalesced: with(self.coalesced, other.coalesced),
            batches: with(self.batches, other.batches),
            batch_keys: with(self.batch_keys, other.batch_keys),
            failed_loads: with(self.failed_loads, other.failed_loads),
            stale_served: with(self.stale_served, other.stale_served),
            expired: with(self.expired, other.expired),
            evicted: with(self.evicted, other.evicted),
        }
    }
}

impl Sum for Figures {
    /// The totals of several nodes.
    fn sum<I: Iterator<Item = Figures>>(all: I) -> Figures {
        all.fold(Figures::default(), |sum, one| sum.combine(one, |sum, one| sum + one))
    }
}

impl Sub for Figures {
    type Output = Figures;

    /// The difference to `earlier`. If a counter was reset in between and is now lower, its
    /// difference is zero.
    fn sub(self, earlier: Figures) -> Figures {
        self.combine(earlier, u64::saturating_sub)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_between_two_readings_counts_as_zero() {
        let earlier = Figures { commands: 10, batches: 2, batch_keys: 9, ..Figures::default() };
        let later = Figures { commands: 3, batches: 4, batch_keys: 17, ..Figures::default() };
        let between = later - earlier;
        assert_eq!((between.commands, between.batches), (0, 2));
        assert_eq!(between.keys_per_batch(), 4.0);
    }
}
