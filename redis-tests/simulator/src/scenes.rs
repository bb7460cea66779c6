//! Scripts in place of random faults. A seed means another run after each change of the product, so
//! each guard, and each bug that a seed has found, gets a scene. The checks are those of any run.

mod backlog;
mod bad_disks;
mod disks;
mod fences;
mod owners;
mod read_leases;
mod sidecars;
mod stage;

use std::time::Duration;

use clap::ValueEnum;
use forebay_cluster::{StateChange, slot_of};
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::clients::{Clients, Request};
use crate::database::{self, LIMIT};
use crate::faults::{Fault, Faults};
use crate::machine::Machine;
use crate::operator;
use crate::plan::Plan;
use crate::run::{World, settle};
use crate::system::{TICK, now};
use stage::{Stage, owns};

const SECOND: Duration = Duration::from_secs(1);
const HOUR_MS: i64 = 3_600_000;

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Scene {
    /// The read of a lost slot reaches the database after the slot's owner has returned
    LateRead,
    /// The clocks step back while entries of a lagging feed wait for their expiry
    ClockStep,
    /// A leap of the owner's clock ends a row's entry, but not at the replicas
    ClockLeap,
    /// A row changes after its entry has expired, and a replica with an earlier clock takes over
    ClockBehind,
    /// The same, with a difference of the clocks that is too small to be measured
    ClockSlightlyBehind,
    /// With `together`, a pipeline writes at two owners while a replica misses a suspension
    TwoOwners,
    /// Loads wait for a slow replica while the feed lags
    SlowReplica,
    /// An owner shuts down in a hurry while paused replicas have read leases
    Shutdown,
    /// Nodes with pending writes and differing clocks restart, singly and all at once
    Restarts,
    /// A new owner with an earlier clock claims pending writes beside new ones, and loses its power
    Claim,
    /// Successive owners write fields of the same hashes before they get each other's journals
    Journals,
    /// The announcement of a former feed leader arrives after that of the present one
    FormerLeader,
    /// Three new nodes replace the three old ones, which stop at once
    Replacement,
    /// The owner is paused while no disk takes a write
    FullDisks,
    /// The owner's disk is full, except for the reserve of its Raft log, while a client takes jobs
    FullOwner,
    /// The owner's disk hangs while a client takes jobs
    HungOwner,
    /// The same, and the owner is the Raft leader
    HungLeader,
    /// All disks hang while a client reads and takes jobs
    HungDisks,
    /// With `appendfsync always`, the owner's disk hangs, and later both replicas' disks are full
    SpareDisks,
    /// A read of the only copy's log or snapshot fails at a start
    ReadErrors,
    /// All nodes lose their power right after a write
    Blackout,
    /// The two nodes that have a write lose their power, and one of them returns
    TwoPowerLosses,
    /// All nodes lose their power while a replica has got only one slot of a transaction
    TornLog,
    /// A replica must not save while a partial sync has brought it only one slot of a transaction
    TornSnapshot,
    /// The owner dies while a replica is behind, which then needs no full sync
    LaggingReplica,
    /// Nodes restart from their logs, one at a time, and need no full sync
    RestartFromLog,
    /// An owner restarts with a change in its log that its successor has never had
    DivergedLog,
    /// No further change follows one that waits for a batch
    LastBatch,
    /// A cached row changes
    ChangedRow,
    /// A row changes while the reply to its load is under way
    OvertakenLoad,
    /// A new owner, which has not seen a row's change, loads from a lagging read replica
    ForgottenChange,
    /// Loads alternate between a current and a lagging read replica while the feed lags
    LaggingReadReplica,
    /// A replica takes over before the removal of a changed row has reached it
    MissedRemoval,
    /// A row changes while its owner is paused, and a replica takes over
    FailedReport,
    /// The replication slot is dropped with a change that the feed has not read
    DroppedSlot,
    /// The feed stalls for longer than the limit on staleness
    StalledFeed,
    /// A row changes at a new primary while all connections lead to the former one, and SYNC follows
    Switchover,
    /// The same without SYNC, so only the limit on staleness holds
    QuietSwitchover,
    /// A client reads at an isolated owner after a write at its successor
    IsolatedOwner,
    /// An owner is isolated while it sends a large transaction to its replicas
    TornTransaction,
    /// A watched key changes before EXEC
    WatchedKey,
    /// A READONLY client reads a key that only its replica has evicted
    ReadAfterEviction,
    /// A client reads at a slow replica after the reply to a write
    ReadAfterWrite,
    /// The same after a message that was published behind the write
    ReadAfterMessage,
    /// The same after KEYS has shown a deletion
    ReadAfterListing,
    /// The same after another replica has shown the write
    ReadAfterRead,
    /// The same after the owner has shown the writer's next write
    ReadAfterLaterWrite,
    /// The same after the owner has shown the writer's next transaction
    ReadAfterLaterTransaction,
    /// A client reads at a replica that its owner cannot reach
    ReadWhileCutOff,
    /// A client reads at a replica that has missed a handover
    ReadAfterHandover,
    /// A client reads at a replica after the invalidation of a whole group
    ReadAfterTruncate,
    /// A client reads an expired key at a replica whose clock is behind
    ReadAfterExpiry,
    /// A client reads a key with a TTL at a replica whose clock is ahead
    ReadOfLostEntry,
    /// A client reads at one sidecar after a commit through another one, while the feed lags briefly
    QueryAfterCommit,
    /// The same while the feed lags for longer than a commit waits
    QueryAfterLateCommit,
    /// The same while the reader's sidecar does not hear from the nodes
    QueryWhileCutOff,
    /// A client reads a cached row after Postgres has shown it a later state
    QueryAfterSign,
    /// The same after a load has shown it a later state
    QueryAfterLoad,
    /// A sidecar with local copies is paused, killed and stopped, while commits go through another one
    LostSidecar,
}

impl Scene {
    pub(crate) fn plan(self) -> Plan {
        let plan = Plan { has_database: true, requests: vec![Request::Row], ..Plan::plain() };
        // The scenes of guards send all requests themselves.
        let keys = Plan { is_together: false, ..Plan::plain() };
        let rows = Plan { is_together: false, has_database: true, ..Plan::plain() };
        match self {
            Scene::Replacement => Plan { has_spares: true, min_acks: 2, ..keys },
            Scene::FullDisks => Plan { requests: vec![Request::Register], min_acks: 2, ..Plan::plain() },
            Scene::FullOwner | Scene::HungOwner | Scene::HungLeader | Scene::HungDisks => {
                Plan { appendfsync: Some("everysec"), min_acks: 2, ..Plan::plain() }
            }
            Scene::ReadErrors => Plan { appendfsync: Some("always"), copies: 1, ..Plan::plain() },
            Scene::Blackout | Scene::TwoPowerLosses | Scene::SpareDisks => {
                Plan { appendfsync: Some("always"), min_acks: 2, ..Plan::plain() }
            }
            Scene::TornLog | Scene::TornSnapshot => Plan { appendfsync: Some("no"), ..Plan::plain() },
            Scene::LaggingReplica | Scene::LastBatch => Plan::plain(),
            Scene::RestartFromLog | Scene::DivergedLog => Plan { appendfsync: Some("always"), ..Plan::plain() },
            Scene::LateRead => Plan { copies: 1, ..plan },
            Scene::ClockStep | Scene::SlowReplica | Scene::Claim | Scene::FormerLeader => plan,
            Scene::Journals => Plan { gives_up_copies: true, ..plan },
            Scene::ClockLeap => Plan { replica_reads: "always", requests: vec![Request::Register], ..plan },
            Scene::ClockBehind | Scene::ClockSlightlyBehind => {
                Plan { row_ttl: "100ms", requests: vec![Request::Register], ..plan }
            }
            Scene::Shutdown | Scene::TwoOwners => {
                Plan { replica_reads: "always", requests: vec![Request::Register], ..Plan::plain() }
            }
            Scene::Restarts => {
                let requests = vec![Request::Row, Request::Register, Request::Collection, Request::WriteBehind];
                Plan { requests, ..plan }
            }
            Scene::ChangedRow
            | Scene::OvertakenLoad
            | Scene::MissedRemoval
            | Scene::FailedReport
            | Scene::DroppedSlot
            | Scene::Switchover
            | Scene::QuietSwitchover
            | Scene::StalledFeed => rows,
            Scene::ForgottenChange => Plan { read_replicas: 1, ..rows },
            Scene::LaggingReadReplica => Plan { read_replicas: 2, row_ttl: "100ms", ..rows },
            Scene::IsolatedOwner | Scene::TornTransaction | Scene::WatchedKey | Scene::ReadAfterEviction => keys,
            Scene::ReadAfterWrite
            | Scene::ReadAfterMessage
            | Scene::ReadAfterListing
            | Scene::ReadAfterRead
            | Scene::ReadAfterLaterWrite
            | Scene::ReadAfterLaterTransaction
            | Scene::ReadWhileCutOff
            | Scene::ReadAfterHandover
            | Scene::ReadAfterExpiry
            | Scene::ReadOfLostEntry => Plan { replica_reads: "always", ..keys },
            Scene::ReadAfterTruncate => Plan { replica_reads: "always", ..rows },
            Scene::QueryAfterCommit
            | Scene::QueryAfterLateCommit
            | Scene::QueryWhileCutOff
            | Scene::QueryAfterSign
            | Scene::QueryAfterLoad
            | Scene::LostSidecar => Plan { sidecars: 2, ..rows },
        }
    }

    pub(crate) async fn play(self, world: &'static World, clients: &'static Clients, faults: &mut Faults) {
        let stage = || Stage::new(world, clients);
        match self {
            Scene::Replacement => disks::replacement(world).await,
            Scene::FullDisks => disks::full_disks(world, faults).await,
            Scene::FullOwner => bad_disks::full_owner(world, clients).await,
            Scene::HungOwner => bad_disks::hung_owner(world, clients, false).await,
            Scene::HungLeader => bad_disks::hung_owner(world, clients, true).await,
            Scene::HungDisks => bad_disks::hung_disks(world, clients).await,
            Scene::SpareDisks => bad_disks::spare_disks(world, clients).await,
            Scene::ReadErrors => bad_disks::read_errors(world, clients).await,
            Scene::Blackout => disks::blackout(world, clients, faults).await,
            Scene::TwoPowerLosses => disks::two_power_losses(world, clients, faults).await,
            Scene::TornLog => disks::torn_log(world, clients, faults).await,
            Scene::TornSnapshot => disks::torn_snapshot(world, clients, faults).await,
            Scene::LaggingReplica => backlog::lagging_replica(world, clients, faults).await,
            Scene::RestartFromLog => backlog::restart_from_log(world, clients, faults).await,
            Scene::DivergedLog => backlog::diverged_log(world, clients, faults).await,
            Scene::LastBatch => clients.check_batches().await,
            Scene::LateRead => late_read(world, faults).await,
            Scene::ClockStep => clock_step(world, faults).await,
            Scene::ClockLeap => clock_leap(world, clients, faults).await,
            Scene::ClockBehind => clock_behind(world, clients, faults).await,
            Scene::ClockSlightlyBehind => clock_slightly_behind(world, clients).await,
            Scene::TwoOwners => two_owners(world, clients).await,
            Scene::SlowReplica => slow_replica(world, faults).await,
            Scene::Shutdown => shutdown(world, faults).await,
            Scene::Restarts => restarts(world, faults).await,
            Scene::FormerLeader => former_leader(world).await,
            Scene::Claim => claim(world, clients, faults).await,
            Scene::Journals => journals(world, clients, faults).await,
            Scene::ChangedRow => stage().changed_row().await,
            Scene::OvertakenLoad => stage().overtaken_load().await,
            Scene::ForgottenChange => stage().forgotten_change().await,
            Scene::LaggingReadReplica => stage().lagging_read_replica(faults).await,
            Scene::MissedRemoval => stage().missed_removal().await,
            Scene::FailedReport => stage().failed_report(faults).await,
            Scene::DroppedSlot => stage().dropped_slot(faults).await,
            Scene::StalledFeed => stage().stalled_feed(faults).await,
            Scene::Switchover => stage().switchover().await,
            Scene::QuietSwitchover => stage().quiet_switchover().await,
            Scene::IsolatedOwner => stage().isolated_owner(faults).await,
            Scene::TornTransaction => stage().torn_transaction(faults).await,
            Scene::WatchedKey => stage().watched_key().await,
            Scene::ReadAfterEviction => stage().read_after_eviction().await,
            Scene::ReadAfterWrite => stage().read_after_write().await,
            Scene::ReadAfterMessage => stage().read_after_message().await,
            Scene::ReadAfterListing => stage().read_after_listing().await,
            Scene::ReadAfterRead => stage().read_after_read().await,
            Scene::ReadAfterLaterWrite => stage().read_after_flag("SET KEY new; SET FLAG new").await,
            Scene::ReadAfterLaterTransaction => stage().read_after_flag("SET KEY new; MULTI; SET FLAG new; EXEC").await,
            Scene::ReadWhileCutOff => stage().read_while_cut_off().await,
            Scene::ReadAfterHandover => stage().read_after_handover(faults).await,
            Scene::ReadAfterTruncate => stage().read_after_truncate(faults).await,
            Scene::ReadAfterExpiry => stage().read_after_expiry().await,
            Scene::ReadOfLostEntry => stage().read_of_a_lost_entry().await,
            Scene::QueryAfterCommit => stage().query_after_commit(faults, SECOND / 5).await,
            Scene::QueryAfterLateCommit => stage().query_after_commit(faults, 3 * SECOND).await,
            Scene::QueryWhileCutOff => stage().query_while_cut_off().await,
            Scene::QueryAfterSign => stage().query_after_sign(faults).await,
            Scene::QueryAfterLoad => stage().query_after_load(faults).await,
            Scene::LostSidecar => stage().lost_sidecar(faults).await,
        }
    }
}

async fn late_read(world: &'static World, faults: &mut Faults) {
    let [owner, one, _] = cast(world);
    faults.strike(Fault::Pause, owner, 3 * SECOND);
    sleep(3 * SECOND - SECOND / 10).await;
    faults.strike(Fault::LaggingFeed, owner, 3 * SECOND);
    faults.strike(Fault::DatabaseCut, one, SECOND * 3 / 2);
}

async fn clock_step(world: &'static World, faults: &mut Faults) {
    let [owner, one, other] = cast(world);
    faults.strike(Fault::LaggingFeed, owner, 2 * LIMIT + 2 * SECOND);
    sleep(LIMIT).await;
    for machine in [owner, one, other] {
        world.set_clock(machine, -HOUR_MS);
    }
}

async fn clock_leap(world: &'static World, clients: &Clients, faults: &mut Faults) {
    let [owner, one, _] = cast(world);
    for (hours, is_reported) in [(2, true), (4, false)] {
        let leased = now() + SECOND;
        while now() < leased {
            clients.read_row(one.name, 0).await;
        }
        world.links.borrow_mut().cut(owner.name, one.name, SECOND / 5);
        if !is_reported {
            faults.strike(Fault::LaggingFeed, owner, SECOND);
            sleep(SECOND / 50).await;
        }
        world.set_clock(owner, hours * HOUR_MS);
        world.database.borrow_mut().update(database::item(0), Duration::ZERO);
        if is_reported {
            clients.sync_and_read(owner.name).await;
        } else {
            clients.read_row(owner.name, 0).await;
        }
        clients.read_row(one.name, 0).await;
    }
}

async fn clock_behind(world: &'static World, clients: &Clients, faults: &mut Faults) {
    let [owner, one, other] = cast(world);
    for replica in [one, other] {
        world.set_clock(replica, -HOUR_MS);
    }
    world.database.borrow_mut().update(database::item(0), Duration::ZERO);
    sleep(SECOND).await;
    clients.read_row(owner.name, 0).await;
    sleep(SECOND).await;
    world.database.borrow_mut().update(database::item(0), Duration::ZERO);
    clients.sync_and_read(owner.name).await;
    // A next feed leader would report the change again, unless it is confirmed.
    sleep(2 * SECOND).await;
    faults.strike(Fault::Terminate, owner, SECOND);
    while is_owner(owner) {
        sleep(TICK).await;
    }
    clients.read_row(one.name, 0).await;
}

async fn clock_slightly_behind(world: &'static World, clients: &Clients) {
    let [owner, one, other] = cast(world);
    for replica in [one, other] {
        world.set_clock(replica, -230);
    }
    world.database.borrow_mut().update(database::item(0), Duration::ZERO);
    sleep(SECOND).await;
    clients.read_row(owner.name, 0).await;
    sleep(SECOND / 9).await;
    world.database.borrow_mut().update(database::item(0), Duration::ZERO);
    clients.sync_and_read(owner.name).await;
    hand_over(world, &database::item(0), owner, other).await;
    clients.read_row(other.name, 0).await;
}

async fn two_owners(world: &'static World, clients: &Clients) {
    let [owner, one, other] = cast(world);
    for (marker, entry) in [("first", one), ("second", owner)] {
        settle(world).await;
        sleep(SECOND).await;
        hand_over(world, marker, owner, other).await;
        world.links.borrow_mut().cut(owner.name, one.name, SECOND / 5);
        clients.write_and_watch([entry.name, other.name, one.name], 0, marker, SECOND / 50).await;
    }
}

/// Moves the slot of one idle key, as a failover can.
async fn hand_over(world: &World, key: &str, from: &Machine, to: &Machine) {
    let [from, to] =
        [from, to].map(|it| it.node().and_then(|node| node.topology.load().number_here()).expect("a member"));
    let (slots, epoch) = ([slot_of(key.as_bytes())].into_iter().collect(), world.promise.borrow().epoch());
    operator::propose(world, StateChange::HandOver { from, to, slots, epoch }).await;
    sleep(5 * TICK).await;
    assert!(world.promise.borrow().epoch() > epoch, "the slot does not move");
}

async fn slow_replica(world: &'static World, faults: &mut Faults) {
    let [owner, one, _] = cast(world);
    faults.strike(Fault::LaggingFeed, owner, 2 * LIMIT + SECOND);
    sleep(LIMIT).await;
    world.links.borrow_mut().cut(owner.name, one.name, SECOND / 2);
    evict_rows(owner);
}

async fn shutdown(world: &'static World, faults: &mut Faults) {
    let [owner, one, other] = cast(world);
    let has_lease = |holder: &Machine| {
        holder.node().is_some_and(|node| node.member().is_some_and(|it| it.replication.readable.leased().count() > 0))
    };
    let end = now() + 2 * SECOND;
    while !has_lease(one) && !has_lease(other) {
        assert!(now() < end, "no replica takes a read lease");
        sleep(TICK).await;
    }
    // The holders confirm no suspension, and the node waits for no client.
    for holder in [one, other] {
        faults.strike(Fault::Pause, holder, SECOND / 4);
    }
    owner.hurries.set(true);
    faults.strike(Fault::Terminate, owner, SECOND);
}

async fn restarts(world: &'static World, faults: &mut Faults) {
    let [_, one, other] = cast(world);
    world.set_clock(one, HOUR_MS);
    world.set_clock(other, -HOUR_MS);
    for fault in [Fault::Terminate, Fault::TerminateAll, Fault::Kill, Fault::Blackout] {
        sleep(SECOND).await;
        faults.strike(fault, cast(world)[0], SECOND / 10);
        sleep(SECOND).await;
        settle(world).await;
    }
}

async fn claim(world: &'static World, clients: &Clients, faults: &mut Faults) {
    const KEYS: u32 = 30;
    let [owner, ..] = cast(world);
    world.set_clock(owner, HOUR_MS);
    slow_down_disks(world);
    join_all((0..KEYS).map(|key| clients.write_note(owner.name, key))).await;
    faults.strike(Fault::Kill, owner, 2 * SECOND);
    let owner = next_owner(world).await;
    let write = async |key| {
        sleep(SECOND / 200 * key).await;
        clients.write_note(owner.name, key).await;
    };
    join_all((0..KEYS).map(write)).await;
    faults.strike(Fault::Blackout, owner, SECOND / 10);
}

/// The last owner gets the older journal first. The newer one meets an untouched hash, one with a
/// pending write, and one with a write under way.
async fn journals(world: &'static World, clients: &Clients, faults: &mut Faults) {
    let [untouched, pending, busy] = [0, 1, 2];
    slow_down_disks(world);
    let [first, ..] = cast(world);
    join_all([untouched, pending, busy].map(|key| clients.add_field(first.name, key))).await;
    faults.strike(Fault::Blackout, first, SECOND / 10);
    first.starts_at.set(Some(Duration::MAX));
    let second = next_owner(world).await;
    join_all([untouched, pending, busy].map(|key| clients.add_field(second.name, key))).await;
    faults.strike(Fault::Blackout, second, SECOND / 10);
    first.starts_at.set(Some(now()));
    second.starts_at.set(Some(Duration::MAX));
    let last = next_owner(world).await;
    clients.add_field(last.name, pending).await;
    second.starts_at.set(Some(now() + SECOND / 2));
    let write = async |_| {
        while !world.promise.borrow().is_steady() {
            clients.add_field(last.name, busy).await;
        }
    };
    tokio::join!(settle(world), join_all((0..2).map(write)));
    faults.strike(Fault::Blackout, last, SECOND / 10);
}

async fn former_leader(world: &World) {
    let number = cast(world)[1].node().and_then(|node| node.topology.load().number_here());
    let epoch = world.promise.borrow().epoch();
    operator::propose(world, StateChange::SetFeedLeader { number }).await;
    sleep(SECOND / 2).await;
    assert!(world.promise.borrow().epoch() > epoch, "the announcement has no effect");
}

fn slow_down_disks(world: &World) {
    for machine in &world.machines {
        machine.platform.borrow_mut().disk_latency = SECOND / 30;
    }
}

async fn next_owner(world: &World) -> &Machine {
    let end = now() + 20 * SECOND;
    loop {
        if let Some(owner) = world.machines.iter().find(|machine| is_owner(machine)) {
            return owner;
        }
        assert!(now() < end, "no node takes the slots over");
        sleep(TICK).await;
    }
}

fn is_owner(machine: &Machine) -> bool {
    owns(machine, &database::item(0))
}

fn is_leader(machine: &Machine) -> bool {
    let node = machine.node().expect("the cluster is whole");
    node.member().and_then(|member| member.membership.leader()) == node.topology.load().number_here()
}

/// The three nodes. The first owns all slots, and the second is not the Raft leader.
fn cast(world: &World) -> [&Machine; 3] {
    let mut machines = [0, 1, 2].map(|index| &world.machines[index]);
    machines.sort_by_key(|machine| (!is_owner(machine), is_leader(machine)));
    machines
}

/// The next loads wait until the replicas have got these removals.
fn evict_rows(owner: &Machine) {
    let node = owner.node().expect("the cluster is whole");
    for name in (0..database::ITEMS).map(database::item) {
        let key = node.store.key(0, slot_of(name.as_bytes()), name.as_bytes());
        node.store.lock(key.slot(), node.clock.unix_millis()).discard(&key);
        node.member().expect("a member").replication.record_eviction(key.slot(), key.db(), key.bytes());
    }
}
