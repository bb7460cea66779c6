//! Read leases: a replica answers reads itself, and no client can tell that from its owner's
//! answer.
//!
//! A replica asks the owner for the slots that it reads much more often than clients write them. It
//! renews one *read lease* for all of them, over the stream that brings their changes. Each of
//! these slots is *resumed* or *suspended* there, by records in the same stream. The replica
//! answers a read only if its lease lasts, the slot is resumed, and it has the key ([`holding`]).
//! It forwards all other reads. The owner suspends a slot before each change, and resumes it
//! afterwards ([`granting`]). A revocation is *over* when the replica has acknowledged it, or when
//! the replica's lease has ended.
//!
//! **Invariant.** *After a client has seen a change, or got its reply, no replica answers from a
//! state without that change.*
//!
//! 1. *A change suspends its slot at every replica where it is resumed.* The `Suspend` record
//!    precedes the change in the stream, and the next `Resume` follows it, because both are sent
//!    under the lock of the slot's shard. So a replica lacks a change only until it reads the
//!    revocation.
//! 2. *The owner shows the change only when the slot's revocations are over.* The replies to writes
//!    and to reads of the slot wait for them, and so do messages to subscribers.
//! 3. *A replica shows the change only when the other replicas' revocations are over.* Until then
//!    the owner sends no `Resume`. With `--min-acks`, enough replicas must have the change, too.
//! 4. *A change inherits the revocations of its command, and of its client's earlier requests.* So
//!    no client sees a part of a transaction, or the second write of a pipeline without the first.
//! 5. *A lease ends at the replica before it ends at the owner.* The replica counts from its
//!    request, and subtracts the possible difference in the speed of two clocks. The owner counts
//!    from its answer. The answer follows all earlier revocations in the stream, so a late renewal
//!    is harmless.
//! 6. *The owner keeps a lease until it has ended,* even if the cluster has removed the replica, or
//!    the stream has broken. So the replica stops answering before the owner stops waiting for it.
//! 7. *No lease outlives the owner's right to the slot.* It ends before the owner's own lease.
//!    Before the owner hands a slot over or reports its end, it suspends the slot, and waits.
//! 8. *A replica that has missed a record answers nothing.* A failed record, a `Follow`, a full
//!    sync and a new role all take the slot out of the lease, under the lock of its shard.
//! 9. *Changes that send no record are suspended too, or predicted.* A slot stays suspended while
//!    it may have entries of former groups ([`crate::cache::groups`]). For expiry, each lease has
//!    the owner's time. The replica forwards the read of an entry whose deadline may have passed at
//!    the owner. A [step of the owner's clock](super::Replication::clock_steps) voids this prediction.
//! 10. *A replica has no entry that its owner lacks,* so the owner's removals reach all entries. A
//!     new owner that may lack entries, for example after an eviction, gives all replicas a full
//!     sync.
//!
//! A fill of a missing key suspends nothing. A replica that lacks the key forwards its reads, and
//! the removal of the former entry had a revocation of its own.
//!
//! A lease also ends before the replica's own lease as a member. So a change of the users, which
//! waits for all running members, reaches every replica that answers.

mod granting;
mod holding;
mod readable;
mod revocations;

use std::time::Duration;

pub(super) use granting::{GrantedLeases, SlotReaders};
pub(super) use holding::LeaseHolder;
pub use readable::{LeaseTime, ReadableSlots, ReplicaReads};
pub use revocations::PendingRevocations;
pub(super) use revocations::ReadLease;

/// The longest read lease. A write waits at most twice as long for a replica that does not answer.
pub const MAX_LEASE: Duration = Duration::from_millis(400);
const _: () = assert!(MAX_LEASE.as_millis() <= crate::base::clock::ClockSteps::MARGIN.as_millis());

/// The time between two renewals. A lease survives two late ones.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(100);
