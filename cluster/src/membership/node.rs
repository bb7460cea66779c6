//! The data that all parts of a node's membership share.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use forebay_proto::PEER_PROTOCOL;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::book::AddressBook;
use super::channels::Channels;
use super::disk::Identity;
use super::forming::{Candidates, Greeting};
use super::grants::{Grants, Leadership};
use super::lease::NodeLease;
use super::log::Log;
use super::origin::OriginCheck;
use super::raft::{Metrics, Raft, number_of};
use super::summary::Summary;
use super::timing::{self, Timing};
use super::writer::Writer;
use crate::discovery::Seeds;
use crate::slots::NodeNumber;
use crate::state::{ClusterId, ClusterState, Description, Incarnation, Placement};

/// This process as a node: while it searches for its cluster, and as a member.
pub(super) struct LocalNode {
    /// The shortest limits. Leases follow [`Self::lease_timing`].
    pub(super) timing: Timing,
    pub(super) node_timeout: Duration,
    pub(super) origin: Option<Arc<dyn OriginCheck>>,
    pub(super) me: Description,
    pub(super) seeds: Seeds,
    pub(super) copies: u8,
    pub(super) placement: Placement,
    /// See [`MembershipConfig`](super::MembershipConfig) for these two.
    pub(super) min_acks: crate::state::MinAcks,
    pub(super) succession: Option<super::Succession>,
    pub(super) recovery_requested: tokio::sync::Notify,
    /// Notified when this node sends or receives a heartbeat or log entries.
    pub(super) heartbeat: tokio::sync::Notify,
    pub(super) channels: Arc<Channels>,
    pub(super) book: Arc<AddressBook>,
    pub(super) lease: Arc<NodeLease>,
    pub(super) writer: Writer,
    /// The summary of the former log, if that log was damaged: see [`recovery`](super::recovery).
    pub(super) lost_log: Option<Summary>,
    pub(super) candidates: Mutex<Candidates>,
    pub(super) incarnation: Mutex<Incarnation>,
    /// Set once the node has a number and its Raft runs.
    pub(super) raft_node: OnceLock<RaftNode>,
    /// The newest cluster state that this node's Raft instance has applied.
    pub(super) state: watch::Sender<Arc<ClusterState>>,
    /// The epoch of the newest cluster state by which the process serves all its slots. `state` is
    /// newer while the process still changes the role of one slot after another: see
    /// [`lease`](super::lease).
    pub(super) followed_epoch: AtomicU64,
    /// The epoch of the state in which this node first found its present incarnation (its present
    /// run as a member). While the process follows an older state, it might still serve the slots
    /// of its former incarnation.
    pub(super) joined_epoch: AtomicU64,
    /// The number under which the present incarnation has joined.
    pub(super) number: watch::Sender<Option<NodeNumber>>,
    /// See [`Membership::phase`](super::Membership::phase).
    pub(super) phase: watch::Sender<String>,
    /// See [`Membership::show_disk_fault`](super::Membership::show_disk_fault).
    pub(super) disk_fault: Mutex<Option<String>>,
    /// See [`Membership::failure`](super::Membership::failure).
    pub(super) failure: watch::Sender<Option<String>>,
    /// True if the cluster has refused this node, and has [removed](super::removed) its number.
    pub(super) is_removed: AtomicBool,
    pub(super) closing: CancellationToken,
}

/// The Raft instance of a node that has a number.
pub(super) struct RaftNode {
    pub(super) identity: Identity,
    pub(super) raft: Raft,
    pub(super) log: Log,
    pub(super) grants: Mutex<Grants>,
}

impl LocalNode {
    /// Ends the lease and all tasks.
    pub(super) fn end(&self) {
        self.closing.cancel();
        self.lease.end();
    }

    pub(super) fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.state.borrow())
    }

    /// The limits for this node's lease and its grants. It uses longer ones only when the leader
    /// respects them.
    pub(super) fn lease_timing(&self) -> Timing {
        let number = self.raft_node.get().map(|raft_node| raft_node.identity.number);
        let announced = number.map(|number| timing::announced(&self.state(), number));
        self.timing.stretched(self.node_timeout.min(announced.unwrap_or_default()))
    }

    /// The limits by this node's own setting, for waits on which no lease depends.
    pub(super) fn own_timing(&self) -> Timing {
        self.timing.stretched(self.node_timeout)
    }

    /// The epoch that renewals report. 0 until the process follows a state that lists its present
    /// incarnation: the leader grants no lease for epoch 0.
    pub(super) fn followed_epoch(&self) -> u64 {
        let epoch = self.followed_epoch.load(Ordering::Acquire);
        if epoch < self.joined_epoch.load(Ordering::Acquire) { 0 } else { epoch }
    }

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.raft_node.get().map(|raft_node| raft_node.identity.cluster)
    }

    pub(super) fn incarnation(&self) -> Incarnation {
        *self.incarnation.lock()
    }

    /// The node's Raft instance.
    ///
    /// # Errors
    /// When the node is in no cluster yet.
    pub(super) fn raft_node(&self) -> Result<&RaftNode, Status> {
        self.raft_node
            .get()
            .ok_or_else(|| Status::unavailable(format!("this node is in no cluster yet: {}", *self.phase.borrow())))
    }

    /// True if `state` lists the present incarnation of this node as a member.
    pub(super) fn is_member_by(&self, state: &ClusterState) -> bool {
        let member = self.raft_node.get().and_then(|raft_node| state.member(raft_node.identity.number));
        member.is_some_and(|member| member.incarnation == self.incarnation())
    }

    pub(super) fn greeting(&self) -> Greeting {
        let identity = self.raft_node.get().map(|raft_node| (raft_node.identity.cluster, raft_node.identity.number));
        self.candidates.lock().greeting(self.incarnation(), identity)
    }

    /// Sets and logs the present phase, if it has changed.
    pub(super) fn set_phase(&self, phase: impl Into<String>) {
        let phase = phase.into();
        let has_changed = self.phase.send_if_modified(|before| {
            let differs = *before != phase;
            before.clone_from(&phase);
            differs
        });
        if has_changed {
            tracing::info!("cluster: {phase}");
        }
    }

    /// Records that the node cannot be a member, and stops it from serving.
    pub(super) fn fail(&self, why: String) {
        self.lease.end();
        if !self.may_join_anew() {
            tracing::error!("cluster: {why}");
        }
        self.phase.send_replace(why.clone());
        self.failure.send_replace(Some(why));
    }

    /// See [`Membership::may_join_anew`](super::Membership::may_join_anew).
    pub(super) fn may_join_anew(&self) -> bool {
        let is_removed = self.is_removed.load(Ordering::Acquire);
        is_removed && self.timing.remove_spare_after.is_some() && self.joined_epoch.load(Ordering::Acquire) == 0
    }

    /// Checks that a call of another node may be answered.
    ///
    /// # Errors
    /// When this node is shutting down. Also when the caller speaks another version, or expects this
    /// node to be in another cluster.
    pub(super) fn check_caller(&self, protocol: u32, cluster: &[u8]) -> Result<(), Status> {
        self.channels.check()?;
        if self.closing.is_cancelled() {
            return Err(Status::unavailable("this node is shutting down"));
        }
        if protocol != PEER_PROTOCOL {
            return Err(Status::failed_precondition(format!(
                "this node speaks version {PEER_PROTOCOL} of the protocol between nodes, and the caller speaks version {protocol}"
            )));
        }
        match self.cluster() {
            Some(ours) if !cluster.is_empty() && ours.0 != *cluster => {
                let theirs = <[u8; 16]>::try_from(cluster).map_or("none".to_owned(), |id| ClusterId(id).to_string());
                Err(Status::failed_precondition(format!(
                    "this node is in cluster {ours}, and the call is meant for cluster {theirs}"
                )))
            }
            _ => Ok(()),
        }
    }
}

impl RaftNode {
    pub(super) fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    pub(super) fn leadership(&self, timing: &Timing) -> Leadership {
        Leadership::of(&self.raft.metrics().borrow_watched(), timing)
    }

    pub(super) fn leader(&self) -> Option<NodeNumber> {
        self.raft.metrics().borrow_watched().current_leader.map(number_of)
    }
}
