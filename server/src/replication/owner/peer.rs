//! Another node that has replicas of this node's slots.

use std::cmp::Ordering;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};

use forebay_cluster::NodeNumber;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::outbox::{Delivery, Outbox};
use crate::replication::aof::PeerDisk;
use crate::replication::effect::Lag;

/// The waiters of ended requests are removed from time to time: when there are twice as many
/// waiters as after the last removal, plus this number.
const MANY_WAITERS: usize = 1024;

/// A node to which this node sends the changes of slots, as records ([`crate::replication::effect::Record`]).
pub(in crate::replication) struct Peer {
    pub(in crate::replication) number: NodeNumber,
    pub(in crate::replication) outbox: Outbox,
    pub(in crate::replication) disk: PeerDisk,
    /// The number of the last record that the peer has processed.
    processed: AtomicU64,
    /// Slots for which the peer has requested a full sync.
    requested: Mutex<VecDeque<u16>>,
    /// Slots for which the peer has requested a partial sync.
    lagging: Mutex<VecDeque<(u16, Lag)>>,
    /// The order in which peers were last too slow for a waiting request. 0 if this one never was.
    pub(in crate::replication) lateness: AtomicU64,
    /// Pairs of a record's number and a slot, in the order of the records. Once the peer has
    /// processed the record, its replica of the slot is complete, unless the peer has reported a
    /// failure.
    completions: Mutex<VecDeque<(u64, u16)>>,
    waiters: Mutex<Waiters>,
    is_retired: AtomicBool,
}

#[derive(Default)]
struct Waiters {
    by_record: BinaryHeap<Waiter>,
    /// The number of waiters that remained after the last removal ([`MANY_WAITERS`]).
    alive: usize,
}

/// A request that waits until a record has been processed.
struct Waiter {
    record: u64,
    wake: Weak<Notify>,
}

impl Peer {
    pub(in crate::replication) fn new(number: NodeNumber) -> Peer {
        Peer {
            number,
            outbox: Outbox::new(),
            disk: PeerDisk::default(),
            processed: AtomicU64::new(0),
            requested: Mutex::default(),
            lagging: Mutex::default(),
            lateness: AtomicU64::new(0),
            completions: Mutex::default(),
            waiters: Mutex::default(),
            is_retired: AtomicBool::new(false),
        }
    }

    /// Of a slot's replicas, those with the lowest ranks get its changes first.
    #[inline]
    pub(in crate::replication) fn rank(&self) -> (u64, NodeNumber) {
        (self.lateness.load(Relaxed), self.number)
    }

    /// The number of the last record that the peer has processed.
    pub(in crate::replication) fn processed(&self) -> u64 {
        self.processed.load(Acquire)
    }

    /// Notes that the peer has processed all records up to number `through`. Returns the slots
    /// whose replicas at the peer may be complete now.
    pub(super) fn set_processed(&self, through: u64) -> Vec<u16> {
        let through = through.min(self.outbox.pushed());
        self.processed.fetch_max(through, Release);
        self.waiters.lock().wake(through);
        let mut completions = self.completions.lock();
        let complete = completions.partition_point(|(record, _)| *record <= through);
        completions.drain(..complete).map(|(_, slot)| slot).collect()
    }

    /// Notes that the peer's replica of the slot will be complete when the peer has processed this
    /// record.
    pub(in crate::replication) fn will_be_complete(&self, record: u64, slot: u16) {
        self.completions.lock().push_back((record, slot));
    }

    /// Notes that the peer has requested a full sync of a slot, and wakes the task that sends it.
    pub(in crate::replication) fn request_sync(&self, slot: u16) {
        self.requested.lock().push_back(slot);
        self.outbox.wake();
    }

    /// As [`Self::request_sync`], for a partial sync.
    pub(in crate::replication) fn request_catch_up(&self, slot: u16, lag: Lag) {
        self.lagging.lock().push_back((slot, lag));
        self.outbox.wake();
    }

    pub(super) fn next_lagging(&self) -> Option<(u16, Lag)> {
        self.lagging.lock().pop_front()
    }

    /// The next slot to send in a full sync.
    pub(super) fn next_requested(&self) -> Option<u16> {
        self.requested.lock().pop_front()
    }

    pub(super) fn has_requested(&self) -> bool {
        !self.requested.lock().is_empty() || !self.lagging.lock().is_empty()
    }

    /// Drops the waiting records, the requested syncs and the expected completions.
    pub(in crate::replication) fn restart(&self) {
        self.requested.lock().clear();
        self.lagging.lock().clear();
        self.completions.lock().clear();
        self.disk.forget();
        self.outbox.restart();
    }

    /// Notes that the peer no longer has replicas of this node's slots.
    pub(in crate::replication) fn retire(&self) {
        self.is_retired.store(true, Relaxed);
        self.outbox.drop_values();
        self.outbox.wake();
    }

    pub(in crate::replication) fn is_retired(&self) -> bool {
        self.is_retired.load(Relaxed)
    }

    /// Notifies `wake` when the record has been processed. It need not leave earlier than
    /// `delivery` says.
    pub(super) fn wake_after(&self, record: u64, wake: &Arc<Notify>, delivery: Delivery) {
        self.waiters.lock().add(Waiter { record, wake: Arc::downgrade(wake) });
        if self.processed() >= record {
            wake.notify_one();
        } else {
            self.outbox.await_acknowledgement(record, delivery);
        }
    }
}

impl Waiters {
    fn add(&mut self, waiter: Waiter) {
        if self.by_record.len() > 2 * self.alive + MANY_WAITERS {
            self.by_record.retain(|waiter| waiter.wake.strong_count() > 0);
            self.alive = self.by_record.len();
        }
        self.by_record.push(waiter);
    }

    fn wake(&mut self, through: u64) {
        while self.by_record.peek().is_some_and(|waiter| waiter.record <= through) {
            if let Some(wake) = self.by_record.pop().and_then(|waiter| waiter.wake.upgrade()) {
                wake.notify_one();
            }
        }
    }
}

impl PartialEq for Waiter {
    fn eq(&self, other: &Self) -> bool {
        self.record == other.record
    }
}

impl Eq for Waiter {}

impl PartialOrd for Waiter {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Reversed, so that the heap returns the lowest record first.
impl Ord for Waiter {
    fn cmp(&self, other: &Self) -> Ordering {
        other.record.cmp(&self.record)
    }
}
