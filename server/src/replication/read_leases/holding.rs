//! The replica's part of a read lease ([`super`]): it asks for slots, renews the lease, and follows
//! the owner's records.

use std::time::{Duration, Instant};

use forebay_cluster::membership::Timing;
use forebay_cluster::state::SlotSet;

use super::{LeaseTime, MAX_LEASE, RENEWAL_INTERVAL, ReadableSlots, ReplicaReads};
use crate::base::beat;
use crate::base::guards::Guard;
use crate::replication::effect::{LeaseTerms, Record, ReplicaReply};
use crate::replication::{Host, Replication};

/// After this many renewals without a read, the lease is left to end, so that idle nodes stay idle.
const IDLE_RENEWALS: u32 = 10;

/// The error of an owner's time as the replica computes it: the drift during a lease, and rounding.
const CLOCK_MARGIN: i64 = (MAX_LEASE.as_millis() as u32 / Timing::DRIFT) as i64 + 2;

/// The length of a lease while [`Guard::ReadLease`] is off.
const UNGUARDED_LEASE: Duration = Duration::from_secs(24 * 60 * 60);

/// The read lease of one stream. Dropping it ends the lease.
pub(in crate::replication) struct LeaseHolder<'r> {
    replication: &'r Replication,
    stream: u64,
    /// The slots that the owner has offered in this stream.
    offered: SlotSet,
    /// The slots that the owner knows to be wanted.
    held: SlotSet,
    /// The time of the last renewal.
    renewed_at: Instant,
    /// True until the owner has answered the last renewal. Meanwhile no slot is asked for, so a
    /// `Resume` from before a slot's return cannot count for its next request.
    is_unanswered: bool,
    /// The renewals that are still sent without further reads.
    renewals_left: u32,
    /// The last demand that was considered.
    wanted_at: LeaseTime,
}

impl<'r> LeaseHolder<'r> {
    pub(in crate::replication) fn new(replication: &'r Replication, stream: u64) -> Self {
        LeaseHolder {
            replication,
            stream,
            offered: SlotSet::new(),
            held: SlotSet::new(),
            renewed_at: Instant::now(),
            is_unanswered: false,
            renewals_left: 0,
            wanted_at: LeaseTime::default(),
        }
    }

    /// Reads a record of the stream. Returns true if it was only about the lease.
    #[inline]
    pub(in crate::replication) fn take(&mut self, host: &dyn Host, record: &Record<'_>) -> bool {
        match record {
            Record::Suspend { slot } => self.slots().set_resumed(*slot, self.stream, false),
            Record::Resume { slot } => self.slots().set_resumed(*slot, self.stream, true),
            Record::ReadLease { terms } => self.extend(host, terms),
            Record::Follow { slot, .. } | Record::Begin { slot, .. } => {
                self.offered.insert(*slot);
                return false;
            }
            _ => return false,
        }
        true
    }

    /// True while the owner's writes may wait for this replica.
    pub(in crate::replication) fn is_active(&self) -> bool {
        self.renewals_left > 0
    }

    /// The time of the next call of [`Self::renew`], if one is needed.
    #[inline]
    pub(in crate::replication) fn next_renewal(&self) -> Option<Instant> {
        let is_needed = self.is_active() || self.slots().wanted_at() != self.wanted_at;
        (is_needed && !self.is_unanswered).then(|| beat::next(RENEWAL_INTERVAL, self.renewed_at))
    }

    /// Returns the requests for the owner, if there are any.
    pub(in crate::replication) fn renew(&mut self, host: &dyn Host) -> Vec<u8> {
        (self.renewed_at, self.wanted_at) = (Instant::now(), self.slots().wanted_at());
        let may_read = host.may_hold_leases() && host.replica_reads() != ReplicaReads::Off;
        let (mut requests, mut was_read) = (Vec::new(), false);
        for slot in self.offered.clone().iter() {
            // A former owner's stream must leave the mark to the stream that holds the slot.
            was_read |= self.review(slot, may_read, &mut requests) && self.slots().take_was_read(slot);
        }
        self.renewals_left = if was_read { IDLE_RENEWALS } else { self.renewals_left.saturating_sub(1) };
        if self.held.is_empty() {
            self.renewals_left = 0;
        }
        if self.is_active() || !requests.is_empty() {
            self.is_unanswered = true;
            ReplicaReply::Renew.write(&mut requests);
        }
        requests
    }

    /// Asks for a slot or returns it, if necessary. Returns true if the slot is held afterwards.
    fn review(&mut self, slot: u16, may_read: bool, requests: &mut Vec<u8>) -> bool {
        let is_held = self.held.contains(slot);
        let is_wanted = may_read && self.slots().is_wanted(slot, is_held);
        if is_held && !(is_wanted && self.slots().is_claimed_by(slot, self.stream)) {
            self.slots().release(slot, self.stream);
            self.held.remove(slot);
            ReplicaReply::Return { slot }.write(requests);
        } else if !is_held && is_wanted && self.claim(slot) {
            self.held.insert(slot);
            ReplicaReply::Want { slot }.write(requests);
        }
        self.held.contains(slot)
    }

    /// False unless the replica is complete, and follows this stream.
    fn claim(&self, slot: u16) -> bool {
        let local = self.replication.slot_state(slot).lock();
        let is_following = local.state().is_advancing() && local.state().takes(self.stream);
        if is_following {
            self.slots().claim(slot, self.stream);
        }
        is_following
    }

    fn extend(&mut self, host: &dyn Host, terms: &LeaseTerms) {
        // Otherwise this node would not know which reads must wait for the database's commits.
        let knows_groups = host.has_current_reads() || !terms.has_current_reads;
        if !std::mem::take(&mut self.is_unanswered) || !knows_groups {
            return;
        }
        let (slots, guards, now) = (self.slots(), &self.replication.guards, Instant::now());
        let owners_time = if guards.has(Guard::Clocks) { terms.owners_time } else { host.now() };
        let offset = |at| owners_time.saturating_sub(slots.time_of(at).0 as i64);
        let (least, greatest) = (offset(now), offset(self.renewed_at));
        slots.set_offsets(self.stream, least.saturating_sub(CLOCK_MARGIN)..=greatest.saturating_add(CLOCK_MARGIN));
        let lasts = terms.lasts.min(MAX_LEASE);
        let end = if guards.has(Guard::ReadLease) {
            (self.renewed_at + lasts - lasts / Timing::DRIFT).min(now + host.lease_left().min(MAX_LEASE))
        } else {
            now + UNGUARDED_LEASE
        };
        for slot in self.held.iter() {
            slots.set_end(slot, self.stream, slots.time_of(end));
        }
    }

    fn slots(&self) -> &'r ReadableSlots {
        &self.replication.readable
    }
}

impl Drop for LeaseHolder<'_> {
    fn drop(&mut self) {
        if self.replication.guards.has(Guard::ReadLease) {
            self.held.iter().for_each(|slot| self.slots().release(slot, self.stream));
        }
    }
}
