//! The state of a node or a frontend in its cluster. [`crate::app::cluster`] applies each new state
//! to all topics.

mod former;
pub mod health;
pub mod last_copies;
pub mod level;
pub mod reads;
pub mod replication;
pub mod risks;
pub mod settings;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use crossbeam_utils::atomic::AtomicCell;
use forebay_cluster::membership::{Membership, NodeLease, Watcher};
use forebay_cluster::peer::Peers;
use forebay_cluster::state::MinAcks;
use forebay_cluster::state::{Applied, StateChange};
use forebay_cluster::{ClusterState, Release};
use tokio::sync::watch;

use crate::base::error::CommandError;
use crate::base::thread::RuntimeThread;
use crate::replication::Replication;
use former::FormerSlots;

/// The state that only a process in a cluster has.
pub struct Cluster {
    pub participant: Participant,
    pub peers: Peers,
    /// The thread for connections outside the worker threads, such as those for HTTP requests.
    /// Each worker thread has its own connections to other nodes.
    pub thread: RuntimeThread,
    /// The number of requests that were forwarded to other nodes.
    pub forwarded: AtomicU64,
    pub former_slots: FormerSlots,
    pub reads: reads::RemoteReads,
}

/// The role of a process in its cluster.
#[expect(clippy::large_enum_variant, reason = "a process has only one")]
pub enum Participant {
    Member(LocalMember),
    /// A frontend: it owns no slots and has no vote. It receives the cluster's states from a
    /// member, and forwards requests.
    Frontend(Arc<Watcher>),
}

/// The state that only a member of a cluster has. Members own slots, frontends do not.
pub struct LocalMember {
    pub membership: Arc<Membership>,
    pub replication: Arc<Replication>,
    /// The cluster's feature level, as far as this node knows it.
    pub(crate) level: AtomicCell<Release>,
    pub health: health::Health,
    /// The time for which this node may serve its slots.
    pub lease: Arc<NodeLease>,
    pub min_acks: MinAcks,
    pub settings: settings::MemberSettings,
    /// Runs Raft and renews the lease.
    pub(crate) _raft_thread: RuntimeThread,
}

impl Cluster {
    /// The state of a member. `None` for a frontend.
    pub fn member(&self) -> Option<&LocalMember> {
        match &self.participant {
            Participant::Member(member) => Some(member),
            Participant::Frontend(_) => None,
        }
    }

    /// The latest state that this process has received. The cluster may have a newer one.
    pub fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        match &self.participant {
            Participant::Member(member) => member.membership.state(),
            Participant::Frontend(watcher) => watcher.state(),
        }
    }

    /// The reason why this process can no longer take part in its cluster, if the problem is
    /// permanent. Then the process should end.
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        match &self.participant {
            Participant::Member(member) => member.membership.failure(),
            Participant::Frontend(watcher) => watcher.failure(),
        }
    }

    /// True if this process is in contact with its cluster: a member has a lease, and a frontend
    /// receives the cluster's states.
    pub fn is_in_touch(&self) -> bool {
        self.out_of_touch_for().is_none()
    }

    /// The time since [`Self::is_in_touch`] became false. `None` while it is true.
    pub fn out_of_touch_for(&self) -> Option<Duration> {
        match &self.participant {
            Participant::Member(member) => member.lease.ended_for(Instant::now()),
            Participant::Frontend(watcher) => watcher.out_of_touch_for(),
        }
    }
}

impl LocalMember {
    /// The latest agreed state that this member has.
    pub fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.membership.state().borrow())
    }

    /// True if this node may serve its slots.
    #[inline]
    pub fn has_lease(&self) -> bool {
        self.lease.holds(Instant::now())
    }

    /// Waits until no other node answers from a copy that lacks one of this node's changes so far.
    pub async fn older_copies_ended(&self) {
        self.replication.all_revocations().over().await;
    }

    /// Proposes a change, and returns an epoch that has it. `None` if the cluster has refused it.
    ///
    /// # Errors
    /// When it is unknown whether the cluster has made the change.
    pub async fn agree(&self, change: StateChange) -> Result<Option<u64>, CommandError> {
        match self.membership.propose(change).await {
            Ok(Applied::Done { epoch } | Applied::Joined { epoch, .. }) => Ok(Some(epoch)),
            Ok(Applied::Unchanged) => Ok(Some(self.membership.state().borrow().epoch())),
            Ok(Applied::Refused(_)) => Ok(None),
            Err(_) => Err(CommandError::text(
                "UNSURE the cluster has not confirmed the change: it may or may not take effect",
            )),
        }
    }

    /// True if this process is a member of a formed cluster, and may serve.
    pub fn is_ready(&self) -> bool {
        self.membership.number().borrow().is_some() && self.has_lease()
    }
}
