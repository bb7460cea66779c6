//! The slots whose reads this node's replicas may answer ([`super`]), and the slots that they want.
//! Requests read this table without a lock of its own.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicI64, AtomicU8, AtomicU64};
use std::time::{Duration, Instant};

use forebay_cluster::SLOT_COUNT;
use forebay_store::UnixMillis;
use parking_lot::Mutex;

use super::RENEWAL_INTERVAL;

/// The state of this node's read leases, by slot.
pub struct ReadableSlots {
    /// The reference point of [`LeaseTime`].
    base: Instant,
    /// For each slot: [`RESUMED`], the end of the lease, and the stream's tag. 0 if no stream has
    /// asked for the slot. The tag keeps the stream of a former owner from renewing the next
    /// owner's lease.
    leases: Box<[AtomicU64]>,
    /// For each slot: [`WAS_READ`], and a credit that reads raise and writes lower. Threads may
    /// lose each other's updates, which only delays a decision.
    credits: Box<[AtomicU8]>,
    /// When a read last found a slot that deserves a lease and has none.
    wanted_at: AtomicU64,
    /// For each stream, the limits of its owner's time of day minus the [`LeaseTime`], and when
    /// they were set.
    offsets: Mutex<HashMap<u64, (RangeInclusive<i64>, Instant)>>,
    least_offset: AtomicI64,
    greatest_offset: AtomicI64,
}

/// The reads that a node sends to replicas, including its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicaReads {
    /// The reads of slots that have at least two reads for each write.
    #[default]
    Auto,
    /// The reads of all slots.
    Always,
    /// No reads.
    Off,
}

/// Milliseconds on this process's monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseTime(pub(super) u64);

const RESUMED: u64 = 1 << 63;
const TAG_BITS: u32 = 24;
const TAG: u64 = (1 << TAG_BITS) - 1;

/// The slot was read since the last renewal.
const WAS_READ: u8 = 1 << 7;

/// A write takes the credit of this many reads. It waits for a round trip and causes one more
/// message, which costs about as much as forwarding two reads.
const READS_PER_WRITE: u8 = 2;

/// With this credit, the replica asks for a slot. It returns the slot when no credit is left. With
/// as many writes as reads, one slot of fifty reaches this by chance.
const ENOUGH_CREDIT: u8 = 8;

/// The most credit. It limits the writes that still wait after the reads of a slot have ended.
const MOST_CREDIT: u8 = 32;

/// An owner's clock offset counts for much longer than its lease, so that it still holds for a read
/// that has just found its slot readable.
const OFFSETS_KEPT: Duration = Duration::from_secs(10);

impl Default for ReadableSlots {
    fn default() -> Self {
        ReadableSlots {
            base: Instant::now(),
            leases: (0..SLOT_COUNT).map(|_| AtomicU64::new(0)).collect(),
            credits: (0..SLOT_COUNT).map(|_| AtomicU8::new(0)).collect(),
            wanted_at: AtomicU64::new(0),
            offsets: Mutex::default(),
            least_offset: AtomicI64::new(0),
            greatest_offset: AtomicI64::new(0),
        }
    }
}

impl ReadableSlots {
    /// The present time, rounded down.
    #[inline]
    pub fn now(&self) -> LeaseTime {
        self.time_of(Instant::now())
    }

    #[inline]
    pub(in crate::replication) fn time_of(&self, at: Instant) -> LeaseTime {
        let since = at.saturating_duration_since(self.base);
        LeaseTime(since.as_secs() * 1000 + u64::from(since.subsec_millis()))
    }

    /// True if the replica may answer a read that was sent before `now`. Call it under the lock of
    /// the slot's shard, and read under the same lock.
    #[inline]
    pub fn is_readable(&self, slot: u16, now: LeaseTime) -> bool {
        self.lease(slot).load(Acquire) > RESUMED | now.0 << TAG_BITS | TAG
    }

    /// True if the slot has a lease, even if it is suspended at the moment.
    #[inline]
    pub fn is_leased(&self, slot: u16, now: LeaseTime) -> bool {
        self.lease(slot).load(Relaxed) & !RESUMED > now.0 << TAG_BITS | TAG
    }

    /// The slots that have a lease now.
    pub fn leased(&self) -> impl Iterator<Item = u16> {
        let now = self.now();
        (0..SLOT_COUNT).filter(move |slot| self.is_leased(*slot, now))
    }

    /// The limits of the time of day at the owners. Call it after [`Self::is_readable`].
    #[inline]
    pub fn owners_time(&self, now: LeaseTime) -> RangeInclusive<UnixMillis> {
        let at = |offset: &AtomicI64| offset.load(Relaxed).saturating_add(now.0 as i64);
        at(&self.least_offset)..=at(&self.greatest_offset)
    }

    /// Counts reads of a slot that its replica here answers, or could answer with a lease.
    #[inline]
    pub fn count_reads(&self, slot: u16, reads: u8) {
        let credit = &self.credits[usize::from(slot)];
        let before = credit.load(Relaxed);
        // The usual case writes nothing, so that threads share the cache line.
        if before != WAS_READ | MOST_CREDIT {
            credit.store(WAS_READ | (before & !WAS_READ).saturating_add(reads).min(MOST_CREDIT), Relaxed);
        }
    }

    /// Counts a client's write of a slot, if `counts` is true.
    #[inline]
    pub(in crate::replication) fn count_write(&self, slot: u16, counts: impl FnOnce() -> bool) {
        let credit = &self.credits[usize::from(slot)];
        let before = credit.load(Relaxed);
        if before & !WAS_READ > 0 && counts() {
            credit.store(before & WAS_READ | (before & !WAS_READ).saturating_sub(READS_PER_WRITE), Relaxed);
        }
    }

    /// Notes that a read of the slot was not answered. Returns true if the streams should ask for
    /// leases now.
    pub(in crate::replication) fn note_demand(&self, slot: u16, now: LeaseTime) -> bool {
        let is_due = self.credit(slot) >= ENOUGH_CREDIT
            && !self.is_leased(slot, now)
            && now.0 >= self.wanted_at.load(Relaxed) + RENEWAL_INTERVAL.as_millis() as u64;
        if is_due {
            self.wanted_at.store(now.0, Relaxed);
        }
        is_due
    }

    pub(super) fn wanted_at(&self) -> LeaseTime {
        LeaseTime(self.wanted_at.load(Relaxed))
    }

    /// True if the slot has enough credit to ask for it, or to keep it if it `is_held`.
    pub(super) fn is_wanted(&self, slot: u16, is_held: bool) -> bool {
        self.credit(slot) >= if is_held { 1 } else { ENOUGH_CREDIT }
    }

    /// True if the slot was read since the last call.
    pub(super) fn take_was_read(&self, slot: u16) -> bool {
        let credit = &self.credits[usize::from(slot)];
        let before = credit.load(Relaxed);
        if before & WAS_READ != 0 {
            credit.store(before & !WAS_READ, Relaxed);
        }
        before & WAS_READ != 0
    }

    /// Takes the slot out of its lease. Call it under the lock of the slot's log.
    pub(in crate::replication) fn forget(&self, slot: u16) {
        self.lease(slot).store(0, Release);
    }

    /// Gives the slot to a stream, suspended and without a lease. Call it under the lock of the
    /// slot's log, if the replica follows this stream.
    pub(super) fn claim(&self, slot: u16, stream: u64) {
        self.lease(slot).store(tag_of(stream), Release);
    }

    pub(super) fn is_claimed_by(&self, slot: u16, stream: u64) -> bool {
        self.lease(slot).load(Relaxed) & TAG == tag_of(stream)
    }

    pub(super) fn release(&self, slot: u16, stream: u64) {
        self.change(slot, stream, |_| 0);
    }

    pub(super) fn set_resumed(&self, slot: u16, stream: u64, is_resumed: bool) {
        self.change(slot, stream, |lease| if is_resumed { lease | RESUMED } else { lease & !RESUMED });
    }

    pub(super) fn set_end(&self, slot: u16, stream: u64, end: LeaseTime) {
        self.change(slot, stream, |lease| lease & (RESUMED | TAG) | (end.0 << TAG_BITS) & !RESUMED);
    }

    /// Sets the limits of a stream's clock offset. Call it before the stream's leases are extended.
    pub(super) fn set_offsets(&self, stream: u64, offsets: RangeInclusive<i64>) {
        let (mut all, now) = (self.offsets.lock(), Instant::now());
        all.retain(|other, (_, set_at)| *other != stream && now - *set_at < OFFSETS_KEPT);
        let least = all.values().map(|(other, _)| *other.start()).fold(*offsets.start(), i64::min);
        let greatest = all.values().map(|(other, _)| *other.end()).fold(*offsets.end(), i64::max);
        self.least_offset.store(least, Relaxed);
        self.greatest_offset.store(greatest, Relaxed);
        all.insert(stream, (offsets, now));
    }

    fn change(&self, slot: u16, stream: u64, change: impl Fn(u64) -> u64) {
        let if_own = |lease| (lease & TAG == tag_of(stream)).then(|| change(lease));
        let _of_another_stream = self.lease(slot).try_update(Release, Relaxed, if_own);
    }

    fn credit(&self, slot: u16) -> u8 {
        self.credits[usize::from(slot)].load(Relaxed) & !WAS_READ
    }

    #[inline]
    fn lease(&self, slot: u16) -> &AtomicU64 {
        &self.leases[usize::from(slot)]
    }
}

impl ReplicaReads {
    /// The mode with this name.
    pub fn of(name: &str) -> Option<ReplicaReads> {
        [ReplicaReads::Auto, ReplicaReads::Always, ReplicaReads::Off].into_iter().find(|mode| mode.as_str() == name)
    }

    /// The value of `--replica-reads`.
    pub fn as_str(self) -> &'static str {
        match self {
            ReplicaReads::Auto => "auto",
            ReplicaReads::Always => "always",
            ReplicaReads::Off => "off",
        }
    }
}

/// Never 0. Two streams have the same tag only if 16 million others began between them.
fn tag_of(stream: u64) -> u64 {
    stream % TAG + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOT: u16 = 7;

    #[test]
    fn a_slot_is_readable_only_while_it_is_resumed_and_its_lease_lasts() {
        let slots = ReadableSlots::default();
        let readable = || [99, 100].map(|now| slots.is_readable(SLOT, LeaseTime(now)));
        slots.claim(SLOT, 1);
        slots.set_resumed(SLOT, 1, true);
        assert_eq!(readable(), [false, false]);
        slots.set_end(SLOT, 1, LeaseTime(100));
        assert_eq!(readable(), [true, false]);
        slots.set_resumed(SLOT, 1, false);
        assert_eq!(readable(), [false, false]);
        assert!(slots.is_leased(SLOT, LeaseTime(99)) && !slots.is_leased(SLOT, LeaseTime(100)));
    }

    #[test]
    fn the_stream_of_a_former_owner_changes_nothing() {
        let slots = ReadableSlots::default();
        slots.claim(SLOT, 1);
        slots.forget(SLOT);
        slots.claim(SLOT, 2);
        slots.set_end(SLOT, 2, LeaseTime(100));
        slots.set_resumed(SLOT, 1, true);
        assert!(!slots.is_readable(SLOT, LeaseTime(0)));
        slots.set_resumed(SLOT, 2, true);
        slots.set_end(SLOT, 1, LeaseTime(500));
        slots.release(SLOT, 1);
        assert_eq!([99, 100].map(|now| slots.is_readable(SLOT, LeaseTime(now))), [true, false]);
    }

    #[test]
    fn only_slots_with_few_writes_are_wanted() {
        for (counts_writes, reads_per_write, is_wanted) in [(true, 1, false), (true, 3, true), (false, 1, true)] {
            let slots = ReadableSlots::default();
            for _ in 0..100 {
                slots.count_reads(SLOT, reads_per_write);
                slots.count_write(SLOT, || counts_writes);
            }
            assert_eq!([false, true].map(|is_held| slots.is_wanted(SLOT, is_held)), [is_wanted; 2]);
        }
    }
}
