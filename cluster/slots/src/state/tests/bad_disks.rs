//! Slots leave bad disks, and only for good ones.

use super::kept_copies::current;
use super::world::World;
use super::*;
use crate::release::Release;

fn cluster(level: Release, copies: u8, placement: Placement) -> (World, Vec<NodeNumber>) {
    let mut world = World::new(copies);
    world.apply(StateChange::begin(level, placement));
    let mut numbers: Vec<_> = (0..3).map(|node| world.start(current(node))).collect();
    world.settle();
    numbers.sort_by_key(|number| world.state.slot(0).owner != Some(*number));
    (world, numbers)
}

/// `stops_raft` is `None` for a disk that works.
fn announce(world: &mut World, number: NodeNumber, stops_raft: Option<bool>) {
    let fault = stops_raft.map(|stops_raft| DiskFault { reason: "it hangs".to_owned(), stops_raft });
    world.apply(StateChange::disk_fault(number, world.incarnation(number), fault.as_ref()));
    assert_eq!(world.state.disk_fault(world.state.member(number).expect("a member")), fault);
}

fn owned_by(world: &World, number: NodeNumber) -> usize {
    world.state.slots().filter(|(_, slot)| slot.owner == Some(number)).count()
}

fn should_step_down(world: &World, number: NodeNumber) -> bool {
    world.state.should_step_down(world.state.member(number).expect("a member"))
}

#[test]
fn slots_move_to_good_disks_stay_without_one_and_return() {
    for placement in [Placement::Spread, Placement::Together] {
        let (mut world, numbers) = cluster(Release::current(), 3, placement);
        let before = owned(&world.state);
        for number in &numbers[..2] {
            announce(&mut world, *number, Some(false));
            world.settle();
            assert_eq!(owned_by(&world, *number), 0);
            assert!(placement == Placement::Spread || owned(&world.state).contains(&SLOT_COUNT.into()));
        }
        announce(&mut world, numbers[2], Some(false));
        assert!(world.to_do().is_empty() && !world.state.can_leave_bad_disk(0));
        assert_eq!(owned_by(&world, numbers[2]), usize::from(SLOT_COUNT));
        numbers.iter().for_each(|number| announce(&mut world, *number, None));
        world.settle();
        assert_eq!(owned(&world.state), before);
    }
}

#[test]
fn a_leaving_owner_hands_over_although_all_other_disks_are_bad() {
    let (mut world, numbers) = cluster(Release::current(), 3, Placement::Together);
    numbers[1..].iter().for_each(|number| announce(&mut world, *number, Some(false)));
    world.apply(StateChange::Leave { number: numbers[0], incarnation: world.incarnation(numbers[0]) });
    world.settle();
    assert_eq!(owned_by(&world, numbers[0]), 0);
    assert!(owned(&world.state).contains(&SLOT_COUNT.into()), "one node owns all slots");
}

#[test]
fn a_member_without_a_raft_log_steps_down_only_if_good_disks_have_its_slots() {
    for (copies, steps_down) in [(1, false), (3, true)] {
        let (mut world, numbers) = cluster(Release::current(), copies, Placement::Spread);
        announce(&mut world, numbers[0], Some(false));
        assert!(!should_step_down(&world, numbers[0]));
        announce(&mut world, numbers[0], Some(true));
        assert_eq!(should_step_down(&world, numbers[0]), steps_down);
        numbers[1..].iter().for_each(|number| announce(&mut world, *number, Some(false)));
        assert!(!should_step_down(&world, numbers[0]));
    }
}

#[test]
fn no_slot_moves_for_a_bad_disk_until_the_upgrade_is_finished() {
    let (mut world, numbers) = cluster(Release::OLDEST_PEER, 3, Placement::Spread);
    announce(&mut world, numbers[0], Some(true));
    assert!(world.to_do().is_empty() && !should_step_down(&world, numbers[0]));
    world.apply(StateChange::raise_level(Release::current()));
    world.settle();
    assert_eq!(owned_by(&world, numbers[0]), 0);
}
