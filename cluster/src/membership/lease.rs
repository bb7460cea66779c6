//! A node may serve the slots that it owns only while it holds a lease.
//!
//! # Why two nodes never serve the same slot
//!
//! An *incarnation* is one run of a node as a member. A node serves a slot if (1) the last state
//! that the process has applied to this slot says that the node owns it under its present
//! incarnation, and (2) the node holds a lease.
//!
//! Only three changes take a slot from a running owner:
//!
//! - `HandOver`: the owner proposes it itself, after it has stopped serving the slot.
//! - `Down`, and `Join` with a new incarnation: each takes all slots of the owner at once. Only the
//!   leader writes them into the log, by the rules below.
//!
//! (`Remove` affects only a node that stores nothing or is down.) It remains to show this: when a
//! `Down` or `Join` is proposed that ends incarnation i of node n, (n, i) holds no valid lease. It
//! never gets one again either.
//!
//! A lease lasts for the duration `lease` from the moment at which its node *sent* the renewal. The
//! leader grants it after that moment, so the lease ends at most `lease` after the grant. Each
//! process measures durations with its own monotonic clock. `grants.rs` follows these rules:
//!
//! 1. A leader proposes the end of (n, i) only if it has received no renewal from (n, i) for
//!    `down_after`, counted from the beginning of its term at the earliest. It checks this and
//!    records (n, i) as ended under one lock, and never grants (n, i) a lease again. So all leases
//!    that *this leader* granted have ended. A leader need not wait in two cases: by rule 4, and
//!    for an earlier incarnation of its own node. That process has ended, because the present one
//!    holds the lock on the node's Raft log.
//! 2. A leader grants leases only if a quorum has confirmed a heartbeat that the leader sent less
//!    than `quorum_fresh` ago. Assume that an older leader L grants a lease at time g, and a later
//!    leader M is elected at time t. At least one voter of M was also in L's quorum. It confirmed L
//!    at or after g - `quorum_fresh`, and before it voted for M. Therefore g < t + `quorum_fresh`,
//!    and L's leases have ended by t + `quorum_fresh` + `lease`. From t on, M waits for
//!    `down_after`, which is longer (`Timing::check`, with a margin for clock drift).
//! 3. M's log may contain the end of (n, i) from an earlier leader, and M may not have applied it
//!    yet. M grants nothing before it has applied an entry of its own term, and thus all earlier
//!    entries. From then on, its state shows that (n, i) has ended. The earlier leader had followed
//!    rule 1 or 4. (A process that restarts forgets which incarnations it has recorded as ended. So
//!    it can lead only in a later term, as openraft ensures.)
//! 4. A node that shuts down ends its lease for good, and then reports its own end. The leader
//!    records this, and never grants (n, i) a lease again. So the leader need not wait for
//!    `down_after`.
//! 5. A single voter has no quorum to ask. No other node can become leader before this voter has
//!    appended another voter to its log, and from then on this voter needs confirmation like any
//!    leader. While it is the only *member*, its own lease has no end, so that a stall of the
//!    machine does not stop it. The lease gets an end again before the leader proposes another
//!    member (`LocalNode::bound_own_lease`).
//! 6. Members may differ in `--node-timeout`. A member uses a longer `lease` and `quorum_fresh` only
//!    after the state has its announcement, and a leader waits by the longest announcement. By rule 3,
//!    it knows them all. Only a member's next process announces a shorter time. When the longest time
//!    changes, the silence of all members counts from zero, which covers the earlier grants.
//!
//! After `Down` a process joins again, unless it is shutting down. It renews its lease only after
//! its own Raft has applied that `Join`. In this state it owns none of its former slots. Each
//! renewal names the newest state that the process has applied to all slots (`Renewal::epoch`). A
//! leader refuses the lease if this state is older than the last change of the member's status
//! (`Member::since_epoch`). So no process meets condition (1) by an old state and condition (2) by
//! a new lease.
//!
//! The node's own Raft may have a newer state than the process has applied. A process applies a new
//! state slot by slot, which may take seconds if there is much data to drop. Until it reaches a
//! slot, it would serve that slot by the old state. So
//! [`Membership::set_followed_epoch`](super::Membership::set_followed_epoch) reports when the
//! process has applied a state to all slots.
//!
//! Not covered: a machine whose monotonic clock stops while other clocks go on, such as a virtual
//! machine that is frozen and moved.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The right to serve. It ends unless it is renewed in time.
#[derive(Debug)]
pub struct NodeLease {
    /// The reference point of `until`.
    base: Instant,
    /// The end of the lease in nanoseconds after `base`. 0: there is no lease. [`FOREVER`]: it has
    /// no end. [`OVER`]: there will be no lease again.
    until: AtomicU64,
}

const FOREVER: u64 = u64::MAX;
const OVER: u64 = 1;

impl NodeLease {
    /// A lease that is not held yet.
    pub(super) fn none() -> NodeLease {
        NodeLease { base: Instant::now(), until: AtomicU64::new(0) }
    }

    /// True if the lease is held at `now`. It takes one atomic load.
    #[inline]
    pub fn holds(&self, now: Instant) -> bool {
        // `Acquire`: a thread that sees a renewed lease must also see the slots' roles that the
        // node had adopted when it asked for the renewal, or newer ones. The thread reads the roles
        // afterwards, under a lock.
        let until = self.until.load(Ordering::Acquire);
        until == FOREVER || self.nanoseconds(now) < until
    }

    /// The time since the lease ended. `None` while it is held. Before the first lease, and if the
    /// lease was ended early, the time since this value was created.
    pub fn ended_for(&self, now: Instant) -> Option<Duration> {
        if self.holds(now) {
            return None;
        }
        Some(Duration::from_nanos(self.nanoseconds(now).saturating_sub(self.until.load(Ordering::Relaxed))))
    }

    /// The rest of the lease. `None` if it has no end.
    pub fn remaining(&self, now: Instant) -> Option<Duration> {
        match self.until.load(Ordering::Relaxed) {
            FOREVER => None,
            until => Some(Duration::from_nanos(until.saturating_sub(self.nanoseconds(now)))),
        }
    }

    /// Sets the end of the lease. An earlier end than before shortens it. Has no effect after
    /// [`Self::end_for_good`].
    pub(super) fn set_until(&self, end: Instant) {
        self.set(self.nanoseconds(end));
    }

    pub(super) fn set_forever(&self) {
        self.set(FOREVER);
    }

    pub(super) fn end(&self) {
        self.set(0);
    }

    /// Ends the lease for good: later renewals have no effect.
    pub(super) fn end_for_good(&self) {
        self.until.store(OVER, Ordering::Relaxed);
    }

    pub(super) fn is_over(&self) -> bool {
        self.until.load(Ordering::Relaxed) == OVER
    }

    fn set(&self, until: u64) {
        let unless_over = |known| (known != OVER).then_some(until);
        let _is_over = self.until.try_update(Ordering::Release, Ordering::Relaxed, unless_over);
    }

    fn nanoseconds(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.base).as_nanos()).unwrap_or(FOREVER - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_holds_until_its_end_and_no_longer() {
        let lease = NodeLease::none();
        let now = Instant::now();
        assert!(!lease.holds(now));
        lease.set_until(now + Duration::from_secs(1));
        assert!(lease.holds(now) && lease.holds(now + Duration::from_millis(999)));
        assert!(!lease.holds(now + Duration::from_secs(1)));
        assert_eq!(lease.ended_for(now + Duration::from_millis(999)), None);
        assert_eq!(lease.ended_for(now + Duration::from_secs(3)), Some(Duration::from_secs(2)));
        lease.end();
        assert!(!lease.holds(now));
    }

    #[test]
    fn a_lease_that_has_ended_for_good_is_not_renewed() {
        let (lease, now) = (NodeLease::none(), Instant::now() + Duration::from_millis(1));
        lease.set_forever();
        lease.end_for_good();
        lease.set_until(now + Duration::from_secs(1));
        lease.set_forever();
        lease.end();
        assert!(lease.is_over() && !lease.holds(now));
    }

    #[test]
    fn a_lease_that_is_set_forever_has_no_end() {
        let lease = NodeLease::none();
        lease.set_forever();
        assert!(lease.holds(Instant::now() + Duration::from_secs(1_000_000)));
        assert_eq!(lease.remaining(Instant::now()), None);
    }
}
