//! Scenes in which a disk is full, hangs or fails while its process lives.

use std::cell::Cell;
use std::time::Duration;

use forebay_cluster::MemberStatus;
use forebay_redis_tests::reply::Reply;
use tokio::time::sleep;

use super::disks::until;
use super::{SECOND, cast, is_leader, is_owner};
use crate::clients::{Clients, PADDED};
use crate::disk::{DiskFaults, FailingRead, Remains};
use crate::machine::Machine;
use crate::run::{World, fail, settle};
use crate::system::now;

/// The end of a fault that the scene ends itself.
const NEVER: Duration = Duration::MAX;

/// The time in which the slots must have left a bad disk.
const MOVE_LIMIT: Duration = Duration::from_secs(10);

const PAUSE: Duration = Duration::from_millis(100);

/// Selects a fault of a disk.
type Until = fn(&DiskFaults) -> &Cell<Duration>;

/// The owner's Raft log has its reserve, so the owner stays a member.
pub(super) async fn full_owner(world: &'static World, clients: &Clients) {
    let [owner, replica, _] = cast(world);
    move_away(owner, replica, clients, |disk| &disk.nearly_full_until).await;
    if is_down(world, owner) {
        fail("a node that could hand its slots over was declared down");
    }
    owner.disk.nearly_full_until.set(now());
}

/// The owner's Raft log hangs, too. A leader still sees its handover, and steps down only afterwards.
pub(super) async fn hung_owner(world: &'static World, clients: &Clients, leads: bool) {
    let [owner, replica, _] = cast(world);
    let leader = world.members().into_iter().find(|machine| is_leader(machine)).expect("a leader");
    let next = if leads { owner } else { replica };
    if leader.name != next.name {
        let (node, number) =
            (leader.node().expect("it runs"), next.node().and_then(|it| it.topology.load().number_here()));
        node.member().expect("a member").membership.hand_leadership_to(number.expect("a member")).await;
        until("the leader changes", || is_leader(next)).await;
        sleep(SECOND).await;
    }
    move_away(owner, replica, clients, |disk| &disk.hangs_until).await;
    until("the node without a Raft log is declared down", || is_down(world, owner)).await;
    sleep(SECOND).await;
    if !work(replica, clients).await || !is_down(world, owner) {
        fail("a node whose disk hangs disturbs the others");
    }
    owner.disk.hangs_until.set(now());
}

pub(super) async fn hung_disks(world: &'static World, clients: &Clients) {
    let [owner, replica, _] = cast(world);
    clients.add_job(replica.name).await;
    world.members().iter().for_each(|machine| machine.disk.hangs_until.set(NEVER));
    let end = now() + MOVE_LIMIT;
    while now() < end {
        work(replica, clients).await;
        if clients.call(replica.name, "GET archive:1").await != Reply::bulk("1") || !is_owner(owner) {
            fail("the owner serves no reads, although no other node has a better disk");
        }
    }
    if !clients.take_job(replica.name).await.is_error("MISCONF") {
        fail("a write is not refused, although all disks hang");
    }
    world.members().iter().for_each(|machine| machine.disk.hangs_until.set(now()));
}

/// With `always`, the replicas' disks stand in for the owner's. Then too few of them are left.
pub(super) async fn spare_disks(world: &'static World, clients: &Clients) {
    let [owner, replica, other] = cast(world);
    move_away(owner, replica, clients, |disk| &disk.hangs_until).await;
    owner.disk.hangs_until.set(now());
    settle(world).await;
    let [owner, replicas @ ..] = cast(world);
    replicas.iter().for_each(|machine| machine.disk.nearly_full_until.set(NEVER));
    // The replicas notice their disks only by this write, whose result is unknown.
    clients.add_job(other.name).await;
    if !clients.take_job(owner.name).await.is_error("MISCONF") {
        fail("a write is not refused, although too few disks can take it");
    }
    replicas.iter().for_each(|machine| machine.disk.nearly_full_until.set(now()));
}

/// Each slot has one copy, so the check of the ledgers notices a log that was cut.
pub(super) async fn read_errors(world: &'static World, clients: &Clients) {
    for (file, after) in [("appendonly.log", 0), ("snapshot.rdb", 0), ("snapshot.rdb", 1)] {
        let [owner, ..] = cast(world);
        if after > 0 {
            save_large_snapshot(owner, clients).await;
        }
        assert!(clients.post(owner.name).await);
        owner.disk.failing_read.set(Some(FailingRead { file, after, until: NEVER }));
        owner.crash(Remains::Written, Duration::ZERO);
        until("the read fails", || owner.disk.failing_read.get().is_none()).await;
        settle(world).await;
        if owner.node().expect("it runs").snapshots.damaged_files() > 0 {
            fail(format!("a read error of {file} counts as damage"));
        }
        // Each failed call drops a connection from before the crash.
        while clients.call(owner.name, "PING").await.is_error("UNSURE") {}
    }
}

/// A start needs several reads for this snapshot.
async fn save_large_snapshot(machine: &Machine, clients: &Clients) {
    for number in 0..30 {
        assert_eq!(clients.call(machine.name, &format!("SET padding{number} {PADDED}1")).await, Reply::ok());
    }
    assert_eq!(clients.call(machine.name, "SAVE").await, Reply::ok());
}

/// Takes jobs at `replica` until the owner's slots have left its bad disk. The fault lasts.
async fn move_away(owner: &'static Machine, replica: &'static Machine, clients: &Clients, until: Until) {
    clients.add_job(replica.name).await;
    until(&owner.disk).set(NEVER);
    let end = now() + MOVE_LIMIT;
    let has_moved = || {
        replica.node().is_some_and(|node| {
            let (topology, former) = (node.topology.load(), owner.node().expect("it runs").identity.node_id.clone());
            topology.owner_of(0).is_some_and(|owner| owner.id != former)
        })
    };
    while !(work(replica, clients).await && has_moved()) {
        if now() > end {
            fail("the slots stay on a bad disk");
        }
    }
}

fn is_down(world: &World, machine: &Machine) -> bool {
    let state = world.promise.borrow().state.clone().expect("a cluster");
    state.members().any(|member| member.description.host == machine.name && member.status != MemberStatus::Up)
}

/// Takes a job and adds one. Returns true if both have succeeded.
async fn work(machine: &Machine, clients: &Clients) -> bool {
    let replies = [clients.take_job(machine.name).await, clients.add_job(machine.name).await];
    if let Some(unknown) = replies.iter().find(|reply| reply.is_error("UNSURE")) {
        fail(format!("a bad disk may have cost a job: {unknown}"));
    }
    sleep(PAUSE).await;
    !replies.iter().any(|reply| matches!(reply, Reply::Error(_)))
}
