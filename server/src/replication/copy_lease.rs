//! The lease under which a node answers reads from a copy: a replica of a slot
//! ([`super::read_leases`]), or a cached reply for a hot key ([`crate::replication::hot`]). After a change, replies
//! wait for both kinds in one list ([`Suspensions`](super::read_leases::Suspensions)).
//!
//! **Invariant.** *A lease ends at its holder before it ends at the owner.* The holder counts from
//! its request, and allows for a slower clock. The owner counts from its reply, which is later.

use std::time::{Duration, Instant};

use forebay_cluster::membership::Timing;

/// The longest lease. It is shorter than the owner's lease of its slots, and limits the time that a
/// write waits for a holder that does not answer.
pub const LONGEST: Duration = Duration::from_millis(400);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyLease {
    /// The time of the holder's request.
    pub sent: Instant,
    /// By the owner's clock.
    pub lasts: Duration,
}

impl CopyLease {
    /// By the holder's clock.
    pub fn end(self) -> Instant {
        self.sent + self.lasts - self.lasts / Timing::DRIFT
    }
}
