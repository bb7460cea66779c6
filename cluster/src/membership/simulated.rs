//! The leader's decisions on leases, without Raft and without a network. `forebay-benches simulate`
//! drives them with a virtual clock, for clusters that are too large to start.

use std::time::Instant;

use forebay_proto::raft::Verdict;

use super::grants::{Grants, Leadership};
use super::timing::Timing;
use crate::slots::NodeNumber;
use crate::state::{ClusterState, Member, StateChange};

const LEADS: Leadership = Leadership { term: Some(1), is_sure: true, votes_alone: false };

/// A leader that always has its quorum.
pub struct SimulatedLeader(Grants);

impl SimulatedLeader {
    /// The member `number` becomes the leader at `now`.
    pub fn new(number: NodeNumber, timing: Timing, now: Instant) -> SimulatedLeader {
        SimulatedLeader(Grants::new(number, timing, now))
    }

    /// Decides on the renewal of a member that has applied `state`. True if it gets the lease.
    pub fn renew(&mut self, state: &ClusterState, member: &Member, now: Instant) -> bool {
        self.0.renew(LEADS, state, (member.number, member.incarnation), state.epoch(), now) == Verdict::Granted
    }

    /// The changes that the leader proposes at a heartbeat, with `--min-acks 1`.
    pub fn heartbeat(&mut self, state: &ClusterState, now: Instant) -> Vec<StateChange> {
        self.0.update(LEADS, state, now);
        self.0.due_changes(state, 1, now)
    }
}
