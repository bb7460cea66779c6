//! The work of a change must depend on the slots that it affects, and not on all slots or on the
//! number of members. The tests count steps ([`crate::steps`]), so they need no clock.

use std::time::Duration;

use super::world::World;
use super::*;
use crate::steps;
use crate::topology::{Topology, TopologyBuilder};

const MEMBERS: u32 = 30;
const ZONES: u32 = 3;
const SLOTS: usize = SLOT_COUNT as usize;

fn in_zone(node: u32) -> Description {
    Description { zone: Some(format!("zone-{}", node % ZONES)), ..description(node) }
}

/// A settled cluster with three zones and three copies.
fn cluster() -> World {
    let mut world = World::new(3);
    for node in 0..MEMBERS {
        world.start(in_zone(node));
    }
    world.settle();
    world
}

fn first_zone() -> impl Iterator<Item = NodeNumber> {
    (1..=MEMBERS).step_by(ZONES as usize).map(NodeNumber)
}

#[test]
fn each_move_of_a_join_costs_steps_and_memory_only_for_its_own_slots() {
    let mut world = cluster();
    world.start(in_zone(MEMBERS));
    let (mut topologies, mut moves) = (TopologyBuilder::default(), 0);
    topologies.build(&world.state, None);
    while !world.state.is_settled() {
        for change in world.to_do() {
            let (StateChange::Synced { slots, .. } | StateChange::HandOver { slots, .. }) = change.clone() else {
                panic!("{change:?}")
            };
            let before = world.state.clone();
            assert!(steps::of(|| world.apply(change)) <= slots.len(), "apply");
            assert!(steps::of(|| topologies.build(&world.state, None)) <= slots.len(), "topology");
            assert_eq!(steps::of(|| world.state.handovers(NodeNumber(1))), 0, "handovers");
            assert!(world.state.slots.unshared(&before.slots).count() <= 64 * slots.len(), "copied slots");
            assert!(world.state.shares_members_and_target(&before));
            moves += 1;
        }
    }
    assert!(moves >= MEMBERS, "{moves}");
    assert_eq!(topologies.build(&world.state, None), Topology::of(&world.state, None));
}

#[test]
fn the_loss_of_a_zone_costs_few_steps_for_each_slot_and_member() {
    let mut world = cluster();
    let downs: Vec<_> = first_zone().map(|number| steps::of(|| world.crash(number))).collect();
    assert_eq!(
        downs.last(),
        Some(&(SLOTS + MEMBERS as usize)),
        "a `Down` finds the level, and settles the slots: {downs:?}"
    );
    assert!(world.state.fixed_point.is(&world.state.target, &world.state.assignable_nodes()));
    assert_eq!(steps::of(|| world.state.missed_members(3)), SLOTS);
    assert_eq!(world.state.missed_members(3), Vec::from_iter(first_zone()));
    assert_eq!(world.state.missed_members(2), []);
    for number in first_zone() {
        let steps = steps::of(|| world.apply(StateChange::Lose { number }));
        assert!(steps < MEMBERS as usize * SLOTS, "node {number}: {steps} steps");
    }
    // Now each slot has two copies in one zone, and there is no third zone to search for.
    let steps = steps::of(|| world.start(in_zone(MEMBERS + 1)));
    assert!(steps < 6 * SLOTS, "{steps} steps");
}

#[test]
fn a_snapshot_report_searches_no_other_reports_until_all_are_there() {
    let mut world = World::settled(8, 1);
    let members: Vec<_> = world.state.members().cloned().collect();
    for member in &members {
        world.apply(StateChange::mark_snapshot(&member.description.id, SnapshotMark::Awaited));
    }
    world.restart(NodeNumber(1));
    let positions: Vec<_> = world.state.lost_slots().map(|slot| (slot, Position::default())).collect();
    assert!(!positions.is_empty());
    for Member { number, .. } in &members[..members.len() - 1] {
        let (incarnation, epoch) = (world.incarnation(*number), world.state.epoch());
        let report = StateChange::Report { number: *number, incarnation, positions: positions.clone(), epoch };
        assert_eq!(steps::of(|| world.apply(report)), positions.len() + members.len() + 1);
    }
}

#[test]
fn owners_pause_longer_between_proposals_in_a_larger_cluster() {
    let (mut world, mut pauses) = (World::new(1), Vec::new());
    for node in 0..MEMBERS {
        world.start(Description { weight: 0, ..description(node) });
        pauses.push(world.state.sync_pause());
    }
    assert_eq!([pauses[0], pauses[2], pauses[9], pauses[29]], [20, 20, 160, 500].map(Duration::from_millis));
}
