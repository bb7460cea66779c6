//! Derives the topologies of consecutive states.

use super::Topology;
use crate::slots::NodeNumber;
use crate::state::ClusterState;

/// Derives each topology from the previous one, so that a move of a few slots costs little.
#[derive(Debug, Default)]
pub struct TopologyBuilder {
    last: Option<(ClusterState, Option<NodeNumber>, Topology)>,
}

impl TopologyBuilder {
    /// Returns the same as [`Topology::of`].
    pub fn build(&mut self, state: &ClusterState, here: Option<NodeNumber>) -> Topology {
        let topology = match self.last.take() {
            Some((old, was_here, mut topology)) if was_here == here && state.shares_members_and_target(&old) => {
                for slot in state.changed_slots(&old) {
                    topology.update_slot(state, slot);
                }
                (topology.epoch, topology.placement) = (state.epoch(), state.placement());
                topology
            }
            _ => Topology::of(state, here),
        };
        self.last = Some((state.clone(), here, topology.clone()));
        topology
    }
}
