//! The types and settings with which this crate uses openraft.

use std::fmt;
use std::sync::Arc;

use openraft::{Config, SnapshotPolicy};
use serde::{Deserialize, Serialize};

use super::timing::Timing;
use crate::slots::NodeNumber;
use crate::state::{Applied, ClusterId, StateChange};

openraft::declare_raft_types!(
    /// One leader in each term, as in the Raft paper, because leases depend on it.
    pub(super) Types:
        D = Command,
        R = Applied,
        NodeId = u64,
        Node = openraft::BasicNode,
        LeaderId = openraft::impls::leader_id_std::LeaderId<Self::Term, Self::NodeId>,
        AsyncRuntime = openraft::TokioRuntime,
);

pub(super) type Raft = openraft::Raft<Types, super::machine::Machine>;
pub(super) type Entry = openraft::alias::EntryOf<Types>;
pub(super) type LogId = openraft::alias::LogIdOf<Types>;
pub(super) type Vote = openraft::alias::VoteOf<Types>;
pub(super) type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
pub(super) type SnapshotMeta = openraft::alias::SnapshotMetaOf<Types>;
/// The content of the state machine, encoded with postcard.
pub(super) type Snapshot = openraft::alias::SnapshotOf<Types, Vec<u8>>;
pub(super) type Metrics = openraft::RaftMetrics<Types>;

/// The content of a log entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Command {
    /// The first command of a cluster.
    Form { cluster: ClusterId, copies: u8 },
    /// A change. `id` is drawn at random for the proposal. A proposer that did not learn the result
    /// sends the same proposal again. It is applied only once, and both times the answer is the
    /// same.
    Change { id: u64, change: StateChange },
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Command::Form { cluster, .. } => write!(f, "form {cluster}"),
            Command::Change { id, change } => write!(f, "{id:x}: {change:?}"),
        }
    }
}

/// A node makes a new snapshot after this many log entries. After a restart, it replays only the
/// entries since the last snapshot. A snapshot usually takes less than 400 kB.
const SNAPSHOT_EVERY: u64 = 1_000;
/// Entries that are kept after a snapshot, for followers that lag a little.
const KEPT_BEHIND_SNAPSHOT: u64 = 200;
/// The capacity of openraft's channels. Its default of 65,536 takes 28 MB.
const CHANNEL: u64 = 1_000;
/// A snapshot is sent as one message, which may take this long on a slow network.
const SNAPSHOT_TIMEOUT_MS: u64 = 10_000;

pub(super) fn config(timing: &Timing) -> Result<Arc<Config>, String> {
    let milliseconds = |duration: std::time::Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let config = Config {
        cluster_name: "forebay".to_owned(),
        // This is also the time limit of a heartbeat's answer, so it grows with the elections.
        heartbeat_interval: milliseconds(timing.heartbeat.max(timing.election_min / 2)),
        election_timeout_min: milliseconds(timing.election_min),
        election_timeout_max: milliseconds(timing.election_max),
        // The leader triggers its heartbeats itself (`leading`).
        enable_tick: false,
        enable_pre_vote: Some(true),
        // A former leader that restarts waits for an ordinary election, which begins with a pre-vote.
        // Otherwise its higher term would depose the present leader.
        enable_leader_restore: Some(false),
        install_snapshot_timeout: SNAPSHOT_TIMEOUT_MS,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY),
        max_in_snapshot_log_to_keep: KEPT_BEHIND_SNAPSHOT,
        api_channel_size: Some(CHANNEL),
        notification_channel_size: Some(CHANNEL),
        state_machine_channel_size: Some(CHANNEL),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| error.to_string())
}

/// A node's number as an openraft id.
pub(super) fn raft_id(number: NodeNumber) -> u64 {
    u64::from(number.0)
}

/// The node's number for an openraft id. It fits into 32 bits, because [`raft_id`] makes all ids.
pub(super) fn number_of(id: u64) -> NodeNumber {
    NodeNumber(u32::try_from(id).unwrap_or(u32::MAX))
}
