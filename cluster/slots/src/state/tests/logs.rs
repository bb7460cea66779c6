//! A slot that has lost several nodes waits for append-only logs.

use super::kept_copies::current;
use super::world::World;
use super::*;
use crate::release::Release;

fn cluster(min_acks: u8) -> (World, Vec<NodeNumber>) {
    cluster_of(3, min_acks)
}

/// A cluster whose nodes have logs, and the nodes of slot 0, the owner first.
fn cluster_of(copies: u8, min_acks: u8) -> (World, Vec<NodeNumber>) {
    let mut world = World::new(copies);
    world.apply(StateChange::raise_level(Release::current()));
    for description in (0..3).map(current) {
        let number = world.start(description.clone());
        world.apply(StateChange::mark_snapshot(&description.id, SnapshotMark::Awaited));
        let min_acks = Some(min_acks.into());
        world.announce(number, &Announcement { append_only: Some(true), min_acks, ..Announcement::default() });
    }
    world.settle();
    let holders = world.state.slot(0).holders().collect();
    (world, holders)
}

fn report(world: &mut World, number: NodeNumber, sequence: u64, slots: SlotSet) {
    let positions = slots.iter().map(|slot| (slot, Position { epoch: 1, sequence })).collect();
    let (incarnation, epoch) = (world.incarnation(number), world.state.epoch());
    world.apply(StateChange::Report { number, incarnation, positions, epoch });
}

#[test]
fn the_last_replica_waits_for_one_of_the_two_crashed_nodes() {
    for returning in [0, 1] {
        let (mut world, holders) = cluster(2);
        holders[..2].iter().for_each(|number| world.crash(*number));
        report(&mut world, holders[2], 7, [0].into_iter().collect());
        assert_eq!(world.state.slot(0).owner, None);
        world.restart(holders[returning]);
        assert!(world.state.slots_waiting_for(holders[returning]).contains(0));
        report(&mut world, holders[returning], 8, [0].into_iter().collect());
        assert_eq!(world.state.slot(0).owner, Some(holders[returning]));
    }
}

#[test]
fn a_failover_waits_for_no_log_while_enough_replicas_remain_or_one_ack_suffices() {
    for (min_acks, crashed) in [(2, 1), (3, 2), (1, 2)] {
        let (mut world, holders) = cluster(min_acks);
        holders[..crashed].iter().for_each(|number| world.crash(*number));
        holders[crashed..].iter().for_each(|number| report(&mut world, *number, 7, [0].into_iter().collect()));
        assert!(world.state.slot(0).owner.is_some(), "{min_acks} acks");
    }
}

/// All nodes crash, the owner last. Those that are not in `lost_disks` return with the data of slot 0.
/// True if the cluster counts a loss when it serves that slot again.
fn counts_loss_after_blackout(copies: u8, min_acks: u8, lost_disks: usize) -> bool {
    let (mut world, holders) = cluster_of(copies, min_acks);
    let others = world.state.members().map(|member| member.number).filter(|number| !holders.contains(number));
    let members: Vec<_> = holders.iter().copied().chain(others).collect();
    members.iter().rev().for_each(|number| world.crash(*number));
    members[lost_disks..].iter().for_each(|number| world.restart(*number));
    members[..lost_disks].iter().for_each(|number| drop(world.apply(StateChange::Remove { number: *number })));
    let before = world.state.losses().total;
    members[lost_disks..].iter().for_each(|number| report(&mut world, *number, 7, [0].into_iter().collect()));
    assert!(world.state.slot(0).owner.is_some());
    world.state.losses().total > before
}

#[test]
fn a_slot_that_is_restored_from_an_outdated_disk_counts_as_a_loss() {
    assert!(counts_loss_after_blackout(1, 1, 1), "a former owner's disk");
    assert!(counts_loss_after_blackout(3, 1, 1), "a replica that failed before the owner");
}

#[test]
fn a_slot_that_is_restored_from_a_current_disk_is_no_loss() {
    for (copies, min_acks, lost_disks) in [(1, 1, 0), (3, 1, 0), (3, 2, 0), (3, 2, 1)] {
        assert!(!counts_loss_after_blackout(copies, min_acks, lost_disks), "{copies} copies, {min_acks} acks");
    }
}

#[test]
fn a_disk_is_no_longer_current_when_its_slots_accept_writes() {
    let (mut world, holders) = cluster(2);
    world.crash(holders[0]);
    assert!(world.state.current_disks().may_include(holders[0], 0));
    holders[1..].iter().for_each(|number| report(&mut world, *number, 7, SlotSet::all()));
    assert!(holders.iter().all(|number| world.state.record(*number).current_disk.is_none()));
}
