//! The groups without a write strategy, in which a client's write hides a row.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use super::Origin;
use crate::group::WriteStrategy;
use crate::group::served::Served;

/// A group whose keys are not written to the database.
#[derive(Debug)]
pub struct CacheOnlyGroup(Arc<Served>);

impl Origin {
    /// The group of `key`, if it has no write strategy.
    pub fn cache_only_group(&self, key: &[u8]) -> Option<CacheOnlyGroup> {
        let groups = self.groups.load();
        let served = groups.served(groups.matches(key)?.group)?;
        (served.rules.group.write == WriteStrategy::None).then(|| CacheOnlyGroup(Arc::clone(served)))
    }
}

impl CacheOnlyGroup {
    pub fn name(&self) -> &str {
        self.0.name()
    }

    /// As [`crate::GroupConfig::read_only`].
    pub fn read_only(&self) -> Option<bool> {
        self.0.rules.group.read_only
    }

    /// The setting that allows the writes that hide the group's rows.
    pub fn opt_in(&self) -> &'static str {
        if self.0.rules.group.kind.is_of_table() { "--tables-read-only=false" } else { "read_only = false" }
    }

    /// Counts a write that has hidden a row, and returns the new count.
    pub fn count_write(&self) -> u64 {
        *self.0.load.counters.last_hiding_write.lock() = Some(Instant::now());
        self.0.load.counters.hiding_writes.fetch_add(1, Relaxed) + 1
    }

    /// Counts a write that was refused, because the group is read-only.
    pub fn count_refusal(&self) {
        self.0.load.counters.refused_hiding_writes.fetch_add(1, Relaxed);
    }
}
