//! The feature level: the release whose formats the cluster may use.
//!
//! While a cluster is being upgraded, it may have nodes of two releases. So a node uses a new
//! format or command only after the level has risen. The first command that needs a higher level
//! raises it, if no older node is left.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_cluster::state::{Applied, Placement, StateChange};
use forebay_cluster::{ClusterState, Release};

use super::LocalMember;
use crate::base::error::CommandError;

/// The level of lists, sets, sorted sets and transactions, and of several changes in one
/// replication record.
pub const COLLECTIONS: Release = Release::new(0, 3);

/// The level of streams, pub/sub, scripts and functions.
pub const MESSAGING: Release = Release::new(0, 6);

/// The level of users, snapshots, deadlines of hash fields, and the commands that came with them.
pub const MOVING_IN: Release = Release::new(0, 8);

/// The level of reads at replicas ([`crate::replication::read_leases`]).
pub const READ_LEASES: Release = Release::new(0, 9);

/// The level of rosters, and of parts with folded captures ([`crate::cache::freshness::parts`]).
pub const ROSTERS: Release = Release::new(0, 10);

/// The level at which owners send their times of day, and huge values in pieces.
const PIECES: Release = Release::new(0, 11);

/// The level of the change table in Postgres. Its release has also added horizons and audits.
pub const HORIZONS: Release = Release::new(0, 12);

/// The level of named sets of groups, keys with arrays, and `as = "rows"`. Its release can suspend
/// groups.
pub const SETS: Release = Release::new(0, 13);

/// The level of pending writes that name their [sources](forebay_journal::sources).
pub const SOURCES: Release = Release::new(0, 14);

/// The longest wait until this node has received the state with the new level.
const AGREED: Duration = Duration::from_secs(4);

impl LocalMember {
    /// True if all nodes understand what this release has added. The level never falls.
    #[inline]
    pub fn has_level(&self, level: Release) -> bool {
        self.level.load() >= level
    }

    /// Uses the formats that `state` allows from now on.
    pub fn follow_level(&self, state: &ClusterState) {
        if state.members().next().is_some() {
            self.replication.sends_together.fetch_or(state.level() >= COLLECTIONS, Relaxed);
            let _unchanged = self.level.fetch_update(|level| (state.level() > level).then(|| state.level()));
        }
        self.replication.sends_joint.store(state.level() >= Placement::SINCE, Relaxed);
        self.replication.sends_thinned.store(state.level() >= READ_LEASES, Relaxed);
        self.replication.clocks.are_sent.store(state.level() >= PIECES, Relaxed);
        self.replication.sends_pieces.store(state.level() >= PIECES, Relaxed);
        self.replication.is_together.store(state.placement() == Placement::Together, Relaxed);
    }

    /// Raises the cluster's feature level, so that this node may run `command`.
    ///
    /// # Errors
    /// When a node of the cluster is older, or the cluster does not agree.
    pub async fn raise_level(&self, level: Release, command: &str) -> Result<(), CommandError> {
        let mut states = self.membership.state();
        require_release(&states.borrow(), level, command)?;
        let is_agreed = match self.membership.propose(StateChange::raise_level(level)).await {
            Ok(Applied::Refused(_)) | Err(_) => false,
            Ok(_) => {
                let has_level = states.wait_for(|state| state.level() >= level);
                tokio::time::timeout(AGREED, has_level).await.is_ok_and(|state| state.is_ok())
            }
        };
        if !is_agreed {
            return Err(CommandError::Down);
        }
        self.follow_level(&states.borrow());
        Ok(())
    }
}

/// Checks that all members run the release that `command` needs.
///
/// # Errors
/// When a member is older.
pub fn require_release(state: &ClusterState, level: Release, command: &str) -> Result<(), CommandError> {
    let Some(member) = state.oldest_member().filter(|member| member.release() < level) else { return Ok(()) };
    let (id, version) = (&member.description.id, &member.description.version);
    let subject = match level {
        COLLECTIONS => "lists, sets, sorted sets and transactions need".to_owned(),
        _ => format!("'{command}' needs"),
    };
    Err(format!(
        "ERR {subject} version {level} or later on all nodes, and node {id} has version {version}: upgrade it first"
    )
    .into())
}
