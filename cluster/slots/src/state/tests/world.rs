//! Simulated nodes, without a network. They propose the changes that owners and replicas propose:
//! `Synced`, `HandOver` and `Report`.

use std::collections::BTreeMap;

use super::*;

/// The state and the running processes.
pub(super) struct World {
    pub(super) state: ClusterState,
    /// The incarnation of each running node.
    pub(super) running: BTreeMap<NodeNumber, Incarnation>,
    last_incarnation: u64,
}

impl World {
    pub(super) fn new(copies: u8) -> World {
        World { state: new_state(copies), running: BTreeMap::new(), last_incarnation: 0 }
    }

    /// A settled cluster of `nodes` nodes.
    pub(super) fn settled(nodes: u32, copies: u8) -> World {
        let mut world = World::new(copies);
        (0..nodes).for_each(|node| {
            world.start(description(node));
        });
        world.settle();
        world
    }

    /// Starts a process of the node with this description.
    pub(super) fn start(&mut self, description: Description) -> NodeNumber {
        let incarnation = self.next_incarnation();
        match self.state.apply(StateChange::Join { description, incarnation }) {
            Applied::Joined { number, .. } => {
                self.running.insert(number, incarnation);
                number
            }
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn next_incarnation(&mut self) -> Incarnation {
        self.last_incarnation += 1;
        Incarnation(self.last_incarnation)
    }

    pub(super) fn restart(&mut self, number: NodeNumber) {
        let description = self.state.member(number).expect("a member").description.clone();
        assert_eq!(self.start(description), number);
    }

    pub(super) fn incarnation(&self, number: NodeNumber) -> Incarnation {
        self.state.member(number).expect("a member").incarnation
    }

    /// Ends the process, and has the cluster declare it down.
    pub(super) fn crash(&mut self, number: NodeNumber) {
        self.running.remove(&number);
        let incarnation = self.incarnation(number);
        self.apply(StateChange::Down { number, incarnation });
    }

    pub(super) fn apply(&mut self, change: StateChange) -> Applied {
        self.state.apply(change)
    }

    pub(super) fn announce(&mut self, number: NodeNumber, announcement: &Announcement) {
        self.apply(StateChange::announce(number, self.incarnation(number), announcement));
    }

    /// Lets all nodes work until nothing is left to do.
    pub(super) fn settle(&mut self) {
        for _ in 0..20 {
            let changes = self.to_do();
            if changes.is_empty() {
                assert!(self.state.is_settled(), "the state is not settled, but no node has anything to do");
                return;
            }
            changes.into_iter().for_each(|change| {
                self.apply(change);
            });
        }
        panic!("the state does not settle");
    }

    /// The changes that the running nodes would propose now.
    pub(super) fn to_do(&self) -> Vec<StateChange> {
        // A running process may no longer be a member.
        let is_member = |number: NodeNumber, incarnation: Incarnation| {
            self.state.member(number).is_some_and(|member| member.incarnation == incarnation)
        };
        let running = self.running.iter().filter(|(number, incarnation)| is_member(**number, **incarnation));
        running.flat_map(|(number, _)| self.to_do_by(*number)).collect()
    }

    pub(super) fn to_do_by(&self, number: NodeNumber) -> Vec<StateChange> {
        let (state, epoch, incarnation) = (&self.state, self.state.epoch(), self.incarnation(number));
        let mut changes = Vec::new();
        for (holder, fed) in state.to_sync(number) {
            let slots: SlotSet = fed.iter().filter(|slot| state.slot(*slot).syncing.contains(&holder)).collect();
            if !slots.is_empty() && self.running.contains_key(&holder) {
                let incarnation = self.incarnation(holder);
                changes.push(StateChange::Synced { number: holder, incarnation, slots, epoch });
            }
        }
        for (to, slots) in state.handovers(number) {
            changes.push(StateChange::HandOver { from: number, to, slots, epoch });
        }
        let is_asked = |slot: &u16| state.slot(*slot).replicas.contains(&number) && !state.has_reported(*slot, number);
        let positions: Vec<_> = state.orphaned().filter(is_asked).map(|slot| (slot, position(slot, number))).collect();
        if !positions.is_empty() {
            changes.push(StateChange::Report { number, incarnation, positions, epoch });
        }
        changes
    }
}

/// The position of a replica. Some replicas lag a little.
fn position(slot: u16, number: NodeNumber) -> Position {
    Position { epoch: 1, sequence: u64::from((u32::from(slot) * 7 + number.0) % 3) }
}
