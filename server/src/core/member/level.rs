//! The feature level: the release whose formats the cluster may use.
//!
//! While a cluster is being upgraded, it may have nodes of two releases. So a node uses a new
//! format only after the level has risen. [`forebay_cluster::levels`] lists the features.

use std::sync::atomic::Ordering::Relaxed;

use forebay_cluster::state::Placement;
use forebay_cluster::{ClusterState, Release, levels};

use super::LocalMember;

impl LocalMember {
    /// True if all nodes understand what this release has added. The level never falls.
    #[inline]
    pub fn has_level(&self, level: Release) -> bool {
        self.level.load() >= level
    }

    /// Uses the formats that `state` allows from now on.
    pub fn follow_level(&self, state: &ClusterState) {
        let level = state.level();
        if state.members().next().is_some() {
            let _unchanged = self.level.fetch_update(|known| (level > known).then_some(level));
        }
        self.replication.has_huge_effects.store(self.has_level(levels::HUGE_EFFECTS), Relaxed);
        self.replication.is_together.store(state.placement() == Placement::Together, Relaxed);
    }
}
