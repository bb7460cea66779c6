//! The owner's part of read leases ([`super`]): it grants them, suspends slots and resumes them.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Instant;

use forebay_cluster::state::SlotSet;
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::{MAX_LEASE, PendingRevocations, ReadLease};
use crate::base::guards::Guard;
use crate::base::slot_array::SlotArray;
use crate::replication::effect::{LeaseTerms, Record};
use crate::replication::slots::state::SlotState;
use crate::replication::{Host, Replication};

/// The read leases that this node has granted.
#[derive(Default)]
pub(in crate::replication) struct GrantedLeases {
    all: Mutex<Vec<Arc<ReadLease>>>,
    /// The length of `all`.
    count: AtomicUsize,
    /// For each slot, true if it may have revocations that are not over. A read of the slot locks
    /// its log only then.
    is_pending: SlotArray<AtomicBool>,
    /// The slots of [`Replication::announce_change`] that have not been suspended since.
    announced: Mutex<Option<SlotSet>>,
    /// Held while such slots are taken and suspended, so that no other thread misses them.
    suspending: Mutex<()>,
}

/// The replicas that have asked to answer the reads of a slot.
#[derive(Default)]
pub(in crate::replication) struct SlotReaders {
    readers: SmallVec<Reader, 2>,
    /// The revocations that the slot's latest change waits for.
    pending: PendingRevocations,
}

struct Reader {
    lease: Arc<ReadLease>,
    is_resumed: bool,
}

impl GrantedLeases {
    fn add(&self, lease: &Arc<ReadLease>) {
        let mut all = self.all.lock();
        if !all.iter().any(|known| Arc::ptr_eq(known, lease)) {
            all.retain(|known| !known.is_closed() || known.lasts());
            all.push(Arc::clone(lease));
            self.count.store(all.len(), Release);
        }
    }

    fn set_pending(&self, slot: u16, is_pending: bool) {
        self.is_pending[usize::from(slot)].store(is_pending, Release);
    }
}

impl Replication {
    /// Suspends slots that are not [settled](Host::is_settled), and waits until no replica answers
    /// their reads.
    pub async fn suspend_all(&self, slots: impl Iterator<Item = u16>) {
        if !self.guards.has(Guard::Handovers) {
            return;
        }
        slots.for_each(|slot| self.suspend(slot));
        self.all_revocations().over().await;
    }

    /// Suspends a slot at the replicas that answer its reads, until it is
    /// [settled](Host::is_settled).
    pub fn suspend(&self, slot: u16) {
        self.suspend_in(&mut self.slot_state(slot).lock(), slot);
    }

    /// Call this before a change of the slot is sent, under the lock of the slot's shard.
    #[inline]
    pub(in crate::replication) fn suspend_in(&self, local: &mut SlotState, slot: u16) {
        if let Some(readers) = &mut local.readers {
            self.suspend_readers(readers, slot);
        }
    }

    #[inline(never)]
    fn suspend_readers(&self, SlotReaders { readers, pending }: &mut SlotReaders, slot: u16) {
        for reader in readers.iter_mut().filter(|reader| reader.is_resumed) {
            reader.is_resumed = false;
            self.granted.set_pending(slot, true);
            pending.send(&reader.lease, slot);
        }
    }

    /// True if [`Self::add_revocations`] may find some.
    #[inline]
    pub fn may_have_revocations(&self, slot: u16) -> bool {
        // No slot is resumed before its lease is listed.
        self.granted.count.load(Acquire) > 0 && self.granted.is_pending[usize::from(slot)].load(Acquire)
    }

    /// Adds the revocations that must be over before a client learns the slot's present state.
    pub fn add_revocations(&self, slot: u16, to: &mut PendingRevocations) {
        let mut local = self.slot_state(slot).lock();
        self.prune(&mut local, slot);
        if let Some(readers) = &local.readers {
            to.absorb(&readers.pending);
        }
    }

    /// Call this before a message about a change that is not recorded yet, under the lock of the
    /// slot's shard. [`Self::all_revocations`] then covers the change. This cannot suspend the slot
    /// itself, because the caller may hold the slot's log.
    pub fn announce_change(&self, slot: u16) {
        if self.granted.count.load(Acquire) > 0 {
            self.granted.announced.lock().get_or_insert_default().insert(slot);
        }
    }

    /// The revocations of all slots that are not over.
    pub fn all_revocations(&self) -> PendingRevocations {
        let mut revocations = PendingRevocations::default();
        if self.granted.count.load(Acquire) > 0 {
            let _suspending = self.granted.suspending.lock();
            let announced = self.granted.announced.lock().take();
            announced.iter().flat_map(SlotSet::iter).for_each(|slot| self.suspend(slot));
            self.granted.all.lock().iter().for_each(|lease| revocations.add_latest(lease));
            revocations.prune();
        }
        revocations
    }

    /// Lets no node show a run's change of the slot before the `earlier` revocations are over. Call
    /// it after the run's changes were recorded, under the same locks. `is_settled` is as for
    /// [`Host::is_settled`].
    pub fn order_change(&self, slot: u16, earlier: &PendingRevocations, is_settled: bool) {
        let mut local = self.slot_state(slot).lock();
        if self.guards.has(Guard::WriteOrder) {
            local.readers.get_or_insert_default().pending.inherit(slot, earlier);
        }
        self.resume(&mut local, slot, is_settled);
    }

    /// Lets the lease's replica answer the reads of a slot, as soon as that is safe.
    pub(in crate::replication) fn add_reader_of(&self, host: &dyn Host, lease: &Arc<ReadLease>, slot: u16) {
        let _shard = host.store().lock(slot, host.now());
        let mut local = self.slot_state(slot).lock();
        if local.is_owner() {
            let readers = &mut local.readers.get_or_insert_default().readers;
            if !readers.iter().any(|reader| Arc::ptr_eq(&reader.lease, lease)) {
                readers.push(Reader { lease: Arc::clone(lease), is_resumed: false });
            }
            self.resume(&mut local, slot, host.is_settled(slot));
        }
    }

    /// Notes that the lease's replica has stopped answering the reads of a slot.
    pub(in crate::replication) fn remove_reader_of(&self, lease: &Arc<ReadLease>, slot: u16) {
        let mut local = self.slot_state(slot).lock();
        if let Some(SlotReaders { readers, .. }) = local.readers.as_deref_mut() {
            readers.retain(|reader| !Arc::ptr_eq(&reader.lease, lease));
        }
        self.prune(&mut local, slot);
    }

    /// Answers a renewal.
    pub(in crate::replication) fn renew(&self, host: &dyn Host, lease: &Arc<ReadLease>) {
        self.granted.add(lease);
        let began = Instant::now();
        let lasts = host.lease_left().min(MAX_LEASE);
        lease.extend(began + lasts);
        let terms = LeaseTerms { lasts, owners_time: host.now(), has_current_reads: host.has_current_reads() };
        lease.push(&Record::ReadLease { terms });
        self.resume_all(host, lease.take_postponed().iter());
    }

    /// Notes that the lease's replica has processed the records up to number `through`.
    pub(in crate::replication) fn note_processed(&self, host: &dyn Host, lease: &ReadLease, through: u64) {
        self.resume_all(host, lease.acknowledge(through).into_iter());
    }

    fn resume_all(&self, host: &dyn Host, slots: impl Iterator<Item = u16>) {
        for slot in slots {
            if self.is_resumed_everywhere(slot) {
                continue;
            }
            // The lock keeps a `Resume` from getting between a revocation and its change. Nothing
            // expires without a lookup, so the time does not matter.
            let _shard = host.store().lock(slot, 0);
            self.resume(&mut self.slot_state(slot).lock(), slot, host.is_settled(slot));
        }
    }

    fn is_resumed_everywhere(&self, slot: u16) -> bool {
        let mut local = self.slot_state(slot).lock();
        self.prune(&mut local, slot);
        local.readers.as_ref().is_none_or(|all| all.readers.iter().all(|reader| reader.is_resumed))
    }

    /// Resumes the slot at each replica that may show its present state. Call it under the lock of
    /// the slot's shard.
    fn resume(&self, local: &mut SlotState, slot: u16, is_settled: bool) {
        self.prune(local, slot);
        let Some(mut all) = local.readers.take() else { return };
        let SlotReaders { readers, pending } = &mut *all;
        let is_guarded = self.guards.has(Guard::Resumes);
        for Reader { lease, is_resumed } in readers.iter_mut().filter(|reader| !reader.is_resumed) {
            let is_last = !is_guarded || pending.are_only_of(lease);
            let is_safe = is_settled && is_last && local.is_readable_at(lease.holder(), self.needed_replicas());
            *is_resumed = is_safe && lease.lasts() && lease.push(&Record::Resume { slot }).is_some();
            if !*is_resumed {
                lease.postpone(slot);
            }
        }
        local.readers = Some(all);
    }

    /// Forgets the revocations that are over, and the readers that will never answer again.
    fn prune(&self, local: &mut SlotState, slot: u16) {
        if let Some(SlotReaders { readers, pending }) = local.readers.as_deref_mut() {
            pending.prune();
            readers.retain(|Reader { lease, is_resumed }| !lease.is_closed() || *is_resumed && lease.lasts());
        }
        self.granted.set_pending(slot, local.readers.as_ref().is_some_and(|all| !all.pending.is_empty()));
        local.readers.take_if(|all| all.readers.is_empty() && all.pending.is_empty());
    }
}
