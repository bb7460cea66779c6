//! The feature level: the release whose formats the cluster may use.
//!
//! While a cluster is being upgraded, it may have nodes of two releases. So a node uses a new
//! format only after the level has risen. [`levels`] lists the features.

use std::sync::atomic::Ordering::Relaxed;

use forebay_cluster::state::Placement;
use forebay_cluster::{ClusterState, Release, levels};

use super::LocalMember;
use crate::base::error::CommandError;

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
        self.replication.clocks.are_sent.store(level >= levels::OWNER_CLOCKS, Relaxed);
        self.replication.sends_pieces.store(level >= levels::SYNC_IN_PIECES, Relaxed);
        self.replication.asks_for_syncs.store(level >= levels::APPEND_ONLY_LOG, Relaxed);
        self.replication.backlog.is_on.store(level >= levels::BACKLOG, Relaxed);
        self.replication.sends_batches.store(level >= levels::BACKLOG, Relaxed);
        self.replication.is_together.store(state.placement() == Placement::Together, Relaxed);
    }
}

/// Checks that all members run the release that `command` needs.
///
/// # Errors
/// When a member is older.
pub fn require_release(state: &ClusterState, level: Release, command: &str) -> Result<(), CommandError> {
    let Some(member) = state.oldest_member().filter(|member| member.release() < level) else { return Ok(()) };
    let (id, version) = (&member.description.id, &member.description.version);
    Err(format!(
        "ERR '{command}' needs version {level} or later on all nodes, and node {id} has version {version}: upgrade it first"
    )
    .into())
}
