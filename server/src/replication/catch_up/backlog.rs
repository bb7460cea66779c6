//! The latest effects of this node's slots, from which a replica that is a little behind catches up
//! ([`crate::replication::catch_up`]). Replicas keep them too, because any of them may become the owner.
//!
//! The effects of each owner have their own *lane*. So the last effects of a dead owner stay until
//! its slots have a successor, however much the other owners write meanwhile. Each effect points to
//! the one before it in its slot, so a search costs in proportion to the effects that it finds.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use forebay_cluster::NodeNumber;
use parking_lot::{Mutex, RwLock};

use crate::base::budget::{self, Budget};
use crate::replication::effect::frames::whole_records;
use crate::replication::effect::{LENGTH, Record};

/// The most bytes of this node's own effects, and of all other owners' together. That is a second of
/// 100,000 small writes.
const LIMIT: usize = 16 << 20;

/// Older effects are freed. After this time, the cluster gives a missing node's replicas to others.
const RETENTION_TIME: Duration = Duration::from_secs(60);

/// A lane grows and shrinks by blocks of this many bytes. A longer effect gets a block of its size.
const BLOCK: usize = 16 << 10;

/// An effect is not kept if it would take more than one part in this many of its lane. Sending its slot
/// costs little more.
const LARGEST_SHARE: usize = 16;

#[derive(Default)]
pub struct Backlog {
    own: Lane,
    others: RwLock<BTreeMap<NodeNumber, Arc<Lane>>>,
    /// The length of `others`, for threads that hold the lock of a lane.
    other_count: AtomicUsize,
    last_block: AtomicU64,
}

/// The place of an effect: the number of its block times [`BLOCK`], plus its offset. The default is no
/// place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::replication) struct Address(u64);

#[derive(Default)]
pub(in crate::replication) struct Lane(Mutex<Blocks>);

#[derive(Default)]
struct Blocks {
    /// In ascending order of their numbers.
    list: VecDeque<Block>,
    bytes: usize,
}

/// Records, each behind the [`Address`] of its slot's previous one.
struct Block {
    number: u64,
    begun: Instant,
    bytes: Vec<u8>,
}

impl Backlog {
    /// Keeps an effect of this node. `record` continues in `rest`. `last` is the slot's latest effect.
    #[inline]
    pub(in crate::replication) fn keep_own(&self, last: &mut Address, record: &[u8], rest: &[u8]) {
        self.keep(&self.own, last, [record, rest]);
    }

    /// Keeps an effect that a replica has applied. `record` lacks its length.
    #[inline]
    pub(in crate::replication) fn keep_applied(&self, lane: &Lane, last: &mut Address, record: &[u8]) {
        self.keep(lane, last, [&(record.len() as u32).to_le_bytes(), record]);
    }

    /// The lane for the effects of another node.
    pub(in crate::replication) fn lane_of(&self, owner: NodeNumber) -> Arc<Lane> {
        let mut others = self.others.write();
        let lane = Arc::clone(others.entry(owner).or_default());
        self.other_count.store(others.len(), Relaxed);
        drop(others);
        self.trim(budget::BACKLOG);
        lane
    }

    /// Frees the lanes of owners that have left, unless a stream still uses them.
    pub(in crate::replication) fn retain_lanes(&self, is_member: impl Fn(NodeNumber) -> bool) {
        let mut others = self.others.write();
        others.retain(|owner, lane| is_member(*owner) || Arc::strong_count(lane) > 1);
        self.other_count.store(others.len(), Relaxed);
    }

    /// Drops the oldest effects that exceed the budget.
    pub(in crate::replication) fn trim(&self, budget: Budget) {
        self.visit_lanes(|lane| drop(lane.0.lock().shrink_to(self.limit_of(lane, budget))));
    }

    /// Frees the blocks whose effects are all older than [`RETENTION_TIME`].
    pub(in crate::replication) fn expire(&self, now: Instant) {
        self.visit_lanes(|lane| {
            let mut blocks = lane.0.lock();
            let old = blocks.list.partition_point(|block| now.saturating_duration_since(block.begun) > RETENTION_TIME);
            let kept = blocks.list.range(old.saturating_sub(1)..).map(|block| block.bytes.capacity()).sum();
            blocks.shrink_to(kept);
        });
    }

    pub fn bytes(&self) -> usize {
        let mut bytes = 0;
        self.visit_lanes(|lane| bytes += lane.0.lock().bytes);
        bytes
    }

    /// The most [`Self::bytes`]. This node's own effects have one half.
    pub fn limit(&self) -> usize {
        2 * self.limit_of(&self.own, budget::BACKLOG)
    }

    /// The records of the slot with the sequence numbers from `after + 1` to `through`, the latest first.
    /// `last` must be the last of them. `None` if any is missing.
    pub(in crate::replication) fn effects(
        &self,
        slot: u16,
        mut last: Address,
        after: u64,
        through: u64,
    ) -> Option<Vec<Vec<u8>>> {
        let others = self.others.read();
        let lanes = || std::iter::once(&self.own).chain(others.values().map(Arc::as_ref));
        let read = |sequence| {
            let (previous, record) = lanes().find_map(|lane| lane.0.lock().read(last))?;
            last = previous;
            // Some changes are not kept, for example those of a slot without replicas.
            (Record::place_of(&record[LENGTH..]) == Some((slot, sequence))).then_some(record)
        };
        (after + 1..=through).rev().map(read).collect()
    }

    #[inline]
    fn keep(&self, lane: &Lane, last: &mut Address, parts: [&[u8]; 2]) {
        let (previous, mut blocks) = (std::mem::take(last).0.to_le_bytes(), lane.0.lock());
        let size = previous.len() + parts[0].len() + parts[1].len();
        let has_room = blocks.list.back().is_some_and(|block| block.bytes.len() + size <= BLOCK);
        if !has_room && !self.add_block(&mut blocks, size.max(BLOCK), self.limit_of(lane, budget::BACKLOG)) {
            return;
        }
        let Some(block) = blocks.list.back_mut() else { return };
        *last = Address(block.number * BLOCK as u64 + block.bytes.len() as u64);
        block.bytes.extend_from_slice(&previous);
        block.bytes.extend_from_slice(parts[0]);
        block.bytes.extend_from_slice(parts[1]);
    }

    /// False if the lane is too small for the block.
    #[cold]
    fn add_block(&self, blocks: &mut Blocks, size: usize, limit: usize) -> bool {
        if size > limit.min(BLOCK.max(limit / LARGEST_SHARE)) {
            return false;
        }
        let freed = blocks.shrink_to(limit - size).filter(|bytes| bytes.capacity() == size);
        let mut bytes = freed.unwrap_or_else(|| Vec::with_capacity(size));
        bytes.clear();
        blocks.bytes += bytes.capacity();
        blocks.list.push_back(Block {
            number: self.last_block.fetch_add(1, Relaxed) + 1,
            begun: Instant::now(),
            bytes,
        });
        true
    }

    fn limit_of(&self, lane: &Lane, budget: Budget) -> usize {
        let sharers = if std::ptr::eq(lane, &self.own) { 1 } else { self.other_count.load(Relaxed).max(1) };
        budget.up_to(LIMIT) / sharers
    }

    fn visit_lanes(&self, mut visit: impl FnMut(&Lane)) {
        visit(&self.own);
        self.others.read().values().for_each(|lane| visit(lane));
    }
}

impl Blocks {
    /// Drops the oldest blocks, and returns the memory of the last one.
    fn shrink_to(&mut self, limit: usize) -> Option<Vec<u8>> {
        let mut freed = None;
        while self.bytes > limit {
            let block = self.list.pop_front()?;
            self.bytes -= block.bytes.capacity();
            freed = Some(block.bytes);
        }
        freed
    }

    /// The address of the slot's previous effect, and the record with its length.
    fn read(&self, Address(address): Address) -> Option<(Address, Vec<u8>)> {
        let at = self.list.binary_search_by_key(&(address / BLOCK as u64), |block| block.number).ok()?;
        let (previous, rest) = self.list[at].bytes[(address % BLOCK as u64) as usize..].split_first_chunk()?;
        let length = LENGTH + whole_records(rest).next()?.len();
        Some((Address(u64::from_le_bytes(*previous)), rest[..length].to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::effect::Effect;

    fn record(slot: u16, sequence: u64, size: usize) -> Vec<u8> {
        let (mut record, entry) = (Vec::new(), vec![sequence as u8; size]);
        Record::Effect { slot, sequence, effect: Effect::Put { db: 0, key: b"k", entry: &entry } }.write(&mut record);
        record
    }

    #[test]
    fn the_effects_of_a_slot_are_found_across_lanes_and_blocks() {
        let (backlog, mut last, mut other) = (Backlog::default(), Address::default(), Address::default());
        let (lane, sizes) = (backlog.lane_of(NodeNumber(2)), [10, BLOCK - 30, 5, 3 * BLOCK, 0, 9_000, 9_000]);
        let records: Vec<_> = (1..).zip(sizes).map(|(sequence, size)| record(7, sequence, size)).collect();
        for (sequence, bytes) in (1..).zip(&records) {
            if sequence <= 3 {
                backlog.keep_applied(&lane, &mut last, &bytes[LENGTH..]);
            } else {
                backlog.keep_own(&mut last, &bytes[..9], &bytes[9..]);
            }
            backlog.keep_own(&mut other, &record(8, sequence, 100), &[]);
        }
        for after in 0..=records.len() {
            let expected: Vec<_> = records[after..].iter().rev().cloned().collect();
            assert!(backlog.effects(7, last, after as u64, 7) == Some(expected), "after {after}");
        }
    }

    #[test]
    fn nothing_is_found_across_an_effect_that_was_not_kept() {
        for skipped in [None, Some(LIMIT / LARGEST_SHARE)] {
            let (backlog, mut last) = (Backlog::default(), Address::default());
            backlog.keep_own(&mut last, &record(7, 1, 10), &[]);
            skipped.inspect(|size| backlog.keep_own(&mut last, &record(7, 2, *size), &[]));
            assert_eq!(backlog.effects(7, last, 1, 2), None);
            backlog.keep_own(&mut last, &record(7, 3, 10), &[]);
            assert_eq!([0, 1, 2].map(|after| backlog.effects(7, last, after, 3).is_some()), [false, false, true]);
        }
    }

    #[test]
    fn an_idle_lane_keeps_only_its_last_block() {
        let (backlog, mut last) = (Backlog::default(), Address::default());
        (1..=3).for_each(|sequence| backlog.keep_own(&mut last, &record(7, sequence, BLOCK / 2), &[]));
        let left =
            [Duration::ZERO, 2 * RETENTION_TIME].map(|age| (backlog.expire(Instant::now() + age), backlog.bytes()).1);
        assert_eq!(left, [3 * BLOCK, BLOCK]);
    }

    #[test]
    fn a_busy_owner_displaces_only_its_own_effects() {
        let (backlog, mut of_dead, mut of_busy) = (Backlog::default(), Address::default(), Address::default());
        let [dead, busy] = [2, 3].map(|owner| backlog.lane_of(NodeNumber(owner)));
        backlog.keep_applied(&dead, &mut of_dead, &record(7, 1, 10)[LENGTH..]);
        let count = (LIMIT / 4_000) as u64;
        (1..=count).for_each(|at| backlog.keep_applied(&busy, &mut of_busy, &record(8, at, 4_000)[LENGTH..]));
        assert_eq!(backlog.bytes(), LIMIT / 2 + BLOCK);
        assert!(backlog.effects(7, of_dead, 0, 1).is_some());
        assert!(backlog.effects(8, of_busy, 0, count).is_none());
        assert!(backlog.effects(8, of_busy, count - 100, count).is_some());
        drop(busy);
        backlog.retain_lanes(|_| false);
        assert_eq!(backlog.bytes(), BLOCK);
    }
}
