//! The owner's part: finds hot keys ([`super`]), grants leases for them, and revokes the leases.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use forebay_cluster::{NodeNumber, SLOT_COUNT};
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::Notify;

use super::sketch::Sketch;
use super::{MAX_KEYS, PAUSE, SHORTEST};
use crate::replication::copy_lease::LONGEST;

/// A node that has forwarded a read to this node, and could cache the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asker {
    pub node: NodeNumber,
    /// The number of reads to count besides the forwarded one. It comes from one of two sources:
    ///
    /// - The node reports it, when the lease of a cached reply has ended: the number of requests
    ///   that it has answered with this reply.
    /// - Without such a report, the owner sets it. The owner counts only a sample of the forwarded
    ///   reads, and each counted read stands for this many others (`engine/hot.rs`).
    pub served: u32,
}

/// The key leases that this node has granted for its own keys.
pub struct Grants {
    hasher: forebay_platform::RandomState,
    sketch: Sketch,
    /// The number of keys in the table. While it is 0, a request need not lock the table to look
    /// for a key's leases.
    keys: AtomicUsize,
    /// The number of keys in the table for each slot. It rises only under the lock of the slot's
    /// shard, so a thread that has this lock never reads 0 while a key of the slot has a lease.
    by_slot: Box<[AtomicU16]>,
    table: Mutex<Table>,
    /// Wakes the task that revokes leases.
    due: Notify,
    given: AtomicU64,
    taken_back: AtomicU64,
}

#[derive(Default)]
struct Table {
    /// By the hashes of the keys.
    keys: HashMap<u64, LeasedKey>,
    last_number: u64,
    /// True if changes of single keys revoke no leases. Only tests set it, to check that they
    /// detect stale reads.
    ignores_changes: bool,
}

/// A key with leases, or in the pause after a change ([`PAUSE`]).
struct LeasedKey {
    slot: u16,
    db: u16,
    name: Box<[u8]>,
    holders: SmallVec<[Holder; 4]>,
    /// No lease is granted before this time.
    paused_until: Instant,
    /// The revocation under way. There is one only while nodes still have leases.
    running: Option<Running>,
}

#[derive(Clone, Copy)]
struct Holder {
    node: NodeNumber,
    /// The time by which the lease has certainly ended, by this node's clock.
    until: Instant,
}

struct Running {
    number: u64,
    is_sent: bool,
    shared: Arc<Revocation>,
}

/// A revocation of a key's leases. Until it is over, no reply may show the key's change.
#[derive(Debug, Default)]
pub struct Revocation {
    is_over: AtomicBool,
    over: Notify,
}

/// A request to one node to drop its cached replies of one key.
#[derive(Clone, Debug)]
pub(crate) struct DueRevocation {
    pub(crate) holder: NodeNumber,
    pub(super) number: u64,
    pub(super) hash: u64,
    pub(super) db: u16,
    pub(super) name: Box<[u8]>,
}

impl Revocation {
    /// Waits until all of the key's leases have ended.
    pub async fn over(&self) {
        loop {
            let over = self.over.notified();
            if self.is_over() {
                return;
            }
            over.await;
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Acquire)
    }

    fn end(&self) {
        self.is_over.store(true, Release);
        self.over.notify_waiters();
    }
}

impl Default for Grants {
    fn default() -> Self {
        Grants {
            hasher: forebay_platform::RandomState::default(),
            sketch: Sketch::default(),
            keys: AtomicUsize::new(0),
            by_slot: (0..SLOT_COUNT).map(|_| AtomicU16::new(0)).collect(),
            table: Mutex::default(),
            due: Notify::new(),
            given: AtomicU64::new(0),
            taken_back: AtomicU64::new(0),
        }
    }
}

impl Grants {
    /// Counts a read that another node has forwarded. If that node may cache the reply, returns the
    /// time for which it may do so. A key is hot if its estimate ([`Sketch`]) is at least
    /// `threshold`. For a hot key, `most` returns the time for which the reply stays valid if the
    /// key is not written.
    ///
    /// The caller must have locked the key's shard before it made the reply, and must still hold
    /// that lock.
    pub fn offer(
        &self,
        (slot, db, name): (u16, u16, &[u8]),
        asker: Asker,
        threshold: u64,
        most: impl FnOnce() -> Duration,
        second: u64,
        now: impl FnOnce() -> Instant,
    ) -> Option<Duration> {
        let hash = self.hash(db, name);
        let heat = self.sketch.add(hash, asker.served.saturating_add(1), second);
        if u64::from(heat) < threshold {
            return None;
        }
        let lasts = most().min(LONGEST);
        if lasts < SHORTEST {
            return None;
        }
        let now = now();
        let mut table = self.table.lock();
        if !table.keys.contains_key(&hash) && table.keys.len() < MAX_KEYS {
            let (name, holders) = (name.into(), SmallVec::new());
            table.keys.insert(hash, LeasedKey { slot, db, name, holders, paused_until: now, running: None });
            self.by_slot[usize::from(slot)].fetch_add(1, Relaxed);
            self.keys.store(table.keys.len(), Relaxed);
        }
        let leased = table.keys.get_mut(&hash).filter(|leased| (leased.db, &*leased.name) == (db, name))?;
        if leased.running.is_some() || now < leased.paused_until {
            return None;
        }
        let until = now + lasts;
        match leased.holders.iter_mut().find(|holder| holder.node == asker.node) {
            Some(holder) => holder.until = holder.until.max(until),
            None => leased.holders.push(Holder { node: asker.node, until }),
        }
        self.given.fetch_add(1, Relaxed);
        Some(lasts)
    }

    /// Revokes the leases of a changed key. Call it under the lock under which the key was changed.
    #[inline]
    pub fn changed(&self, slot: u16, db: u16, name: &[u8]) {
        if self.has_keys_of(slot) {
            self.changed_at(db, name, Instant::now());
        }
    }

    pub(super) fn changed_at(&self, db: u16, name: &[u8], now: Instant) {
        let mut table = self.table.lock();
        let Table { keys, last_number, ignores_changes } = &mut *table;
        if let Some(leased) = keys.get_mut(&self.hash(db, name)).filter(|_| !*ignores_changes) {
            self.begin(leased, last_number, now);
        }
    }

    /// With `false`, changes of single keys no longer revoke leases. Only tests use that.
    pub fn listen(&self, listens: bool) {
        self.table.lock().ignores_changes = !listens;
    }

    /// Revokes the leases of a slot's keys, in one database or in all.
    pub fn changed_slot(&self, slot: u16, db: Option<u16>) {
        if self.has_keys_of(slot) {
            self.changed_slot_at(slot, db, Instant::now());
        }
    }

    pub(super) fn changed_slot_at(&self, slot: u16, db: Option<u16>, now: Instant) {
        let mut table = self.table.lock();
        let Table { keys, last_number, .. } = &mut *table;
        for leased in keys.values_mut().filter(|leased| leased.slot == slot) {
            if db.is_none_or(|db| db == leased.db) {
                self.begin(leased, last_number, now);
            }
        }
    }

    /// Begins to revoke a key's leases, if it has any and no revocation is under way. In any case,
    /// no lease is granted for the key during the next [`PAUSE`].
    fn begin(&self, leased: &mut LeasedKey, last_number: &mut u64, now: Instant) {
        leased.paused_until = now + PAUSE;
        leased.holders.retain(|holder| holder.until > now);
        if leased.running.is_some() || leased.holders.is_empty() {
            return;
        }
        *last_number += 1;
        leased.running = Some(Running { number: *last_number, is_sent: false, shared: Arc::default() });
        self.taken_back.fetch_add(1, Relaxed);
        self.due.notify_one();
    }

    /// The revocation for which the reply to a read or a change of this key has to wait. Call it
    /// while the key's shard is still locked for that read or change.
    #[inline]
    pub fn under_way(&self, slot: u16, db: u16, name: &[u8]) -> Option<Arc<Revocation>> {
        if !self.has_keys_of(slot) {
            return None;
        }
        let table = self.table.lock();
        table.keys.get(&self.hash(db, name))?.running.as_ref().map(|running| Arc::clone(&running.shared))
    }

    /// True if the leases of one of the slot's keys are being revoked.
    pub fn is_revoking(&self, slot: u16) -> bool {
        let is_revoked = |leased: &LeasedKey| leased.slot == slot && leased.running.is_some();
        self.has_keys_of(slot) && self.table.lock().keys.values().any(is_revoked)
    }

    /// All revocations under way.
    pub fn all_under_way(&self) -> Vec<Arc<Revocation>> {
        if self.keys.load(Relaxed) == 0 {
            return Vec::new();
        }
        let table = self.table.lock();
        table.keys.values().filter_map(|leased| Some(Arc::clone(&leased.running.as_ref()?.shared))).collect()
    }

    /// True if the table has a key of the slot. Without the lock of the slot's shard, the result
    /// may miss a key that another thread has just added.
    #[inline]
    pub fn has_keys_of(&self, slot: u16) -> bool {
        self.keys.load(Relaxed) != 0 && self.by_slot[usize::from(slot)].load(Relaxed) != 0
    }

    fn hash(&self, db: u16, name: &[u8]) -> u64 {
        self.hasher.hash_one((db, name))
    }

    // ---- revocations, for `revoking.rs` ----

    /// Waits until there are leases to revoke.
    pub(crate) async fn due(&self) {
        self.due.notified().await;
    }

    /// Returns the requests that are still to be sent to other nodes, and marks them as sent.
    pub(crate) fn take_due(&self) -> Vec<DueRevocation> {
        let mut due = Vec::new();
        for (hash, leased) in &mut self.table.lock().keys {
            let Some(running) = leased.running.as_mut().filter(|running| !running.is_sent) else { continue };
            running.is_sent = true;
            for holder in &leased.holders {
                let (number, db, name) = (running.number, leased.db, leased.name.clone());
                due.push(DueRevocation { holder: holder.node, number, hash: *hash, db, name });
            }
        }
        due
    }

    /// Notes that a node has dropped its cached replies of a key, which had answered `served`
    /// requests. The number in `due` prevents a late answer from ending a later revocation.
    pub(crate) fn confirm(&self, due: &DueRevocation, served: u32) {
        self.sketch.count(due.hash, served);
        let mut table = self.table.lock();
        let Some(leased) = table.keys.get_mut(&due.hash) else { return };
        if leased.running.as_ref().is_some_and(|running| running.number == due.number) {
            leased.holders.retain(|holder| holder.node != due.holder);
            leased.end_if_over();
        }
    }

    /// Removes leases and pauses that have ended, and returns the time at which the next one ends.
    pub(crate) fn end_expired(&self, now: Instant) -> Option<Instant> {
        let mut table = self.table.lock();
        let mut next: Option<Instant> = None;
        table.keys.retain(|_, leased| {
            leased.holders.retain(|holder| holder.until > now);
            leased.end_if_over();
            let end = leased.holders.iter().map(|holder| holder.until).min();
            let end = end.or((leased.paused_until > now).then_some(leased.paused_until));
            next = next.into_iter().chain(end).min();
            if end.is_none() {
                self.by_slot[usize::from(leased.slot)].fetch_sub(1, Relaxed);
            }
            end.is_some()
        });
        self.keys.store(table.keys.len(), Relaxed);
        next
    }

    // ---- statistics ----

    /// The number of keys with leases, or in the pause after a change.
    pub fn hot_keys(&self) -> u64 {
        self.keys.load(Relaxed) as u64
    }

    /// Leases granted since the start.
    pub fn given(&self) -> u64 {
        self.given.load(Relaxed)
    }

    /// Revocations since the start.
    pub fn taken_back(&self) -> u64 {
        self.taken_back.load(Relaxed)
    }
}

impl LeasedKey {
    fn end_if_over(&mut self) {
        if self.holders.is_empty()
            && let Some(running) = self.running.take()
        {
            running.shared.end();
        }
    }
}
