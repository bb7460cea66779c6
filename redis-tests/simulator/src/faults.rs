//! Injects faults. They overlap, and half of the changes of the cluster's state attract the next
//! one.

use std::time::Duration;

use forebay_cluster::{Standing, StateChange};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::info;

use crate::disk::Remains;
use crate::machine::Machine;
use crate::run::{DISK_LATENCY, REPORT, World};
use crate::system::{millis, now, one_of};
use crate::{database, operator};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Kill,
    /// The disk loses what was not synced, and the machine closes no connection.
    PowerLoss,
    LostDisk,
    Terminate,
    Pause,
    /// The node reaches no other node, but still has its clients.
    Isolation,
    OneWayCut,
    SlowLinks,
    SlowDisk,
    ClockJump,
    Join,
    Drain,
    LaggingFeed,
    LaggingReplica,
    SlowQueries,
    DroppedSlot,
    Truncate,
    DatabaseCut,
    ChangedGroups,
}

impl Fault {
    pub(crate) const OF_CLUSTER: [Fault; 12] = {
        use Fault::*;
        [Kill, PowerLoss, LostDisk, Terminate, Pause, Isolation, OneWayCut, SlowLinks, SlowDisk, ClockJump, Join, Drain]
    };
    pub(crate) const OF_DATABASE: [Fault; 7] = {
        use Fault::*;
        [LaggingFeed, LaggingReplica, SlowQueries, DroppedSlot, Truncate, DatabaseCut, ChangedGroups]
    };
    /// The faults after which the memory of a node can be gone. A drain gives up a node that is
    /// down.
    pub(crate) const DESTRUCTIVE: [Fault; 5] =
        [Fault::Kill, Fault::PowerLoss, Fault::LostDisk, Fault::Terminate, Fault::Drain];
}

pub(crate) struct Faults {
    world: &'static World,
    injected: Vec<Fault>,
    under_way: JoinSet<()>,
    /// The target of a careful plan, and the end of its last fault.
    victim: (&'static Machine, Duration),
}

impl Faults {
    /// Injects faults for this long, and returns them when all have ended.
    pub(crate) async fn inject(world: &'static World, length: Duration) -> Vec<Fault> {
        let victim = (world.any_member(), Duration::ZERO);
        let (mut faults, end) =
            (Faults { world, injected: Vec::new(), under_way: JoinSet::new(), victim }, now() + length);
        while now() < end {
            faults.pause().await;
            faults.inject_one(one_of(&world.plan.faults));
        }
        faults.under_way.join_all().await;
        faults.injected
    }

    async fn pause(&self) {
        let (end, epoch) = (now() + self.world.plan.pause.mul_f64(rand::random()), self.world.promise.borrow().epoch());
        let strikes_recovery: bool = rand::random();
        while now() < end && !(strikes_recovery && self.world.promise.borrow().epoch() > epoch) {
            sleep(millis(1..20)).await;
        }
    }

    fn inject_one(&mut self, fault: Fault) {
        let longest = if fault == Fault::LaggingFeed { 12_000 } else { 3000 };
        let length = millis(0..one_of(&[100, 1000, longest]));
        let Some(machine) = self.target(fault, length) else { return };
        let is_injected = if Fault::OF_CLUSTER.contains(&fault) {
            self.strike_cluster(fault, machine, length).is_some()
        } else {
            self.strike_database(fault, machine, length);
            true
        };
        if is_injected {
            info!("FAULT {fault:?} at {} for {length:?}", machine.name);
            REPORT.with_borrow_mut(|report| report.faults += 1);
            self.injected.push(fault);
            self.under_way.spawn_local(sleep(length));
        }
    }

    fn target(&mut self, fault: Fault, length: Duration) -> Option<&'static Machine> {
        use Fault::*;
        match fault {
            Join => self.world.machines.iter().find(|machine| machine.starts_at.get().is_none()),
            Kill | PowerLoss | LostDisk | Terminate | Pause | Isolation if self.world.plan.is_careful => {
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
        match fault {
            Fault::Kill => machine.crash(Remains::Written, length),
            Fault::PowerLoss => machine.crash(Remains::Synced, length),
            Fault::LostDisk => self.lose_disk(machine, length)?,
            Fault::Terminate => machine.terminate(),
            Fault::Pause => machine.paused_until.set(now() + length),
            Fault::OneWayCut => links.cut(name, one_of(&others), length),
            Fault::SlowLinks => {
                for other in others {
                    links.delay(name, other, millis(2..100), length);
                }
            }
            Fault::SlowDisk => {
                machine.platform.borrow_mut().disk_latency = millis(10..400);
                self.undo(length, || machine.platform.borrow_mut().disk_latency = DISK_LATENCY);
            }
            Fault::ClockJump => {
                machine.clock_offset.set(one_of(&[-1, 1]) * one_of(&[50, 30_000, 7_200_000]));
                world.clock_jumped_at.set(now());
            }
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
            Fault::LaggingReplica => database.stall_replica(end),
            Fault::SlowQueries => database.slow_until = end,
            Fault::DroppedSlot => database.drop_slot(),
            Fault::Truncate => database.replace_all_items(),
            Fault::DatabaseCut => {
                world.links.borrow_mut().cut(machine.name, database::HOST, length);
                database.reachable_since = database.reachable_since.max(end);
            }
            _ => drop(self.under_way.spawn_local(operator::change_groups(world))),
        }
    }

    /// A second lost disk could end the majority for good.
    fn lose_disk(&mut self, machine: &Machine, length: Duration) -> Option<()> {
        let promise = self.world.promise.borrow();
        let state = promise.state.as_ref().filter(|_| promise.is_steady())?;
        let all_vote = state.members().all(|member| member.standing == Standing::Up);
        let member = state.members().find(|member| all_vote && member.description.host == machine.name)?;
        machine.crash(Remains::Nothing, length);
        self.under_way.spawn_local(operator::remove(self.world, member.number));
        Some(())
    }

    fn drain_or_undrain(&mut self, machine: &Machine) -> Option<()> {
        let state = self.world.promise.borrow().state.clone()?;
        let change = match state.members().find(|it| matches!(it.standing, Standing::Draining | Standing::Drained)) {
            Some(drained) => StateChange::Undrain { number: drained.number },
            // Fewer than three nodes promise less.
            None if state.members().filter(|member| member.standing == Standing::Up).count() <= 3 => return None,
            None => {
                StateChange::Drain { number: state.members().find(|it| it.description.host == machine.name)?.number }
            }
        };
        self.under_way.spawn_local(operator::propose(self.world, change));
        Some(())
    }

    fn undo(&mut self, length: Duration, undo: impl FnOnce() + 'static) {
        self.under_way.spawn_local(async move {
            sleep(length).await;
            undo();
        });
    }
}
