//! The removal of a member deletes its whole record, and lowers no cutoff.

use super::kept_copies::current;
use super::world::World;
use super::*;
use crate::release::Release;

/// Three members with one copy of each slot. Each has stored every kind of claim that it can while it is up.
fn cluster(level: Release) -> (World, Vec<NodeNumber>) {
    let mut world = World::new(1);
    world.apply(StateChange::raise_level(level));
    let numbers: Vec<_> = (0..3).map(|node| start(&mut world, node)).collect();
    (world, numbers)
}

fn start(world: &mut World, node: u32) -> NodeNumber {
    let number = world.start(current(node));
    world.settle();
    world.apply(StateChange::mark_snapshot(&current(node).id, SnapshotMark::Awaited));
    world.announce(number, &Announcement { min_acks: Some(1), ..Announcement::default() });
    claim_own_slots(world, number);
    number
}

fn claim_own_slots(world: &mut World, number: NodeNumber) {
    let own = world.state.slots().filter(|(_, slot)| slot.owner == Some(number));
    let claimed = own.map(|(slot, listed)| (slot, listed.owned_since)).collect();
    world.apply(StateChange::report_journal(number, &JournalReport { offered: world.state.epoch(), claimed }));
}

fn crash_and_remove(world: &mut World, number: NodeNumber) {
    world.crash(number);
    assert!(matches!(world.apply(StateChange::Remove { number }), Applied::Done { .. }));
}

fn cutoffs(state: &ClusterState) -> Vec<u64> {
    (0..SLOT_COUNT).map(|slot| state.records().cutoff(slot)).collect()
}

/// The stored facts whose names have the member's number or id.
fn facts_about(state: &ClusterState, member: &Member) -> Vec<String> {
    let (number, id) = (member.number.to_string(), member.description.id.as_str());
    let is_about = |name: &&str| name.split('/').nth(1).is_some_and(|item| item == number || item == id);
    state.facts.names().filter(is_about).map(str::to_owned).collect()
}

fn decoded(state: &ClusterState) -> ClusterState {
    postcard::from_bytes(&postcard::to_vec(state).unwrap()).unwrap()
}

#[test]
fn a_removal_deletes_the_whole_record_and_lowers_no_cutoff() {
    let (mut world, numbers) = cluster(Release::current());
    world.crash(numbers[2]);
    let (member, before) = (world.state.member(numbers[2]).unwrap().clone(), cutoffs(&world.state));
    assert_eq!(facts_about(&world.state, &member).len(), 5, "one of each kind");
    world.apply(StateChange::Remove { number: member.number });
    assert_eq!(facts_about(&world.state, &member), [""; 0]);
    assert_eq!(*world.state.record(member.number), MemberRecord::default());
    assert!(cutoffs(&world.state) == before);
    assert!(decoded(&world.state) == world.state);
}

#[test]
fn claims_that_are_committed_after_the_removal_leave_only_their_cutoffs() {
    let (mut world, numbers) = cluster(Release::current());
    let member = world.state.member(numbers[2]).unwrap().clone();
    crash_and_remove(&mut world, member.number);
    let epoch = world.state.epoch();
    let report = JournalReport { offered: epoch, claimed: [(7, epoch)].into() };
    world.apply(StateChange::report_journal(member.number, &report));
    world.apply(StateChange::mark_snapshot(&member.description.id, SnapshotMark::GivenUp));
    assert_eq!(facts_about(&world.state, &member), [""; 0]);
    assert_eq!(world.state.records().cutoff(7), epoch);
}

#[test]
fn replaced_members_do_not_add_facts() {
    let (mut world, mut numbers) = cluster(Release::current());
    let mut counts = Vec::new();
    for node in 3..9 {
        numbers.push(start(&mut world, node));
        let number = numbers.remove(0);
        world.apply(StateChange::Drain { number });
        world.settle();
        let before = cutoffs(&world.state);
        crash_and_remove(&mut world, number);
        assert!(cutoffs(&world.state) == before);
        counts.push(world.state.facts.names().count());
    }
    assert!(counts.iter().all(|count| *count == counts[0]), "{counts:?}");
}

#[test]
fn claims_of_removed_members_stay_until_the_last_member_has_upgraded() {
    let (mut world, numbers) = cluster(Release::OLDEST_PEER);
    let old = world.start(Description { version: "0.15.0".to_owned(), ..description(3) });
    world.settle();
    world.apply(StateChange::raise_level(Release::current()));
    let (member, before) = (world.state.member(numbers[2]).unwrap().clone(), cutoffs(&world.state));
    crash_and_remove(&mut world, member.number);
    assert_eq!(facts_about(&world.state, &member), ["current disk/3", "journal/3"]);
    assert!(decoded(&world.state) == world.state);

    assert_eq!(world.start(current(3)), old);
    assert_eq!(facts_about(&world.state, &member), [""; 0]);
    assert!(cutoffs(&world.state) == before);
}

#[test]
fn a_successor_inherits_nothing_about_members_or_epochs() {
    let (mut world, numbers) = cluster(Release::current());
    crash_and_remove(&mut world, numbers[2]);
    world.crash(numbers[1]);
    world.apply(StateChange::record([Subject::Losses.fact("1 1 1"), Subject::GroupsFile.fact("")]));
    world.apply(StateChange::record([Subject::Checkpoint.fact_about("wal", "0/1")]));
    let inherited: Vec<_> = world.state.facts().for_successor().map(|fact| fact.name).collect();
    assert_eq!(inherited, [Subject::Level.name(Release::current()), "wal".to_owned()]);
}
