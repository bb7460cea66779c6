//! Assigns slots to nodes: a pure function of the nodes and of the present placement, so that every
//! node computes the same result.
//!
//! The consistent-hash [`ring`](crate::ring) defines which nodes a slot prefers. But the nodes'
//! points on the ring are spread unevenly, so some nodes would get more slots than their share. The
//! number of a node's slots therefore needs a bound. A plain ring with bounded loads (V. Mirrokni
//! et al., "Consistent Hashing with Bounded Loads", SODA 2018) moves slots unnecessarily whenever
//! the bound changes: up to 4 % of all slots in simulations of small clusters. Therefore slots keep
//! their owners while every node has its share of slots, within a small tolerance. The ring decides
//! which node gets a slot that no node stores. It also decides which slots a new node takes from
//! nodes with too many. A new node gets its share, and nothing else moves.
//!
//! If the owner of a slot is gone, one of its replicas becomes the owner, because it has the data.
//! Replicas are spread over as many zones as possible, each on a node of its own.
//!
//! Instead, a cluster can have all slots on one owner ([`assign_together`]).

mod owners;
mod quota;
mod replicas;
mod together;

use std::collections::{BTreeSet, HashMap};

use arrayvec::ArrayVec;

use crate::ring::Ring;
use crate::slot::SLOT_COUNT;
use crate::slots::{Holders, MAX_COPIES, NodeNumber, SlotTable};
use crate::topology::NodeId;

pub use together::assign_together;

/// A node to which slots may be assigned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssignableNode {
    pub number: NodeNumber,
    pub id: NodeId,
    /// The node's capacity relative to other nodes, in thousandths.
    pub weight: u32,
    /// The availability zone, if it is known.
    pub zone: Option<String>,
    /// False if the node is down or shutting down. It may get its slots back when it returns.
    pub is_up: bool,
}

/// Returns the placement that follows `previous`. Each slot is stored on `copies` nodes, or on all
/// nodes if there are fewer. If no node has a weight above 0, no slot has an owner.
pub fn assign(previous: &SlotTable, nodes: &[AssignableNode], copies: usize) -> SlotTable {
    if nodes.iter().all(|node| node.weight == 0) {
        return SlotTable::vacant();
    }
    let candidates = Candidates::new(nodes);
    let present = candidates.placements(previous);
    let owners = owners::choose(&candidates, &present);
    let replicas = replicas::choose(&candidates, &present, &owners, copies.clamp(1, MAX_COPIES) - 1);
    SlotTable::new(|slot| candidates.holders(owners[usize::from(slot)], &replicas[usize::from(slot)]))
}

/// Nodes of one slot, as indexes of [`Candidates`].
type Nodes = ArrayVec<usize, MAX_COPIES>;

/// The present placement of one slot.
struct Placement {
    /// The nodes that store the slot and are candidates: the owner first, if it is one of them.
    nodes: Nodes,
    has_owner: bool,
}

/// All nodes that may store slots, and their ring. The methods identify a node by its index in
/// `nodes`.
struct Candidates<'s> {
    nodes: &'s [AssignableNode],
    ring: Ring,
    /// The number of slots that each node should own.
    shares: Vec<usize>,
    /// The zone of each node, as a number: the index of the first node in that zone.
    zones: Vec<Option<Zone>>,
    /// The zones of the nodes on the ring, each once.
    ring_zones: Vec<Option<Zone>>,
}

type Zone = usize;

impl<'s> Candidates<'s> {
    fn new(nodes: &'s [AssignableNode]) -> Self {
        let ring = Ring::new(nodes.iter().map(|node| (&node.id, node.weight)));
        let weights: Vec<_> = nodes.iter().map(|node| node.weight).collect();
        let zone_of = |node: &AssignableNode| {
            node.zone.as_ref().map(|zone| (0..).zip(nodes).find(|(_, other)| other.zone.as_ref() == Some(zone)))
        };
        let zones: Vec<_> = nodes.iter().map(|node| zone_of(node).flatten().map(|(first, _)| first)).collect();
        let on_ring = zones.iter().zip(nodes).filter(|(_, node)| node.weight > 0).map(|(zone, _)| *zone);
        let ring_zones = BTreeSet::from_iter(on_ring).into_iter().collect();
        Candidates { nodes, ring, shares: quota::shares(&weights, usize::from(SLOT_COUNT)), zones, ring_zones }
    }

    fn placements(&self, table: &SlotTable) -> Vec<Placement> {
        let index: HashMap<_, _> = self.nodes.iter().enumerate().map(|(index, node)| (node.number, index)).collect();
        let present = |(_, holders): (u16, &Holders)| Placement {
            nodes: holders.iter().filter_map(|number| index.get(number).copied()).collect(),
            has_owner: holders.first().is_some_and(|owner| index.contains_key(owner)),
        };
        table.iter().map(present).collect()
    }

    fn holders(&self, owner: usize, replicas: &[usize]) -> Holders {
        std::iter::once(&owner).chain(replicas).map(|node| self.nodes[*node].number).collect()
    }

    /// Sorts the slots by their preference for a node, the strongest first.
    fn by_preference(&self, node: usize, slots: impl Iterator<Item = u16>) -> Vec<u16> {
        let mut slots: Vec<_> = slots.filter_map(|slot| Some((self.ring.distance(slot, node)?, slot))).collect();
        slots.sort_unstable();
        slots.into_iter().map(|(_, slot)| slot).collect()
    }
}

#[cfg(test)]
mod tests;
