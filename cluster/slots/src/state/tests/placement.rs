//! The placement `together`: all slots have the same owner and the same replicas.

use super::world::World;
use super::*;
use crate::release::levels;

/// A settled cluster of four nodes, with all slots on one owner.
fn together(copies: u8) -> World {
    let mut world = World::settled(4, copies);
    world.apply(StateChange::raise_level(levels::PLACEMENT_TOGETHER));
    world.apply(StateChange::place(Placement::Together));
    world.settle();
    world
}

/// The owner and the replicas, which must be the same for all slots.
fn holders(state: &ClusterState) -> (NodeNumber, Vec<NodeNumber>) {
    let of = |slot: u16| {
        let mut replicas = state.slot(slot).replicas.to_vec();
        replicas.sort_unstable();
        (state.slot(slot).owner.expect("the state is settled"), replicas)
    };
    assert!((0..SLOT_COUNT).all(|slot| of(slot) == of(0)), "the slots have several owners");
    of(0)
}

#[test]
fn one_node_owns_all_slots_until_it_fails_or_leaves() {
    let mut world = together(3);
    let (first, replicas) = holders(&world.state);
    assert_eq!(replicas.len(), 2);

    world.start(description(4));
    world.settle();
    assert_eq!(holders(&world.state), (first, replicas.clone()), "a new node changes nothing");

    world.crash(first);
    world.settle();
    let (second, _) = holders(&world.state);
    assert!(replicas.contains(&second), "a replica becomes the owner");
    world.restart(first);
    world.settle();
    assert_eq!(holders(&world.state).0, second, "a node that returns does not take the slots back");

    let incarnation = world.incarnation(second);
    world.apply(StateChange::Leave { number: second, incarnation });
    world.settle();
    let (third, _) = holders(&world.state);
    assert_ne!(third, second);
    world.restart(second);

    world.apply(StateChange::Drain { number: third });
    world.settle();
    let (last, replicas) = holders(&world.state);
    assert!(last != third && !replicas.contains(&third));
}

#[test]
fn the_replica_that_is_ahead_in_one_slot_takes_over_all() {
    for ahead in 0..2 {
        let mut world = World::new(3);
        world.apply(StateChange::begin(levels::BACKLOG, Placement::Together));
        for node in 0..3 {
            world.start(Description { version: "0.15.0".to_owned(), ..description(node) });
        }
        world.settle();
        let (owner, replicas) = holders(&world.state);
        world.crash(owner);
        for number in replicas.iter().copied() {
            let position =
                |slot| Position { epoch: 1, sequence: 1 + u64::from(slot == 7 && number == replicas[ahead]) };
            let positions = (0..SLOT_COUNT).map(|slot| (slot, position(slot))).collect();
            let (incarnation, epoch) = (world.incarnation(number), world.state.epoch());
            world.apply(StateChange::Report { number, incarnation, positions, epoch });
        }
        assert!(world.state.slots().all(|(_, slot)| slot.owner == Some(replicas[ahead])));
        assert_eq!(world.state.slot(7).syncing[..], [replicas[1 - ahead]]);
        world.settle();
        assert_eq!(holders(&world.state).0, replicas[ahead]);
    }
}

#[test]
fn slots_that_were_together_are_spread_again() {
    let mut world = together(3);
    world.apply(StateChange::place(Placement::Spread));
    world.settle();
    let owned = owned(&world.state);
    assert!(owned.iter().all(|owned| *owned >= 4_000), "{owned:?}");
}

#[test]
fn replicas_are_in_other_availability_zones_than_the_owner() {
    let mut world = World::new(2);
    world.apply(StateChange::raise_level(levels::PLACEMENT_TOGETHER));
    for (node, zone) in [(0, "a"), (1, "a"), (2, "b")] {
        world.start(Description { zone: Some(zone.to_owned()), ..description(node) });
        world.apply(StateChange::place(Placement::Together));
        world.settle();
    }
    let (owner, replicas) = holders(&world.state);
    let zone = |number| world.state.member(number).and_then(|member| member.description.zone.clone());
    assert_ne!(zone(owner), zone(replicas[0]));
}

/// All nodes must compute the same target, and nodes before release 0.4 know only one placement.
#[test]
fn slots_are_placed_together_when_all_nodes_can_do_it() {
    let mut world = World::settled(2, 2);
    let old = Description { version: "0.3.0".to_owned(), ..description(2) };
    let number = world.start(old.clone());
    world.apply(StateChange::raise_level(levels::PLACEMENT_TOGETHER));
    world.apply(StateChange::place(Placement::Together));
    world.settle();
    assert_eq!(world.state.placement(), Placement::Spread);
    assert_eq!(world.start(Description { version: "0.4.0".to_owned(), ..old }), number);
    world.settle();
    assert_eq!(world.state.placement(), Placement::Together);
    holders(&world.state);
}
