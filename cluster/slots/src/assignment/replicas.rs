//! Chooses the replicas of each slot.

use std::collections::BTreeMap;

use arrayvec::ArrayVec;

use super::quota::{Loads, shares};
use super::{Candidates, Nodes, Placement, Zone};
use crate::slot::SLOT_COUNT;
use crate::slots::MAX_COPIES;
use crate::state::SlotSet;
use crate::steps;

/// The replicas of each slot, without its owner: `copies` of them, or fewer if there are not enough
/// other nodes.
pub(super) fn choose(
    candidates: &Candidates<'_>,
    present: &[Placement],
    owners: &[usize],
    copies: usize,
) -> Vec<Nodes> {
    let weights: Vec<_> = candidates.nodes.iter().map(|node| node.weight).collect();
    let eligible = weights.iter().filter(|weight| **weight > 0).count();
    let copies = copies.min(eligible.saturating_sub(1));
    let loads = Loads::new(shares(&weights, copies * usize::from(SLOT_COUNT)));
    let replicas = vec![Nodes::new(); owners.len()];
    let mut choice = Choice { candidates, owners, copies, replicas, loads, with_room: BTreeMap::new() };
    choice.keep(present);
    choice.count_room();
    choice.add_missing();
    choice.spread_over_zones();
    choice.fill_underused_nodes();
    choice.replicas
}

struct Choice<'c, 's> {
    candidates: &'c Candidates<'s>,
    owners: &'c [usize],
    copies: usize,
    replicas: Vec<Nodes>,
    loads: Loads,
    /// The number of nodes in each zone that have room for another replica.
    with_room: BTreeMap<Option<Zone>, usize>,
}

impl Choice<'_, '_> {
    fn keep(&mut self, present: &[Placement]) {
        for (slot, present) in (0..SLOT_COUNT).zip(present) {
            let owner = self.owners[usize::from(slot)];
            let is_replica = |node: &usize| *node != owner && self.candidates.nodes[*node].weight > 0;
            let kept: Nodes = present.nodes.iter().copied().filter(is_replica).take(self.copies).collect();
            kept.iter().for_each(|node| self.loads.add(*node));
            self.replicas[usize::from(slot)] = kept;
        }
    }

    fn count_room(&mut self) {
        for node in self.loads.nodes().filter(|node| self.loads.has_room(*node)) {
            *self.with_room.entry(self.candidates.zones[node]).or_default() += 1;
        }
    }

    /// Changes a node's load, and keeps [`Self::with_room`] up to date.
    fn change_load(&mut self, node: usize, change: fn(&mut Loads, usize)) {
        let had_room = self.loads.has_room(node);
        change(&mut self.loads, node);
        let with_room = self.with_room.entry(self.candidates.zones[node]).or_default();
        *with_room = *with_room + usize::from(self.loads.has_room(node)) - usize::from(had_room);
    }

    fn add_missing(&mut self) {
        for slot in 0..SLOT_COUNT {
            while self.replicas[usize::from(slot)].len() < self.copies {
                let Some(taker) = self.taker(slot) else { break };
                self.change_load(taker, Loads::add);
                self.replicas[usize::from(slot)].push(taker);
            }
        }
    }

    /// The node for the slot's next replica. Nodes in a zone that does not store the slot yet come
    /// first. Among these, nodes with room come first, then the slot's preference decides.
    fn taker(&self, slot: u16) -> Option<usize> {
        let zones = self.zones(slot);
        let is_new = |zone: &Option<Zone>| zone.is_none_or(|zone| !zones.contains(&zone));
        let in_new_zone = self.best_taker(slot, is_new);
        in_new_zone.or_else(|| self.best_taker(slot, |_| true))
    }

    /// Among the nodes that lack the slot and whose zone `is_fit` accepts, the first one with room.
    /// If none has room, the first one.
    fn best_taker(&self, slot: u16, is_fit: impl Fn(&Option<Zone>) -> bool) -> Option<usize> {
        let fit_zones = || self.candidates.ring_zones.iter().filter(|zone| is_fit(zone));
        // A search in vain would visit all nodes, so the zones are checked first.
        fit_zones().next()?;
        let may_find_room = fit_zones().any(|zone| self.with_room.get(zone).is_some_and(|nodes| *nodes > 0));
        let is_taker = |node: &usize| is_fit(&self.candidates.zones[*node]) && !self.holds(slot, *node);
        let mut takers = self.candidates.ring.preferences(slot).filter(is_taker);
        let first = takers.next()?;
        if !may_find_room {
            return Some(first);
        }
        Some(std::iter::once(first).chain(takers).find(|node| self.loads.has_room(*node)).unwrap_or(first))
    }

    /// If two nodes of a slot are in the same zone, and another zone does not store the slot, one
    /// of the two is replaced by a node of that zone.
    fn spread_over_zones(&mut self) {
        for slot in 0..SLOT_COUNT {
            while let Some((index, taker)) = self.better_spread(slot) {
                self.give(slot, index, taker);
            }
        }
    }

    /// The index of a replica that shares its zone with another node of the slot, and a node in a
    /// new zone to replace it.
    fn better_spread(&self, slot: u16) -> Option<(usize, usize)> {
        let index = self.replicas[usize::from(slot)].iter().rposition(|node| self.shares_zone(slot, *node))?;
        let zones = self.zones(slot);
        let taker = self.best_taker(slot, |zone| zone.is_some_and(|zone| !zones.contains(&zone)))?;
        Some((index, taker))
    }

    fn shares_zone(&self, slot: u16, node: usize) -> bool {
        let Some(zone) = self.candidates.zones[node] else { return false };
        self.holders(slot).any(|other| other != node && self.candidates.zones[other] == Some(zone))
    }

    /// Nodes with far too few replicas take some from nodes with too many, unless a slot would then
    /// be spread over fewer zones.
    fn fill_underused_nodes(&mut self) {
        // For each zone, the slots that may have a replica to give to a node of this zone. No node
        // rises above its quota here. So a slot without one gets none until its own nodes change.
        let mut offered = BTreeMap::new();
        for taker in self.loads.nodes() {
            if self.loads.is_underused(taker) {
                let slots = offered.entry(self.candidates.zones[taker]).or_insert_with(SlotSet::all);
                *slots = slots.iter().filter(|slot| self.giver(*slot, taker).is_some()).collect();
                let taken = self.fill(taker, slots);
                for slots in offered.values_mut() {
                    slots.extend(taken.iter().copied());
                }
            }
        }
    }

    /// Returns the slots of which the taker has got a replica.
    fn fill(&mut self, taker: usize, offered: &SlotSet) -> Vec<u16> {
        let (others, mut taken) = (offered.iter().filter(|slot| !self.holds(*slot, taker)), Vec::new());
        for slot in self.candidates.by_preference(taker, others) {
            if !self.loads.is_below_quota(taker) {
                break;
            }
            if let Some(index) = self.giver(slot, taker) {
                self.give(slot, index, taker);
                taken.push(slot);
            }
        }
        taken
    }

    /// The index of the replica that the taker can replace. The replica's node is above its quota,
    /// and the slot is still spread over as many zones afterwards.
    fn giver(&self, slot: u16, taker: usize) -> Option<usize> {
        steps::count();
        let zone = self.candidates.zones[taker];
        let loses_zone = |giver: usize| self.candidates.zones[giver] != zone && !self.shares_zone(slot, giver);
        let duplicates_zone = |giver: usize| {
            self.holders(slot).any(|other| other != giver && zone.is_some() && self.candidates.zones[other] == zone)
        };
        let replicas = &self.replicas[usize::from(slot)];
        replicas
            .iter()
            .position(|giver| self.loads.is_above_quota(*giver) && !(loses_zone(*giver) && duplicates_zone(*giver)))
    }

    fn give(&mut self, slot: u16, index: usize, taker: usize) {
        let giver = std::mem::replace(&mut self.replicas[usize::from(slot)][index], taker);
        self.change_load(giver, Loads::remove);
        self.change_load(taker, Loads::add);
    }

    fn holders(&self, slot: u16) -> impl Iterator<Item = usize> {
        let replicas = self.replicas[usize::from(slot)].iter();
        std::iter::once(&self.owners[usize::from(slot)]).chain(replicas).copied()
    }

    fn holds(&self, slot: u16, node: usize) -> bool {
        self.holders(slot).any(|holder| holder == node)
    }

    fn zones(&self, slot: u16) -> ArrayVec<Zone, MAX_COPIES> {
        self.holders(slot).filter_map(|node| self.candidates.zones[node]).collect()
    }
}
