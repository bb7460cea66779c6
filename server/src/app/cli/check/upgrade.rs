//! The findings of `forebay check` for a node that an earlier release has run.

use std::fs;

use forebay_cluster::{ClusterState, Release};
use forebay_origin::Diagnostic;

use crate::app::config::Config;
use crate::app::start::data_files::RELEASE_FILE;
use crate::base::memory;
use crate::core::key_limit::share_of;

/// The reason why this release cannot join the running cluster.
pub(super) fn obstacle(state: &ClusterState) -> Option<Diagnostic> {
    let last = Release::OLDEST_PEER;
    let is_refused = state.has_outdated_level() && state.serving_before(Release::current()).next().is_some();
    is_refused.then(|| {
        let problem = format!("the cluster has not finished its upgrade to version {last}");
        let hint = format!("run version {last} on all members, and then `forebay cluster finish-upgrade`");
        Diagnostic::unplaced("--join, --discover", problem, hint)
    })
}

/// The writes that the defaults of this release refuse, and that the last release accepted.
pub(super) fn refusals(config: &Config, state: Option<&ClusterState>) -> Option<Diagnostic> {
    let stored = || Some(Release::of(&fs::read_to_string(config.identity.data_dir.as_ref()?.join(RELEASE_FILE)).ok()?));
    state.map(ClusterState::level).or_else(stored).filter(|level| *level < Release::current())?;
    if config.maxmemory == 0 {
        let megabytes = share_of(memory::limit_for(0)) >> 20;
        let problem = format!("after the upgrade, writes get OOM if clients' keys fill {megabytes} MB of this machine");
        return Some(Diagnostic::unplaced(
            "--maxmemory",
            problem,
            "compare this with `used_memory` in INFO, or set a limit",
        ));
    }
    config.maxmemory_policy.is_none().then(|| {
        let problem = "after the upgrade, a full node answers OOM instead of evicting keys without a TTL";
        Diagnostic::unplaced("--maxmemory-policy", problem, "set allkeys-lrfu if all keys are only cached values")
    })
}
