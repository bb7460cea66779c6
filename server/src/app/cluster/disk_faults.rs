//! Watches the data directory's disk, and tells the cluster of its faults, so that the node's slots move to
//! other disks ([`DiskFault`]).

use std::time::{Duration, Instant};

use forebay_cluster::files::HANGS_AFTER;
use forebay_cluster::state::{Applied, DiskFault, StateChange};
use tracing::{debug, error, info};

use crate::base::beat;
use crate::core::member::LocalMember;
use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A fault ends when the disk has worked for this long, so that slots don't move back and forth all the time.
const RECOVERY_TIME: Duration = Duration::from_secs(5);

/// If another file has shown that the disk is bad, the Raft log counts as stopped after this shorter wait.
const RAFT_WAIT_ON_BAD_DISK: Duration = Duration::from_secs(1);

pub async fn watch(node: Node) -> ! {
    tokio::select! {
        never = detect(&node) => never,
        never = probe(&node) => never,
        never = announce(&node) => never,
    }
}

async fn detect(node: &Node) -> ! {
    let (mut checks, mut was_seen, mut seen_at) = (beat::every(CHECK_INTERVAL), false, Instant::now());
    loop {
        checks.tick().await;
        let (seen, former) = (present_fault(node), node.snapshots.disk_fault.borrow().clone());
        // One check is no proof, because each write under way looks old after a pause of the process.
        let is_confirmed = std::mem::replace(&mut was_seen, seen.is_some()) || former.is_some();
        let fault = match seen.filter(|_| is_confirmed) {
            Some(fault) => {
                seen_at = Instant::now();
                Some(fault)
            }
            None if seen_at.elapsed() >= RECOVERY_TIME => None,
            None => former.clone().map(|former| DiskFault { stops_raft: false, ..former }),
        };
        match (&former, &fault) {
            _ if former == fault => continue,
            (None, Some(DiskFault { reason, .. })) => error!("this node has a bad disk: {reason}"),
            (_, None) => info!("this node's disk works again"),
            _ => {}
        }
        if let Some(member) = node.member() {
            member.membership.show_disk_fault(fault.as_ref().map(|fault| fault.reason.clone()));
        }
        node.snapshots.disk_fault.send_replace(fault);
    }
}

fn present_fault(node: &Node) -> Option<DiskFault> {
    let reason = node.snapshots.disk_problem().or_else(|| node.writes.behind.disk_problem());
    let stops_raft = node.member().is_some_and(|member| {
        let limit = if reason.is_some() { RAFT_WAIT_ON_BAD_DISK } else { HANGS_AFTER };
        member.membership.disk_wait() >= limit.max(member.settings.node_timeout)
    });
    let of_raft = || stops_raft.then(|| "the Raft log cannot be written: the disk is full, fails or hangs".to_owned());
    reason.or_else(of_raft).map(|reason| DiskFault { reason, stops_raft })
}

async fn probe(node: &Node) -> ! {
    let mut checks = beat::every(CHECK_INTERVAL);
    loop {
        checks.tick().await;
        node.writes.behind.probe_disk().await;
    }
}

/// Keeps the fault in the cluster's state. This needs no lease, because the leader may refuse one as long as the
/// state has a former fault.
async fn announce(node: &Node) -> ! {
    let Some(member) = node.member() else { std::future::pending().await };
    let (mut checks, mut committed) = (beat::every(CHECK_INTERVAL), None);
    loop {
        checks.tick().await;
        let (fault, state) = (node.snapshots.disk_fault.borrow().clone(), member.state());
        let Some(own) = (*member.membership.number().borrow()).and_then(|number| state.member(number)) else {
            continue;
        };
        // The state of a node with a stopped Raft log never shows its last change.
        let known = match &committed {
            Some((epoch, fault)) if state.epoch() < *epoch => Option::clone(fault),
            _ => state.disk_fault(own),
        };
        // Reasons can alternate, so only a new kind of fault is worth a change.
        if known.map(|known| known.stops_raft) != fault.as_ref().map(|fault| fault.stops_raft) {
            let change = StateChange::disk_fault(own.number, member.membership.incarnation(), fault.as_ref());
            committed = propose(member, change, state.epoch()).await.map(|epoch| (epoch, fault));
        }
    }
}

/// Returns the first epoch that can have the change, which the state of `epoch` lacks.
async fn propose(member: &LocalMember, change: StateChange, epoch: u64) -> Option<u64> {
    match member.membership.propose(change).await {
        Ok(Applied::Done { epoch }) => Some(epoch),
        Ok(Applied::Unchanged) => Some(epoch + 1),
        result => {
            debug!(?result, "the state of this node's disk is not announced yet");
            None
        }
    }
}
