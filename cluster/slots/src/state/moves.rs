//! The work that a state requires of the owners of slots: to send data to other nodes, and to hand
//! slots over.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::time::Duration;

use super::{ClusterState, Slot, SlotSet};
use crate::slots::NodeNumber;
use crate::steps;

/// The bounds of [`ClusterState::sync_pause`], and its growth with each member. Writes that lack a
/// replica wait up to four seconds, so the longest pause stays well below that.
const SHORTEST_SYNC_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_SYNC_PAUSE: Duration = Duration::from_millis(500);
const SYNC_PAUSE_PER_MEMBER: Duration = Duration::from_millis(20);

/// Clusters up to this size have the shortest pause.
const SMALL_CLUSTER: usize = 3;

impl ClusterState {
    /// True if no slot has to be moved, synced or given an owner.
    pub fn is_settled(&self) -> bool {
        let owned = LazyCell::new(|| self.owned());
        let count = |number| owned.get(&number).copied().unwrap_or_default();
        let avoided = self.avoided_disks();
        self.slots().all(|(number, slot)| {
            let wanted = self.target.holders(number);
            let is_wanted = |holder: NodeNumber| wanted.contains(&holder);
            slot.owner.is_some()
                && slot.syncing.is_empty()
                && slot.holders().all(is_wanted)
                && self.next_owner(number, slot, &avoided, count).is_none()
        })
    }

    /// The slots that `from` owns and should hand over now, grouped by their next owner.
    pub fn handovers(&self, from: NodeNumber) -> Vec<(NodeNumber, SlotSet)> {
        // Only an owner that gives up its slots needs the counts.
        let owned = LazyCell::new(|| self.owned());
        let avoided = self.avoided_disks();
        let mut handovers = BTreeMap::<_, SlotSet>::new();
        for (number, slot) in self.slots().filter(|(_, slot)| slot.owner == Some(from)) {
            let count = |number| owned.get(&number).unwrap_or(&0) + handovers.get(&number).map_or(0, SlotSet::len);
            if let Some(to) = self.next_owner(number, slot, &avoided, count) {
                handovers.entry(to).or_default().insert(number);
            }
        }
        handovers.into_iter().collect()
    }

    /// The slots whose changes `owner` has to send to other nodes, grouped by receiving node. A
    /// slot's changes go to its replicas and to its syncing nodes.
    pub fn to_sync(&self, owner: NodeNumber) -> Vec<(NodeNumber, SlotSet)> {
        let mut to_send = BTreeMap::<_, SlotSet>::new();
        for (number, slot) in self.slots().filter(|(_, slot)| slot.owner == Some(owner)) {
            for holder in slot.replicas.iter().chain(&slot.syncing) {
                to_send.entry(*holder).or_default().insert(number);
            }
        }
        to_send.into_iter().collect()
    }

    /// An owner's pause between two proposals of `Synced`. Replicas that become complete during the
    /// pause share a proposal. Every member applies every proposal, and all owners propose during a
    /// join. So the pause grows with the members, which bounds the cluster's changes per second.
    pub fn sync_pause(&self) -> Duration {
        let further = u32::try_from(self.members.len().saturating_sub(SMALL_CLUSTER)).unwrap_or(u32::MAX);
        (SHORTEST_SYNC_PAUSE + SYNC_PAUSE_PER_MEMBER * further).min(LONGEST_SYNC_PAUSE)
    }

    /// The replica to which the owner should hand the slot over now. `count` returns the number of
    /// slots that a member owns. The `avoided` members have [bad disks](super::bad_disks).
    fn next_owner(
        &self,
        number: u16,
        slot: &Slot,
        avoided: &[NodeNumber],
        count: impl Fn(NodeNumber) -> usize,
    ) -> Option<NodeNumber> {
        let owner = slot.owner?;
        let is_ready = |number: &NodeNumber| slot.replicas.contains(number) && self.is_up(*number);
        let wanted = self.target.holders(number);
        // The next node of the target takes the place of a planned owner with a bad disk.
        let is_good = |number: &NodeNumber| !avoided.contains(number);
        let substitute = || wanted.iter().find(|number| is_good(number) && self.is_up(**number));
        let planned = wanted.first().filter(|first| is_good(first)).or_else(substitute);
        if let Some(planned) = planned.filter(|planned| **planned != owner && is_ready(planned)) {
            return Some(*planned);
        }
        if self.is_up(owner) && !is_good(&owner) {
            let takers = slot.replicas.iter().copied().filter(|number| is_ready(number) && is_good(number));
            return takers.min_by_key(|number| (!wanted.contains(number), *number));
        }
        // Here, the planned owner has the slot already, or is not ready for it. If the present
        // owner is up, it keeps the slot in two cases: the target (the planned placement) names
        // it as owner or replica, or the planned owner is up and still syncing.
        let stays =
            self.is_up(owner) && (wanted.contains(&owner) || wanted.first().is_none_or(|first| self.is_up(*first)));
        if stays {
            return None;
        }
        // Here, the owner is `Up`, `Leaving` or `Draining`. Only an owner that is leaving or
        // draining hands a slot to a replica that the target does not name, or that has a bad disk.
        let is_fit = |number: &NodeNumber| {
            is_ready(number) && (wanted.contains(number) && is_good(number) || !self.is_up(owner))
        };
        let takers = slot.replicas.iter().copied().filter(is_fit);
        // Slots that must go to a bad disk all go to the same one, which the placement `together` needs.
        let load = |number: &NodeNumber| if is_good(number) { count(*number) } else { 0 };
        takers.min_by_key(|number| (!is_good(number), !wanted.contains(number), load(number), *number))
    }

    /// The number of slots that each member owns.
    fn owned(&self) -> BTreeMap<NodeNumber, usize> {
        let mut counts = BTreeMap::new();
        for owner in self.slots().filter_map(|(_, slot)| slot.owner) {
            steps::count();
            *counts.entry(owner).or_default() += 1;
        }
        counts
    }
}
