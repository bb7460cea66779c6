//! Scenes in which nodes stop, or lose their power or the room on their disks.

use forebay_cluster::{Member, slot_of};
use forebay_redis_tests::reply::Reply;
use tokio::time::sleep;

use super::{SECOND, backlog, cast};
use crate::clients::{Clients, PADDED};
use crate::faults::{Fault, Faults};
use crate::machine::Machine;
use crate::run::{World, fail, settle};
use crate::system::{TICK, now};
use crate::{network, operator};

pub(super) async fn replacement(world: &'static World) {
    let (old, new) = world.machines.split_at(world.plan.nodes);
    new.iter().for_each(|machine| machine.starts_at.set(Some(now())));
    sleep(SECOND).await;
    settle(world).await;
    for machine in old {
        machine.retires.set(true);
        machine.terminate();
    }
    until("the old nodes exit", || world.members().len() == new.len()).await;
    let state = world.promise.borrow().state.clone().expect("a cluster");
    for member in state.members().filter(|member: &&Member| old.iter().any(|it| it.name == member.description.host)) {
        operator::remove(world, member.number).await;
    }
}

pub(super) async fn full_disks(world: &'static World, faults: &mut Faults) {
    let [owner, ..] = cast(world);
    world.members().iter().for_each(|machine| machine.disk.full_until.set(now() + 3 * SECOND));
    faults.strike(Fault::Pause, owner, 4 * SECOND);
}

pub(super) async fn blackout(world: &'static World, clients: &Clients, faults: &mut Faults) {
    let [owner, ..] = cast(world);
    assert!(clients.post(owner.name).await);
    faults.strike(Fault::Blackout, owner, SECOND / 10);
}

pub(super) async fn two_power_losses(world: &'static World, clients: &Clients, faults: &mut Faults) {
    let [owner, replica, survivor] = cast(world);
    world.links.borrow_mut().cut(owner.name, survivor.name, 3 * SECOND);
    assert!(clients.post(owner.name).await);
    faults.strike(Fault::PowerLoss, owner, 3 * SECOND);
    faults.strike(Fault::PowerLoss, replica, SECOND / 10);
}

/// With `appendfsync no`, only the replica syncs its log after the transaction.
pub(super) async fn torn_log(world: &'static World, clients: &Clients, faults: &mut Faults) {
    let [owner, replica, _] = cast(world);
    let [first, last] = sync_half_a_transaction(owner, replica, clients, faults).await;
    replica.node().and_then(|node| Some(node.snapshots.active_log()?.write(true))).expect("the replica has a log");
    faults.strike(Fault::Blackout, owner, SECOND / 10);
    network::congest(owner.name, TICK);
    sleep(SECOND).await;
    settle(world).await;
    // Each failed call drops a connection from before the blackout.
    while clients.call(owner.name, "PING").await.is_error("UNSURE") {}
    match clients.call(owner.name, &format!("EXISTS {first} {last}")).await {
        Reply::Integer(0 | 2) => {}
        Reply::Integer(_) => fail("the logs have left only a part of a transaction"),
        other => fail(format!("the restarted cluster answers {other}")),
    }
}

pub(super) async fn torn_snapshot(world: &'static World, clients: &Clients, faults: &mut Faults) {
    let [owner, replica, _] = cast(world);
    let before = backlog::syncs(owner);
    sync_half_a_transaction(owner, replica, clients, faults).await;
    let can_save = || replica.node().expect("it runs").snapshots.can_save();
    if can_save() {
        fail("a snapshot could have only a part of a transaction");
    }
    network::congest(owner.name, TICK);
    settle(world).await;
    backlog::expect_partial_syncs(owner, before);
    until("the replica can save again", can_save).await;
}

/// Returns the two keys of a transaction when a slow sync has brought the replica only the first.
async fn sync_half_a_transaction(
    owner: &'static Machine,
    replica: &'static Machine,
    clients: &Clients,
    faults: &mut Faults,
) -> [String; 2] {
    let mut keys = Vec::from_iter((0..50).map(|number| format!("key{number}")));
    keys.sort_by_key(|key| slot_of(key.as_bytes()));
    let (first, last) = (&keys[0], &keys[keys.len() - 1]);
    faults.strike(Fault::Isolation, replica, 2 * SECOND);
    sleep(2 * SECOND - SECOND / 10).await;
    let requests = format!("MULTI; SET {first} 1; SET {last} {PADDED}1; EXEC");
    assert_eq!(clients.call(owner.name, &requests).await, Reply::ok());
    network::congest(owner.name, 5 * SECOND);
    until("the replica gets the first key", || has(replica, first)).await;
    assert!(!has(replica, last), "the sync is too fast");
    [first, last].map(String::clone)
}

fn has(machine: &Machine, key: &str) -> bool {
    let (node, slot) = (machine.node().expect("it runs"), slot_of(key.as_bytes()));
    let is_there =
        node.store.lock(slot, node.clock.unix_millis()).peek(&node.store.key(0, slot, key.as_bytes())).is_some();
    is_there && node.member().is_some_and(|member| member.replication.has_complete_data(slot))
}

pub(super) async fn until(event: &str, has_happened: impl Fn() -> bool) {
    let end = now() + 20 * SECOND;
    while !has_happened() {
        assert!(now() < end, "the scene waits in vain until {event}");
        sleep(TICK).await;
    }
}
