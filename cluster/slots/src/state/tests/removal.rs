//! Only spare members may be removed without an operator.

use super::kept_copies::current;
use super::world::World;
use super::*;
use crate::release::Release;

/// A settled cluster, and the owner of slot 0, which has crashed.
fn after_a_crash(nodes: u32, copies: u8) -> (World, NodeNumber) {
    let mut world = World::new(copies);
    world.apply(StateChange::raise_level(Release::current()));
    for node in 0..nodes {
        let number = world.start(current(node));
        world.announce(number, &Announcement { min_acks: Some(1), ..Announcement::default() });
    }
    world.settle();
    let number = world.state.slot(0).owner.unwrap();
    world.crash(number);
    (world, number)
}

#[test]
fn a_lost_member_is_spare_once_its_replacement_has_all_its_slots() {
    let (mut world, dead) = after_a_crash(3, 3);
    world.settle();
    assert!(!world.state.can_do_without(dead));
    world.apply(StateChange::Lose { number: dead });
    assert!(!world.state.is_spare(dead), "two nodes cannot store three copies");
    let replacement = world.start(current(3));
    assert!(world.state.can_do_without(dead));
    assert!(!world.state.is_spare(dead), "the replacement is still empty");
    world.settle();
    assert!(world.state.is_spare(dead));
    assert!(!world.state.is_spare(replacement));
}

#[test]
fn a_member_with_a_last_copy_is_not_spare_even_after_the_wait_has_ended() {
    let (mut world, dead) = after_a_crash(3, 1);
    let incarnation = world.incarnation(dead);
    world.apply(StateChange::Lose { number: dead });
    assert!(!world.state.is_spare(dead), "slots wait for it");
    world.apply(StateChange::GiveUp { number: dead, incarnation });
    world.settle();
    assert!(world.state.is_settled() && !world.state.is_spare(dead), "its disk may have pending writes");
}

#[test]
fn no_member_is_spare_at_a_level_that_counts_no_losses() {
    let mut world = World::settled(3, 1);
    let dead = world.state.slot(0).owner.unwrap();
    world.crash(dead);
    world.apply(StateChange::Lose { number: dead });
    world.settle();
    assert_eq!(world.state.losses().total, 0);
    assert!(world.state.is_settled() && !world.state.is_spare(dead));
}

#[test]
fn a_loss_that_a_member_has_seen_does_not_keep_it() {
    let (mut world, dead) = after_a_crash(3, 1);
    world.apply(StateChange::Remove { number: dead });
    world.settle();
    let number = world.state.slot(0).owner.unwrap();
    let seen_losses = Some(world.state.losses().total);
    world.apply(StateChange::Drain { number });
    world.settle();
    assert!(!world.state.is_spare(number));
    world.announce(number, &Announcement { seen_losses, ..Announcement::default() });
    assert!(world.state.is_spare(number));
}

#[test]
fn a_state_from_before_a_join_proves_no_removal() {
    let (mut world, dead) = after_a_crash(3, 3);
    assert!(!world.state.has_removed(dead) && !world.state.has_removed(NodeNumber(4)));
    world.apply(StateChange::Remove { number: dead });
    assert!(world.state.has_removed(dead));
}
