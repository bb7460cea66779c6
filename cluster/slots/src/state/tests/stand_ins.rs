//! Nodes that shut down pass their last copies on.

use super::kept_copies::current;
use super::world::World;
use super::*;
use crate::release::Release;

fn cluster(nodes: u32, copies: u8, placement: Placement) -> (World, Vec<NodeNumber>) {
    let mut world = World::new(copies);
    world.apply(StateChange::begin(Release::current(), placement));
    let numbers = (0..nodes).map(|node| world.start(current(node))).collect();
    world.settle();
    (world, numbers)
}

fn leave(world: &mut World, number: NodeNumber) {
    world.apply(StateChange::Leave { number, incarnation: world.incarnation(number) });
}

#[test]
fn half_of_the_nodes_can_leave_at_once_and_get_their_slots_back() {
    for (copies, placement) in [1, 2, 3].into_iter().flat_map(|it| [(it, Placement::Spread), (it, Placement::Together)])
    {
        let (mut world, numbers) = cluster(6, copies, placement);
        numbers[..3].iter().for_each(|number| leave(&mut world, *number));
        assert!(numbers[..3].iter().any(|number| world.state.depends_on(*number)));
        for _ in 0..5 {
            world.to_do().into_iter().for_each(|change| drop(world.apply(change)));
        }
        for number in &numbers[..3] {
            assert!(!world.state.depends_on(*number) && world.state.last_copies_of(*number).is_empty());
        }
        numbers[..3].iter().for_each(|number| world.crash(*number));
        let fewest = world.state.slots().map(|(_, slot)| slot.holders().count()).min();
        assert_eq!(fewest, Some(if copies == 3 { 2 } else { 1 }), "{copies} copies, {placement:?}");
        numbers[..3].iter().for_each(|number| world.restart(*number));
        world.settle();
        assert_eq!(world.state.losses().total, 0);
    }
}

#[test]
fn the_restart_of_one_node_copies_no_slot_that_has_a_replica() {
    for copies in [2, 3] {
        let (mut world, numbers) = cluster(5, copies, Placement::Spread);
        leave(&mut world, numbers[0]);
        assert!(world.state.slots().all(|(_, slot)| slot.syncing.is_empty()));
    }
}
