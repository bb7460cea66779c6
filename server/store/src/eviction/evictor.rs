//! Eviction across the store: picks a shard (a part of the store with a lock of its own) at random,
//! evicts a few of its entries, and picks the next shard. Shards with more entries are picked more
//! often.

use smallvec::SmallVec;

use super::{AccessContext, EvictionObserver, EvictionPolicy, EvictionScope};
use crate::UnixMillis;
use crate::encoded::LentEntry;
use crate::garbage::Garbage;
use crate::locking::ShardCell;
use crate::store::Store;
use crate::walk::pick_by_weight;

/// Maximum number of entries that one shard evicts in a row. With this many, the cost of picking
/// and locking a shard is negligible, and the lock is still released soon.
pub(super) const MAX_IN_A_ROW: usize = 16;
/// In a small store, a shard evicts fewer entries in a row, so that all shards stay about equally
/// large. The limit is the mean number of entries per shard, divided by this constant.
const ENTRIES_PER_ROW: usize = 64;
/// When a shard is picked, a due entry counts as much as this many other entries. (An entry is due
/// when its [probation](super::probation) has ended.) So shards that receive new entries are picked
/// often, and these entries are soon compared with older ones. Shards without new entries are still
/// picked sometimes.
const DUE_WEIGHT: usize = 1024;
/// A step gives up after this many shards in a row without an eviction. The next step tries again.
const MAX_FAILED_TRIES: usize = 32;
/// `allkeys-lrfu` evicts persistent keys only if the keys with a deadline have at most one part in
/// this many of the memory limit.
const VOLATILE_SHARE: u64 = 10;

/// The result of one step of eviction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EvictStep {
    /// The number of evicted entries.
    pub evicted: usize,
    /// How many of them had no deadline, and were not loaded from the origin.
    pub persistent: usize,
    /// About how many bytes they had.
    pub bytes: usize,
    /// True if no entry is left in the scope.
    pub exhausted: bool,
}

impl EvictStep {
    /// True if the step should end early, because its caller may have enough room by now.
    pub(super) fn has_freed_much(&self) -> bool {
        self.bytes >= LentEntry::HUGE
    }
}

impl Store {
    /// The keys among which the policy chooses at present, with a memory limit of `limit` bytes.
    pub fn key_scope(&self, limit: u64) -> Option<EvictionScope> {
        match self.settings().policy() {
            EvictionPolicy::AllKeysLrfu if self.bytes(EvictionScope::Volatile) > limit / VOLATILE_SHARE => {
                Some(EvictionScope::Volatile)
            }
            policy => policy.key_scope(),
        }
    }

    /// True if an entry in [`EvictionScope::Loaded`] is left.
    #[inline]
    pub fn has_loaded_entries(&self) -> bool {
        self.bytes(EvictionScope::Loaded) > 0
    }

    /// Evicts up to `budget` loaded entries, or keys if there is no loaded entry. Call it again as
    /// long as memory is short. `random` must return 64 random bits.
    pub fn evict_step(&self, now: UnixMillis, budget: usize, random: &mut impl FnMut() -> u64) -> EvictStep {
        let scope = if self.has_loaded_entries() { EvictionScope::Loaded } else { EvictionScope::Keys };
        self.evict_step_with(scope, now, budget, random, &mut ())
    }

    /// As [`Self::evict_step`], for the entries in `scope` that the policy allows, and with an observer.
    pub fn evict_step_with(
        &self,
        scope: EvictionScope,
        now: UnixMillis,
        budget: usize,
        random: &mut impl FnMut() -> u64,
        observer: &mut impl EvictionObserver,
    ) -> EvictStep {
        let mut step = EvictStep::default();
        let policy = self.settings().policy();
        let scope = match policy.key_scope() {
            _ if scope == EvictionScope::Loaded => scope,
            Some(allowed) => {
                if allowed.includes(scope) {
                    scope
                } else {
                    allowed
                }
            }
            None => return EvictStep { exhausted: true, ..step },
        };
        let context = AccessContext { now, settings: self.settings(), seed: 0 };
        let mut failed_tries = 0;
        while step.evicted < budget && !step.has_freed_much() && failed_tries < MAX_FAILED_TRIES {
            let Some(picked) = self.pick_shard(scope, random()) else {
                step.exhausted = true;
                return step;
            };
            // Declared before the lock, so that large evicted values are freed after the lock has
            // been released.
            let mut garbage = Garbage::default();
            let mut shard = self.cells()[picked.shard].lock();
            shard.update_trial(policy, picked.mean_entries, &context);
            let (before, in_a_row) = (step.evicted, picked.in_a_row.min(budget - step.evicted));
            shard.evict(scope, in_a_row, &context, &mut step, &mut garbage, observer);
            failed_tries = if step.evicted > before { 0 } else { failed_tries + 1 };
        }
        step
    }

    /// `None` if there is no entry in the scope.
    fn pick_shard(&self, scope: EvictionScope, draw: u64) -> Option<PickedShard> {
        let held: SmallVec<usize, 64> = self.cells().iter().map(|cell| cell.evictable(scope)).collect();
        let weight = |(cell, held): (&ShardCell, &usize)| if *held == 0 { 0 } else { held + cell.due() * DUE_WEIGHT };
        let shard = pick_by_weight(draw, self.cells().iter().zip(&held).map(weight));
        // `pick_by_weight` may find no shard if other threads change the weights meanwhile. Then
        // the first shard with evictable entries is picked.
        let shard = shard.or_else(|| held.iter().position(|held| *held > 0))?;
        let mean_entries = held.iter().sum::<usize>() / held.len();
        // Each eviction decides whether one due entry stays. So `due` evictions decide on all of
        // them.
        let in_a_row = match self.cells()[shard].due() {
            0 => mean_entries / ENTRIES_PER_ROW,
            due => due,
        };
        // Evictions alternate between the scopes. A trial must not begin anew each time.
        let mean_entries = self.cells().iter().map(ShardCell::entries).sum::<usize>() / held.len();
        Some(PickedShard { shard, in_a_row: in_a_row.clamp(1, MAX_IN_A_ROW), mean_entries })
    }
}

/// The shard to evict from, and how many entries.
struct PickedShard {
    shard: usize,
    /// Maximum number of entries to evict before the next shard is picked.
    in_a_row: usize,
    /// The mean number of entries per shard.
    mean_entries: usize,
}

#[cfg(test)]
mod tests;
