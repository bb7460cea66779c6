//! The placement `together`: all slots have the same owner and the same replicas.

use std::cmp::Reverse;

use super::AssignableNode;
use crate::slots::{Holders, MAX_COPIES, NodeNumber, SlotTable};

/// Returns the planned placement. `planned` is the present one. `held` lists the nodes that have
/// all data of each slot now, the owner first.
///
/// The node that owns the most slots now is the planned owner. So an owner keeps its slots until it
/// fails or leaves, and it does not get them back afterwards, because each change of the owner
/// makes requests wait. A replica stays on its node, also while the node is restarted, unless it
/// can be in another availability zone than the rest.
pub fn assign_together(planned: &SlotTable, held: &SlotTable, nodes: &[AssignableNode], copies: usize) -> SlotTable {
    let candidates: Vec<_> = nodes.iter().map(|node| Candidate::new(node, planned, held)).collect();
    let mut holders = Holders::new();
    let Some(owner) = candidates.iter().max_by_key(|candidate| candidate.as_owner()) else {
        return SlotTable::vacant();
    };
    let mut chosen = vec![owner];
    while chosen.len() < copies.clamp(1, MAX_COPIES) {
        let is_free = |candidate: &&Candidate<'_>| chosen.iter().all(|node| node.number() != candidate.number());
        let is_in_new_zone = |candidate: &Candidate<'_>| {
            let zone = candidate.node.zone.as_ref();
            zone.is_none() || chosen.iter().all(|node| node.node.zone.as_ref() != zone)
        };
        let free = candidates.iter().filter(is_free);
        let Some(replica) = free.max_by_key(|candidate| (is_in_new_zone(candidate), candidate.as_replica())) else {
            break;
        };
        chosen.push(replica);
    }
    holders.extend(chosen.into_iter().map(Candidate::number));
    SlotTable::new(|_| holders.clone())
}

/// A node, and the number of slots that it has now or should have.
struct Candidate<'n> {
    node: &'n AssignableNode,
    owned: usize,
    held: usize,
    planned: usize,
    /// The node's place among the planned nodes of the first slot.
    rank: usize,
}

impl<'n> Candidate<'n> {
    fn new(node: &'n AssignableNode, planned: &SlotTable, held: &SlotTable) -> Self {
        let count = |table: &SlotTable| table.iter().filter(|(_, holders)| holders.contains(&node.number)).count();
        Candidate {
            node,
            owned: held.iter().filter(|(_, holders)| holders.first() == Some(&node.number)).count(),
            held: count(held),
            planned: count(planned),
            rank: planned.holders(0).iter().position(|number| *number == node.number).unwrap_or(usize::MAX),
        }
    }

    fn number(&self) -> NodeNumber {
        self.node.number
    }

    /// The candidate with the highest value becomes the owner.
    fn as_owner(&self) -> impl Ord + use<> {
        (self.node.is_up, self.owned, self.held, Reverse(self.rank), Reverse(self.number()))
    }

    /// The candidates with the highest values become replicas.
    fn as_replica(&self) -> impl Ord + use<> {
        (self.planned, self.held, Reverse(self.rank), Reverse(self.number()))
    }
}
