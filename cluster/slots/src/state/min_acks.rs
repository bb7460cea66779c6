//! `--min-acks`: the number of nodes, including the owner, that must have a write before it is
//! acknowledged.

use super::ClusterState;
use crate::release::levels;

/// With fewer copies, writes would stop whenever one node is away.
const COPIES_FOR_TWO_ACKS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MinAcks {
    /// Two if the cluster can do without one of a slot's nodes, and otherwise one.
    Auto,
    Exactly(u8),
}

impl MinAcks {
    /// The number that applies in this state. It can exceed the number of members.
    pub fn in_cluster(self, state: &ClusterState) -> u8 {
        match self {
            MinAcks::Exactly(acks) => acks,
            MinAcks::Auto if state.wanted_copies() >= COPIES_FOR_TWO_ACKS && state.level() >= levels::TWO_ACKS => 2,
            MinAcks::Auto => 1,
        }
    }

    /// True if the number rises when the upgrade is finished.
    pub fn awaits_upgrade(self, state: &ClusterState) -> bool {
        self == MinAcks::Auto && state.wanted_copies() >= COPIES_FOR_TWO_ACKS && state.level() < levels::TWO_ACKS
    }
}
