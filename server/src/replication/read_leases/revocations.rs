//! A read lease as its owner sees it, and the revocations that replies wait for.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use forebay_cluster::NodeNumber;
use forebay_cluster::state::SlotSet;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::Notify;

use crate::replication::effect::Record;
use crate::replication::owner::outbox::Shared;
use crate::replication::owner::peer::Peer;

/// All that must be over before a change may be shown, because other nodes can answer without it.
#[derive(Clone, Default)]
pub struct PendingRevocations {
    /// Each lease has one at most, because a replica reads its stream in order.
    of_leases: SmallVec<Revocation, 2>,
}

#[derive(Clone)]
struct Revocation {
    lease: Arc<ReadLease>,
    /// The number of the `Suspend` record, or [`NOT_SENT`].
    ticket: u64,
}

/// The ticket of a revocation whose stream has ended. Only the end of the lease ends it.
const NOT_SENT: u64 = u64::MAX;

/// The read lease of one stream.
pub(in crate::replication) struct ReadLease {
    peer: Arc<Peer>,
    /// The stream's generation of the peer's outbox.
    generation: u64,
    /// The reference point of `until`.
    base: Instant,
    /// The end of the lease, in microseconds.
    until: AtomicU64,
    /// The last record that the peer has acknowledged in this stream. The peer's own count also
    /// covers records that were dropped with a stream.
    processed: AtomicU64,
    last_revocation: AtomicU64,
    is_closed: AtomicBool,
    progress: Notify,
    /// The slots that wait for this lease's revocations, each with the ticket.
    due: Mutex<VecDeque<(u64, u16)>>,
    /// The slots that could not be resumed. The next renewal tries again.
    postponed: Mutex<SlotSet>,
}

impl PendingRevocations {
    /// True if there is nothing to wait for.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.of_leases.is_empty()
    }

    /// Adds further revocations.
    pub fn absorb(&mut self, others: &PendingRevocations) {
        for Revocation { lease, ticket } in &others.of_leases {
            self.add(lease, *ticket);
        }
    }

    /// Waits until all are over. That takes at most two leases, because a replica renews its lease
    /// only after it has read the answer to its last renewal.
    pub async fn over(&self) {
        for revocation in &self.of_leases {
            loop {
                let progress = revocation.lease.progress.notified();
                let Some(end) = revocation.pending_until() else { break };
                let _ended = tokio::time::timeout_at(end.into(), progress).await;
            }
        }
    }

    /// Returns false if a known revocation covers this one.
    fn add(&mut self, lease: &Arc<ReadLease>, ticket: u64) -> bool {
        match self.of_leases.iter_mut().find(|known| Arc::ptr_eq(&known.lease, lease)) {
            Some(known) if known.ticket >= ticket => return false,
            Some(known) => known.ticket = ticket,
            None => self.of_leases.push(Revocation { lease: Arc::clone(lease), ticket }),
        }
        true
    }

    /// Suspends a slot at the lease's replica. These must be the slot's revocations.
    pub(super) fn send(&mut self, lease: &Arc<ReadLease>, slot: u16) {
        let ticket = lease.push(&Record::Suspend { slot }).unwrap_or(NOT_SENT);
        lease.last_revocation.fetch_max(ticket, Release);
        self.add_for(slot, lease, ticket);
    }

    /// As [`Self::absorb`], for the revocations of `slot`.
    pub(super) fn inherit(&mut self, slot: u16, earlier: &PendingRevocations) {
        for Revocation { lease, ticket } in earlier.of_leases.iter().filter(|earlier| !earlier.is_acknowledged()) {
            self.add_for(slot, lease, *ticket);
        }
    }

    fn add_for(&mut self, slot: u16, lease: &Arc<ReadLease>, ticket: u64) {
        if self.add(lease, ticket) && !lease.is_closed() {
            lease.due.lock().push_back((ticket, slot));
        }
    }

    /// Adds the latest revocation of a lease.
    pub(super) fn add_latest(&mut self, lease: &Arc<ReadLease>) {
        self.add(lease, lease.last_revocation.load(Acquire));
    }

    /// Removes the revocations that are over.
    pub(super) fn prune(&mut self) {
        self.of_leases.retain(|revocation| revocation.pending_until().is_some());
    }

    /// True if there are no revocations but this lease's.
    pub(super) fn are_only_of(&self, lease: &Arc<ReadLease>) -> bool {
        self.of_leases.iter().all(|revocation| Arc::ptr_eq(&revocation.lease, lease))
    }
}

impl Revocation {
    fn is_acknowledged(&self) -> bool {
        self.lease.processed.load(Acquire) >= self.ticket
    }

    /// The present end of the lease. `None` if the revocation is over.
    fn pending_until(&self) -> Option<Instant> {
        if self.is_acknowledged() {
            return None;
        }
        Some(self.lease.end()).filter(|end| Instant::now() < *end)
    }
}

impl ReadLease {
    /// The lease of a stream that begins now. It lasts only after a renewal.
    pub(in crate::replication) fn new(peer: &Arc<Peer>) -> Arc<ReadLease> {
        Arc::new(ReadLease {
            peer: Arc::clone(peer),
            generation: peer.outbox.generation(),
            base: Instant::now(),
            until: AtomicU64::new(0),
            processed: AtomicU64::new(0),
            last_revocation: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
            progress: Notify::new(),
            due: Mutex::default(),
            postponed: Mutex::default(),
        })
    }

    pub(super) fn holder(&self) -> NodeNumber {
        self.peer.number
    }

    /// Sends a record in this lease's stream, and returns its number. `None` if the stream has
    /// ended.
    pub(super) fn push(&self, record: &Record<'_>) -> Option<u64> {
        crate::replication::owner::recording::with_scratch(|bytes| {
            record.write(bytes);
            self.peer.outbox.push(self.generation, &Shared::new(bytes, record.is_numbered().into()))
        })
    }

    /// Call this before the replica learns of the new end.
    pub(super) fn extend(&self, end: Instant) {
        // Rounded up.
        self.until.fetch_max(end.saturating_duration_since(self.base).as_micros() as u64 + 1, SeqCst);
    }

    fn end(&self) -> Instant {
        self.base + Duration::from_micros(self.until.load(SeqCst))
    }

    pub(super) fn lasts(&self) -> bool {
        Instant::now() < self.end()
    }

    /// Notes the end of the stream. The lease still lasts until its time is over.
    pub(in crate::replication) fn close(&self) {
        self.is_closed.store(true, Relaxed);
        *self.due.lock() = VecDeque::new();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    /// Notes an acknowledgement, and returns the slots that have waited for it.
    pub(super) fn acknowledge(&self, through: u64) -> SmallVec<u16, 32> {
        self.processed.fetch_max(through, Release);
        self.progress.notify_waiters();
        let mut due = self.due.lock();
        let acknowledged = due.iter().take_while(|(ticket, _)| *ticket <= through).count();
        due.drain(..acknowledged).map(|(_, slot)| slot).collect()
    }

    pub(super) fn postpone(&self, slot: u16) {
        self.postponed.lock().insert(slot);
    }

    pub(in crate::replication) fn has_postponed(&self) -> bool {
        !self.postponed.lock().is_empty()
    }

    pub(super) fn take_postponed(&self) -> SlotSet {
        std::mem::take(&mut self.postponed.lock())
    }
}
