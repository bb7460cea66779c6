//! Records the applied events for the console.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use forebay_feed::FeedChange;
use forebay_origin::GroupUsage;

use super::EventHandler;
use crate::base::telemetry::commits::AppliedCommit;

impl EventHandler {
    pub(super) fn record(&self, change: &FeedChange, applied: AppliedCommit, arrived: Instant) {
        if change.affected.is_empty() {
            return;
        }
        // The database's clock may be ahead, so the time since the arrival is the lower limit.
        let delay = change.committed_at.and_then(|at| at.elapsed().ok()).unwrap_or_default().max(arrived.elapsed());
        let (transaction, tables) = (change.xid.map(|xid| xid.0), owned(&change.tables));
        self.add_to_log(AppliedCommit { transaction, tables, delay_us: delay.as_micros() as u64, ..applied });
    }

    pub(super) fn record_gap(&self, groups: &[Arc<str>], reason: String) {
        self.add_to_log(AppliedCommit { whole_groups: owned(groups), gap: Some(reason), ..AppliedCommit::default() });
    }

    pub(super) fn record_invalidation(&self, names: &BTreeSet<String>) {
        let Some(groups) = self.driver.cache.served_groups() else { return };
        for usage in names.iter().filter_map(|name| groups.usage_of(name)) {
            usage.invalidated_whole.fetch_add(1, Relaxed);
        }
    }

    /// Counts a commit of `table` that invalidates the whole group.
    pub(super) fn record_cause(&self, group: &Arc<str>, table: Option<&Arc<str>>) {
        let cache = &self.driver.cache;
        let (Some(origin), Some(table)) = (&cache.origin, table) else { return };
        let usage = || origin.groups().usage_of(group).map(GroupUsage::read).unwrap_or_default();
        cache.freshness.emptied.count([group, table].map(Arc::clone), usage);
    }

    fn add_to_log(&self, commit: AppliedCommit) {
        let cache = &self.driver.cache;
        cache.core.telemetry.commits.add(AppliedCommit { at_ms: cache.core.clock.unix_millis(), ..commit });
    }
}

fn owned(names: &[Arc<str>]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}
