//! Injects faults. They overlap, and half of the changes of the cluster's state attract the next
//! one.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_cluster::{MemberStatus, StateChange};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::info;

use crate::disk::{FailingRead, Remains};
use crate::machine::Machine;
use crate::run::{DISK_LATENCY, REPORT, World};
use crate::sidecar::Sidecar;
use crate::system::{millis, now, one_of};
use crate::{database, network, operator, trace};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Kill,
    /// The disk loses what was not synced, and the machine closes no connection.
    PowerLoss,
    /// Any subset of the machines loses its power, each for a time of its own.
    PowerLosses,
    LostDisk,
    Terminate,
    /// All machines lose their power.
    Blackout,
    TerminateAll,
    Pause,
    /// The node reaches no other node, but still has its clients.
    Isolation,
    /// The links of a node get congested and fail one after another, often within a message.
    GradualIsolation,
    OneWayCut,
    SlowLinks,
    SlowDisk,
    /// The disk of one machine is full, or at times those of all.
    FullDisk,
    /// The disk of one machine hangs, or at times those of all.
    HungDisk,
    /// The writes or the syncs of a disk fail.
    FailingDisk,
    /// The process is killed, and one read of its next start fails.
    ReadError,
    ClockJump,
    Join,
    Drain,
    LaggingFeed,
    LaggingReplica,
    SlowQueries,
    DroppedSlot,
    /// The nodes are slow to drop the old entries, as in a large cache.
    Truncate,
    DatabaseCut,
    ChangedGroups,
    PausedSidecar,
    KilledSidecar,
    TerminatedSidecar,
    /// Packets between a sidecar and one node, or all, stop in one direction or in both.
    SidecarCut,
}

impl Fault {
    /// The faults that leave each node's memory intact.
    pub(crate) const PASSING: [Fault; 11] = {
        use Fault::*;
        [
            Pause,
            Isolation,
            GradualIsolation,
            OneWayCut,
            SlowLinks,
            SlowDisk,
            FullDisk,
            HungDisk,
            FailingDisk,
            ClockJump,
            Join,
        ]
    };
    pub(crate) const OF_DATABASE: [Fault; 7] = {
        use Fault::*;
        [LaggingFeed, LaggingReplica, SlowQueries, DroppedSlot, Truncate, DatabaseCut, ChangedGroups]
    };
    pub(crate) const OF_SIDECARS: [Fault; 4] =
        [Fault::PausedSidecar, Fault::KilledSidecar, Fault::TerminatedSidecar, Fault::SidecarCut];
    /// The faults after which the memory of a node can be gone. A drain gives up a node that is
    /// down.
    pub(crate) const DESTRUCTIVE: [Fault; 9] = {
        use Fault::*;
        [Kill, PowerLoss, PowerLosses, LostDisk, Terminate, Drain, Blackout, TerminateAll, ReadError]
    };
    /// The faults that have no length.
    const SUDDEN: [Fault; 7] = {
        use Fault::*;
        [Terminate, TerminateAll, ClockJump, Join, Drain, DroppedSlot, ChangedGroups]
    };
    const GLITCHES: [Fault; 3] = [Fault::Pause, Fault::OneWayCut, Fault::SlowLinks];
}

/// The time in which a gradual isolation becomes complete.
const FADING: Duration = Duration::from_millis(300);

/// The longest glitch, and the longest pause between two. One alone causes no failover.
const GLITCH_MS: u64 = 150;

/// The starts of the names of the files that a starting node reads, and about the number of its reads.
const READ_FILES: [(&str, u32); 5] =
    [("appendonly.log", 8), ("snapshot.rdb", 3), ("raft.redb", 50), ("raft.redb.", 6), ("pending-writes", 6)];

pub(crate) struct Faults {
    world: &'static World,
    injected: Vec<Fault>,
    under_way: JoinSet<()>,
    /// The target of a careful plan, and the end of its last fault.
    victim: (&'static Machine, Duration),
}

impl Faults {
    pub(crate) fn new(world: &'static World) -> Faults {
        Faults { world, injected: Vec::new(), under_way: JoinSet::new(), victim: (world.any_member(), Duration::ZERO) }
    }

    /// Begins random faults for this long.
    pub(crate) async fn storm(&mut self, length: Duration) {
        let end = now() + length;
        if self.world.plan.has_glitches {
            self.under_way.spawn_local(Faults::new(self.world).glitch_until(end));
        }
        while now() < end {
            self.pause().await;
            let fault = one_of(&self.world.plan.faults);
            let longest = match fault {
                Fault::LaggingFeed | Fault::FullDisk | Fault::HungDisk | Fault::FailingDisk => 12_000,
                _ => 3000,
            };
            let length = millis(0..one_of(&[100, 1000, longest]));
            if let Some(machine) = self.target(fault, length) {
                self.strike(fault, machine, length);
            }
        }
    }

    /// Begins a fault, if it is possible now.
    pub(crate) fn strike(&mut self, fault: Fault, machine: &'static Machine, length: Duration) {
        if Fault::OF_SIDECARS.contains(&fault) {
            let sidecars = &self.world.sidecars;
            return self.strike_sidecar(fault, &sidecars[rand::random_range(0..sidecars.len())], length);
        } else if Fault::OF_DATABASE.contains(&fault) {
            self.strike_database(fault, machine, length);
        } else if self.strike_cluster(fault, machine, length).is_none() {
            return;
        }
        let lasting = if Fault::SUDDEN.contains(&fault) { String::new() } else { format!(" for {length:?}") };
        info!("FAULT {fault:?} at {}{lasting}", machine.name);
        REPORT.with_borrow_mut(|report| report.faults += 1);
        if !Fault::OF_DATABASE.contains(&fault) && !matches!(fault, Fault::SlowDisk | Fault::ClockJump | Fault::Join) {
            self.world.failures.borrow_mut().push(now()..now() + length);
        }
        self.injected.push(fault);
        self.under_way.spawn_local(sleep(length));
    }

    pub(crate) fn strike_sidecar(&mut self, fault: Fault, sidecar: &Sidecar, length: Duration) {
        match fault {
            Fault::PausedSidecar => prolong(&sidecar.paused_until, length),
            Fault::KilledSidecar => prolong(&sidecar.down_until, length),
            Fault::TerminatedSidecar => sidecar.terminate(),
            _ => {
                let nodes = if rand::random() { self.world.members() } else { vec![self.world.any_member()] };
                let directions = one_of(&[[true, true], [true, false], [false, true]]);
                for node in nodes {
                    let links = [(sidecar.name, node.name), (node.name, sidecar.name)].into_iter().zip(directions);
                    for ((from, to), _) in links.filter(|(_, is_cut)| *is_cut) {
                        self.world.links.borrow_mut().cut(from, to, length);
                    }
                }
            }
        }
        info!("FAULT {fault:?} at {} for {length:?}", sidecar.name);
        REPORT.with_borrow_mut(|report| report.faults += 1);
        self.under_way.spawn_local(sleep(length));
    }

    /// Returns the faults when all have ended.
    pub(crate) async fn ended(self) -> Vec<Fault> {
        self.under_way.join_all().await;
        self.injected
    }

    async fn glitch_until(mut self, end: Duration) {
        while now() < end {
            let (fault, machine, length) = (one_of(&Fault::GLITCHES), self.world.any_member(), millis(1..GLITCH_MS));
            if machine.node().is_some() && self.strike_cluster(fault, machine, length).is_some() {
                trace::request(format_args!("GLITCH {fault:?} at {} for {length:?}", machine.name));
                REPORT.with_borrow_mut(|report| report.glitches += 1);
            }
            sleep(millis(0..GLITCH_MS)).await;
        }
        sleep(Duration::from_millis(GLITCH_MS)).await;
    }

    async fn pause(&self) {
        let (end, epoch) = (now() + self.world.plan.pause.mul_f64(rand::random()), self.world.promise.borrow().epoch());
        let strikes_recovery: bool = rand::random();
        while now() < end && !(strikes_recovery && self.world.promise.borrow().epoch() > epoch) {
            sleep(millis(1..20)).await;
        }
    }

    fn target(&mut self, fault: Fault, length: Duration) -> Option<&'static Machine> {
        use Fault::*;
        match fault {
            Join => self.world.machines.iter().find(|machine| machine.starts_at.get().is_none()),
            // A second one would leave too little time for requests.
            PowerLosses if self.world.plan.is_careful => None,
            Blackout | TerminateAll if self.world.plan.is_careful || self.injected.contains(&fault) => None,
            Kill | PowerLoss | LostDisk | Terminate | Pause | Isolation | GradualIsolation | HungDisk | FailingDisk
            | ReadError
                if self.world.plan.is_careful =>
            {
                let promise = self.world.promise.borrow();
                if self.victim.1 < now() && promise.failed.len() < (self.world.plan.min_acks - 1).max(1) {
                    self.victim.0 = self.world.any_member();
                }
                self.victim.1 = self.victim.1.max(now() + length);
                Some(self.victim.0).filter(|machine| machine.node().is_some())
            }
            _ => Some(self.world.any_member()).filter(|machine| machine.node().is_some()),
        }
    }

    /// `None` if the fault is not possible now.
    fn strike_cluster(&mut self, fault: Fault, machine: &'static Machine, length: Duration) -> Option<()> {
        let (world, name, mut links) = (self.world, machine.name, self.world.links.borrow_mut());
        let others = Vec::from_iter(world.members().iter().map(|it| it.name).filter(|other| *other != name));
        for other in others.iter().filter(|_| matches!(fault, Fault::Isolation | Fault::PowerLoss)) {
            links.cut(name, other, length);
            links.cut(other, name, length);
        }
        let without_power = if world.plan.tears_writes { Remains::Torn } else { Remains::Synced };
        match fault {
            Fault::Kill => machine.crash(Remains::Written, length),
            Fault::PowerLoss => machine.crash(without_power, length),
            Fault::PowerLosses => {
                for other in world.members().into_iter().filter(|other| other.name == name || rand::random()) {
                    other.crash(without_power, length.mul_f64(rand::random()));
                }
            }
            Fault::FullDisk | Fault::HungDisk => {
                let (strikes_all, has_reserve) = (rand::random_bool(0.3), rand::random());
                for Machine { disk, .. } in
                    world.members().into_iter().filter(|other| other.name == name || strikes_all)
                {
                    let full_until = if has_reserve { &disk.nearly_full_until } else { &disk.full_until };
                    prolong(if fault == Fault::HungDisk { &disk.hangs_until } else { full_until }, length);
                }
            }
            Fault::FailingDisk => {
                prolong(one_of(&[&machine.disk.writes_fail_until, &machine.disk.syncs_fail_until]), length)
            }
            Fault::ReadError => {
                let (file, reads) = one_of(&READ_FILES);
                let after = rand::random_range(0..reads);
                machine.disk.failing_read.set(Some(FailingRead { file, after, until: now() + length }));
                machine.crash(Remains::Written, Duration::ZERO);
            }
            Fault::LostDisk => self.lose_disk(machine, length)?,
            Fault::Terminate => machine.terminate(),
            Fault::Blackout | Fault::TerminateAll => {
                for machine in world.members() {
                    if fault == Fault::Blackout { machine.crash(without_power, length) } else { machine.terminate() }
                }
            }
            Fault::Pause => prolong(&machine.paused_until, length),
            Fault::GradualIsolation => {
                network::congest(name, FADING.min(length));
                for (from, to) in others.into_iter().flat_map(|other| [(name, other), (other, name)]) {
                    let begins = FADING.mul_f64(rand::random()).min(length);
                    self.after(begins, move || world.links.borrow_mut().cut(from, to, length - begins));
                }
            }
            Fault::OneWayCut => {
                let other = one_of(&others);
                trace::request(format_args!("{name} does not reach {other}"));
                links.cut(name, other, length);
            }
            Fault::SlowLinks => {
                for other in others {
                    links.delay(name, other, millis(2..100), length);
                }
            }
            Fault::SlowDisk => {
                machine.platform.borrow_mut().disk_latency = millis(10..400);
                self.after(length, || machine.platform.borrow_mut().disk_latency = DISK_LATENCY);
            }
            Fault::ClockJump => world.set_clock(machine, one_of(&[-1, 1]) * one_of(&[50, 30_000, 7_200_000])),
            Fault::Join => machine.starts_at.set(Some(now())),
            Fault::Drain => self.drain_or_undrain(machine)?,
            _ => {}
        }
        Some(())
    }

    fn strike_database(&mut self, fault: Fault, machine: &Machine, length: Duration) {
        let (world, mut database, end) = (self.world, self.world.database.borrow_mut(), now() + length);
        match fault {
            Fault::LaggingFeed => database.feed_stalled_until = database.feed_stalled_until.max(end),
            Fault::LaggingReplica => {
                database.stall_replica(end);
                // Both get the same log, so they often lag together.
                if rand::random() {
                    database.feed_stalled_until = database.feed_stalled_until.max(end);
                }
            }
            Fault::SlowQueries => database.slow_until = end,
            Fault::DroppedSlot => database.drop_slot(),
            Fault::Truncate => {
                database.replace_all_items();
                set_housekeeping(world, false);
                self.after(length, || set_housekeeping(world, true));
            }
            Fault::DatabaseCut => world.links.borrow_mut().cut(machine.name, database::HOST, length),
            _ => drop(self.under_way.spawn_local(operator::change_groups(world))),
        }
    }

    /// A second lost disk could end the majority for good.
    fn lose_disk(&mut self, machine: &Machine, length: Duration) -> Option<()> {
        let promise = self.world.promise.borrow();
        let state = promise.state.as_ref().filter(|_| promise.is_steady())?;
        let all_vote = state.members().all(|member| member.status == MemberStatus::Up);
        let member = state.members().find(|member| all_vote && member.description.host == machine.name)?;
        machine.crash(Remains::Nothing, length);
        self.under_way.spawn_local(operator::remove(self.world, member.number));
        Some(())
    }

    fn drain_or_undrain(&mut self, machine: &Machine) -> Option<()> {
        let state = self.world.promise.borrow().state.clone()?;
        let change =
            match state.members().find(|it| matches!(it.status, MemberStatus::Draining | MemberStatus::Drained)) {
                Some(drained) => StateChange::Undrain { number: drained.number },
                // Fewer than three nodes promise less.
                None if state.members().filter(|member| member.status == MemberStatus::Up).count() <= 3 => return None,
                None => StateChange::Drain {
                    number: state.members().find(|it| it.description.host == machine.name)?.number,
                },
            };
        self.under_way.spawn_local(operator::propose(self.world, change));
        Some(())
    }

    fn after(&mut self, length: Duration, step: impl FnOnce() + 'static) {
        self.under_way.spawn_local(async move {
            sleep(length).await;
            step();
        });
    }
}

fn prolong(until: &Cell<Duration>, length: Duration) {
    until.set(until.get().max(now() + length));
}

fn set_housekeeping(world: &World, is_on: bool) {
    for node in world.machines.iter().filter_map(Machine::node) {
        node.settings.housekeeping.store(is_on, Relaxed);
    }
}
