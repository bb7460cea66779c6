//! Decides when the cluster promises to keep each acknowledged write: while fewer than `--min-acks`
//! nodes have failed since it was last whole. Such a time is an *era*, and has keys of its own.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use forebay_cluster::{ClusterState, Member, MemberStatus};
use tracing::info;

use crate::machine::Machine;
use crate::run::World;
use crate::system::now;

/// A node that has just lost its lease is declared down within this time.
const STEADY: Duration = Duration::from_millis(1500);

#[derive(Default)]
pub(crate) struct Promise {
    /// The newest state that any node has applied.
    pub(crate) state: Option<Arc<ClusterState>>,
    is_settled: bool,
    has_good_disks: bool,
    /// The machines that have crashed or were declared down since the cluster was whole.
    pub(crate) failed: BTreeSet<&'static str>,
    pub(crate) whole_since: Option<Duration>,
    /// The end of each era, unless it lasts.
    ends: Vec<Option<Duration>>,
}

impl Promise {
    /// Call it after each tick of the nodes, before a client can get their replies.
    pub(crate) fn observe(&mut self, world: &World) {
        let machines = world.members();
        let states = machines.iter().filter_map(|it| Some(Arc::clone(&it.node()?.cluster.as_ref()?.state().borrow())));
        if let Some(state) = states.max_by_key(|state| state.epoch()).filter(|state| state.epoch() > self.epoch()) {
            let before = self.to_string();
            self.note_failed_drains(&machines, &state);
            self.has_good_disks = state.bad_disks().is_empty();
            (self.is_settled, self.state) = (state.is_settled(), Some(state));
            if self.to_string() != before {
                info!("epoch {}: {self}", self.epoch());
            }
        }
        let Some(state) = self.state.clone() else { return };
        let is_whole = self.is_settled && self.has_good_disks && state.members().count() == machines.len();
        if is_whole && machines.iter().all(|machine| serves(machine, &state)) {
            self.failed.clear();
            self.whole_since.get_or_insert_with(now);
            if self.ends.last() != Some(&None) {
                self.ends.push(None);
                info!("era {} begins", self.era());
            }
            return;
        }
        self.whole_since = None;
        self.failed.extend(machines.iter().filter(|machine| has_failed(machine, &state)).map(|machine| machine.name));
        if let Some(end @ None) = self.ends.last_mut().filter(|_| self.failed.len() >= world.plan.min_acks) {
            *end = Some(now());
            info!("era {} ends, because {:?} have failed", self.era(), self.failed);
        }
    }

    /// A draining member that is declared down becomes drained.
    fn note_failed_drains(&mut self, machines: &[&Machine], next: &ClusterState) {
        let draining = self.state.iter().flat_map(|it| it.members()).filter(|it| it.status == MemberStatus::Draining);
        for member in draining.filter_map(|it| next.member(it.number)).filter(|it| it.status == MemberStatus::Drained) {
            let own = machines.iter().find(|machine| machine.name == member.description.host);
            self.failed.extend(own.filter(|it| it.node().is_none_or(|node| !node.has_lease())).map(|it| it.name));
        }
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.state.as_ref().map_or(0, |state| state.epoch())
    }

    pub(crate) fn is_steady(&self) -> bool {
        self.whole_since.is_some_and(|since| now() >= since + STEADY)
    }

    /// The number of the latest era.
    pub(crate) fn era(&self) -> u32 {
        self.ends.len() as u32 - 1
    }

    pub(crate) fn lasts(&self, era: u32) -> bool {
        self.ends[era as usize].is_none()
    }
}

fn is_running(machine: &Machine, member: &Member) -> bool {
    machine.node().is_some_and(|node| node.member().is_some_and(|it| it.membership.incarnation() == member.incarnation))
}

fn has_failed(machine: &Machine, state: &ClusterState) -> bool {
    let mut own = state.members().filter(|member| member.description.host == machine.name);
    own.any(|member| matches!(member.status, MemberStatus::Down | MemberStatus::Lost) || !is_running(machine, member))
}

fn serves(machine: &Machine, state: &ClusterState) -> bool {
    machine.paused_until.get() <= now()
        && machine.node().is_some_and(|node| node.is_taking_part() && !node.gates.is_draining())
        && machine
            .node()
            .is_some_and(|node| node.snapshots.disk_problem().is_none() && node.snapshots.disk_fault.borrow().is_none())
        && !has_failed(machine, state)
}

impl fmt::Display for Promise {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(state) = &self.state else { return out.write_str("no cluster has formed") };
        out.write_str(if self.is_settled { "settled" } else { "slots move" })?;
        for member in state.members() {
            let disk = if state.disk_fault(member).is_some() { " with a bad disk" } else { "" };
            write!(out, ", {} #{} {}{disk}", member.description.host, member.number, member.status.as_str())?;
        }
        Ok(())
    }
}
