//! All time limits of the membership. [`Timing::check`] checks that a lease has ended before its
//! node is declared down.

use std::ops::Range;
use std::time::Duration;

use crate::slots::NodeNumber;
use crate::state::ClusterState;

/// The time limits of a cluster. `--node-timeout` [stretches](Self::stretched) them.
///
/// The leader sends a heartbeat every 100 ms. openraft sends heartbeats from tasks
/// of their own, so log entries do not delay them. A follower that receives none waits for
/// `election_max`, and then for a random time between `election_min` and `election_max` (openraft).
/// That is 450 to 600 ms, so on a busy machine a heartbeat may be 350 ms late before the
/// follower acts. Before an election it asks the other nodes whether they would vote for it
/// (pre-vote). Usually a new leader is elected before the leases that the old leader granted have
/// ended. Then the other nodes serve without a break.
#[derive(Clone, Debug)]
pub struct Timing {
    pub heartbeat: Duration,
    pub election_min: Duration,
    pub election_max: Duration,
    /// How long a lease lasts. The node counts from the time at which it sent the request for the
    /// lease, not from the reply.
    pub lease: Duration,
    /// How often a lease is renewed, give or take a quarter: see [`Self::renewal_window`].
    pub renewal: Duration,
    /// A leader grants leases only if a quorum has confirmed a heartbeat that is younger than this.
    pub quorum_fresh: Duration,
    /// A member that has not renewed its lease for this long is declared down.
    pub down_after: Duration,
    /// A member that has been down for this long is lost: its slots are assigned to other nodes.
    pub lose_after: Duration,
    /// A member is removed when it has been lost, or drained and silent, for this long. A new leader
    /// starts to count from zero. The default is three days, so that a machine that is switched off
    /// on Friday is still a member on Monday.
    pub remove_after: Duration,
    /// `--remove-after`, which replaces [`Self::remove_after`]. It applies only to members that are
    /// [spare](ClusterState::is_spare).
    pub remove_spare_after: Option<Duration>,
    /// How long a node retries to propose a change of the cluster state.
    pub proposal: Duration,
    /// How long a node repeats its request to join while the cluster replies that the node is
    /// running already. After a crash, the lease of the earlier process must end first.
    pub join_limit: Duration,
    /// How often nodes without a cluster greet each other. A node also waits for this long before
    /// it asks to join again.
    pub greeting: Duration,
    /// A node that has been silent for this long while the cluster forms is forgotten.
    pub forget_after: Duration,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(150),
            election_max: Duration::from_millis(300),
            lease: Duration::from_millis(700),
            renewal: Duration::from_millis(100),
            quorum_fresh: Duration::from_millis(300),
            down_after: Duration::from_millis(1_100),
            lose_after: Duration::from_secs(60),
            remove_after: Duration::from_secs(3 * 24 * 60 * 60),
            remove_spare_after: None,
            proposal: Duration::from_secs(10),
            join_limit: Duration::from_secs(8),
            greeting: Duration::from_millis(200),
            forget_after: Duration::from_secs(10),
        }
    }
}

impl Timing {
    /// The tolerated difference of two clocks over the time of a lease: one part in twenty, a
    /// hundred times the error of real oscillators.
    pub const DRIFT: u32 = 20;

    /// The limits for a longer `down_after`. Heartbeats and renewals stay as frequent, so that nodes
    /// with different limits work together.
    pub fn stretched(&self, down_after: Duration) -> Timing {
        if down_after <= self.down_after {
            return self.clone();
        }
        let stretch = |time: Duration| time.mul_f64(down_after.div_duration_f64(self.down_after));
        Timing {
            election_min: stretch(self.election_min),
            election_max: stretch(self.election_max),
            lease: stretch(self.lease),
            quorum_fresh: stretch(self.quorum_fresh),
            join_limit: self.join_limit + 2 * (down_after - self.down_after),
            down_after,
            ..self.clone()
        }
    }

    /// The limits by which a leader waits: the longest that any member has announced.
    pub fn longest_in(&self, state: &ClusterState) -> Timing {
        self.stretched(state.members().map(|member| announced(state, member.number)).max().unwrap_or_default())
    }

    /// Checks the relation that the proof in [`lease`](super::lease) needs.
    ///
    /// # Errors
    /// When two nodes could serve the same slot.
    pub(super) fn check(&self) -> Result<(), String> {
        let ends_within = self.lease + self.quorum_fresh;
        let needed = ends_within + ends_within / Self::DRIFT;
        if self.down_after < needed {
            return Err(format!(
                "a node is declared down after {:?}, but its lease may last for {needed:?} (lease {:?}, quorum {:?}, and drift)",
                self.down_after, self.lease, self.quorum_fresh
            ));
        }
        Ok(())
    }

    /// The times after a renewal at which the next one may be sent. A heartbeat within them starts
    /// it, because waking an idle thread costs more than the call.
    pub(super) fn renewal_window(&self) -> Range<Duration> {
        self.renewal * 3 / 4..self.renewal * 5 / 4
    }

    /// How long a renewal waits for its answer. Two attempts fit into a lease.
    pub(super) fn renewal_timeout(&self) -> Duration {
        self.lease * 2 / 5
    }
}

/// The [`Timing::down_after`] that a member has announced, or zero.
pub(super) fn announced(state: &ClusterState, number: NodeNumber) -> Duration {
    state.announced(number).node_timeout.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn down_after_must_be_longer_than_any_lease_can_last() {
        assert_eq!(Timing::default().check(), Ok(()));
        for millis in [0, 1_101, 5_000, 60_000] {
            assert_eq!(Timing::default().stretched(Duration::from_millis(millis)).check(), Ok(()));
        }
        let hasty = Timing { down_after: Duration::from_millis(1_000), ..Timing::default() };
        assert!(hasty.check().is_err());
    }

    #[test]
    fn a_follower_notices_a_silent_leader_before_its_election_is_due() {
        let timing = Timing::default();
        assert!(timing.renewal_window().end + timing.renewal_timeout() < timing.election_max + timing.election_min);
    }

    #[test]
    fn each_heartbeat_starts_a_renewal() {
        let timing = Timing::default();
        assert!(timing.renewal_window().contains(&timing.heartbeat));
    }
}
