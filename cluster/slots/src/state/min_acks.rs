//! `--min-acks`: the number of nodes, including the owner, that must have a write before it is
//! acknowledged.

use super::ClusterState;
use crate::release::levels;

/// With fewer copies, writes would stop whenever one node is away.
const COPIES_FOR_TWO_ACKS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MinAcks {
    /// Two with at least three members and copies, and otherwise one. A drained member counts until
    /// it is removed, so that maintenance makes no write less safe.
    Auto,
    Exactly(u8),
}

impl MinAcks {
    /// The number that applies in this state. It can exceed the number of members.
    pub fn in_cluster(self, state: &ClusterState) -> u8 {
        match self {
            MinAcks::Exactly(acks) => acks,
            MinAcks::Auto if is_large_enough(state) && state.level() >= levels::TWO_ACKS => 2,
            MinAcks::Auto => 1,
        }
    }

    /// True if the number rises when the upgrade is finished.
    pub fn awaits_upgrade(self, state: &ClusterState) -> bool {
        self == MinAcks::Auto && is_large_enough(state) && state.level() < levels::TWO_ACKS
    }
}

fn is_large_enough(state: &ClusterState) -> bool {
    state.copies().min(state.members().count()) >= COPIES_FOR_TWO_ACKS
}
