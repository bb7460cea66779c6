//! The errors of a wait for commits.

use std::time::Duration;

use forebay_origin::length;
use serde::{Deserialize, Serialize};

/// The reason why a commit may not have taken effect. The text is the error for the client. The
/// feed leader sends the value to other nodes as JSON, so the names must stay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SyncError {
    #[error("ERR no group has invalidated_by, so no feed reports the database's commits")]
    NoFeed,
    /// The cluster learns queries, but has had nothing to follow at this epoch. The commits have taken effect
    /// when all nodes have reached it.
    #[error("CLUSTERDOWN some nodes have not reached epoch {epoch}")]
    NothingCached { epoch: u64 },
    #[error(
        "ERR group \"{group}\" has the feed kafka, which cannot tell whether it has all commits: use the feed wal or \
         notify, or call FOREBAY.INVALIDATE after the commit"
    )]
    Kafka { group: String },
    /// The commits have taken effect in all other groups.
    #[error("ORIGINERR the change feed cannot follow the tables of {}: {reason}", named(groups))]
    Unfollowed { groups: Vec<String>, reason: String },
    #[error("ORIGINDOWN the change feed {feed} is down: {reason}")]
    FeedDown { feed: String, reason: String },
    #[error(
        "ORIGINDOWN the database's commits have not taken effect within {}: see the feed's state and lag in INFO forebay",
        length(*.0)
    )]
    Late(Duration),
    #[error("CLUSTERDOWN the node that reads the change feed cannot be reached")]
    NoLeader,
    #[error("ERR this node cannot read the feed leader's answer: check that all nodes run the same release")]
    UnreadableAnswer,
}

/// The most groups that an error names. With `--tables`, there can be thousands.
const MOST_NAMED: usize = 3;

fn named(groups: &[String]) -> String {
    let names: Vec<String> = groups.iter().take(MOST_NAMED).map(|group| format!("\"{group}\"")).collect();
    match groups.len() {
        1 => format!("group {}", names[0]),
        ..=MOST_NAMED => format!("the groups {}", names.join(", ")),
        all => format!("the groups {} and {} more", names.join(", "), all - MOST_NAMED),
    }
}
