//! Remembers the recent changes and loads of the keys that this node owns, so that the node can
//! refuse a loaded value that lacks a change.
//!
//! All of this is read and changed under the lock of the key's shard, except that
//! [`RecentChanges::forget`] may be called without it. No other lock is taken while a lock of this module
//! is held.

mod aged;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_cluster::SLOT_COUNT;
use forebay_origin::{Loaded, Snapshot, TargetId, Xid};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::base::budget;
use crate::base::guards::{Guard, Guards};
use aged::AgingMap;

/// Slots that share one section of the memory, with one lock.
const SLOTS_PER_SECTION: u16 = 64;

/// The changes, the loads and the node's own writes may each take one part in this many of `maxmemory`.
const SHARE: u64 = 48;

/// The most transactions that are remembered for one key. Beyond that, the oldest is forgotten, and
/// the slot gets a [`Floor`].
const MAX_CHANGES_OF_KEY: usize = 8;

/// This node remembers the transactions by which it wrote a key until the feed reports them, but at
/// most this many for each key. Beyond that, it forgets the oldest one. When the feed reports that
/// transaction, this node treats it as if another client of the database had made it.
const MAX_AWAITED: usize = 64;

/// The most running transactions in the snapshot of a written entry. An entry with more is not
/// stored, but loaded again.
const MAX_UNSEEN: usize = 500;

/// How long read replicas must prove that they are newer than a `FOREBAY.INVALIDATE`. There is a
/// limit because a transaction that stays open prevents the proof.
const INVALIDATION_LASTS: Duration = Duration::from_secs(300);

/// The primary. Higher numbers are replicas of the database.
const PRIMARY: TargetId = TargetId(0);

/// The remembered loads and changes of one key, for `FOREBAY.EXPLAIN` and the freshness meter.
#[derive(Debug, Default)]
pub struct KeyHistory {
    /// The snapshot of the key's last accepted load or write.
    pub loaded: Option<Arc<Snapshot>>,
    /// The transactions that have changed the key, the newest last, and the time since this node
    /// learned of the last one.
    pub changed: Option<(SmallVec<Xid, 2>, Duration)>,
    /// True if the key's slot has a floor.
    pub has_floor: bool,
}

/// The result of a load, and when the load began.
#[derive(Clone, Copy)]
pub struct LoadFacts<'l> {
    pub loaded: &'l Loaded,
    pub began: Instant,
}

/// The remembered changes and loads of all slots.
pub struct RecentChanges {
    sections: Box<[Mutex<Section>]>,
    /// False until [`RecentChanges::invalidated`] is called, which spares other loads a lock.
    has_invalidations: AtomicBool,
}

struct Section {
    floors: [Floor; SLOTS_PER_SECTION as usize],
    /// The floors that `FOREBAY.INVALIDATE` has set. `None` before the first one.
    invalidated: Option<Box<[Floor; SLOTS_PER_SECTION as usize]>>,
    /// When [`RecentChanges::forget`] was last called for the slot. Another node may have stored the
    /// entries from before that time. `None` if it was never called.
    since: [Option<Instant>; SLOTS_PER_SECTION as usize],
    /// The highest `xmax` of the snapshots of forgotten loads. The result of a load from a replica
    /// of the database is stored only if the `xmin` of its snapshot is not lower.
    loads: [Xid; SLOTS_PER_SECTION as usize],
    changed: AgingMap<SmallVec<Xid, 2>>,
    /// Transactions by which this node wrote keys ([`OwnWrites`]).
    own: AgingMap<OwnWrites>,
    /// The snapshots of the keys' loads.
    loaded: AgingMap<Loads>,
    /// The most bytes of each of these three.
    budget: usize,
}

/// The snapshots of one key's loads.
#[derive(Clone)]
struct Loads {
    /// The snapshot of the last load that [`RecentChanges::admits`] has accepted, or of the last write
    /// that [`RecentChanges::admits_written`] has accepted. A client may have got the value, even if it
    /// was not stored.
    last: Arc<Snapshot>,
    /// The snapshot of the load or write that the stored entry came from, and when the entry was
    /// stored. Loads whose value was not stored do not count.
    entry: Option<(Arc<Snapshot>, Instant)>,
}

/// The transactions by which this node wrote one key. They are committed one after the other, so a
/// snapshot that sees the last one sees all.
#[derive(Clone)]
struct OwnWrites {
    last: Xid,
    /// The transactions that the feed has not reported yet.
    awaited: SmallVec<Xid, 4>,
}

/// What a load must satisfy because changes of its slot were forgotten.
#[derive(Clone, Copy, Default)]
enum Floor {
    /// Nothing was forgotten.
    #[default]
    None,
    /// Changes from before `since` may have been forgotten. Two kinds of loads have certainly seen
    /// them: loads from the primary that began at `since` or later, and loads by a snapshot for
    /// which all transactions up to `xid` had ended. If `xid` is `None`, the next load of the first
    /// kind sets it.
    Forgotten { since: Instant, xid: Option<Xid> },
}

impl RecentChanges {
    /// A node without a database loads nothing, so its slots share one section, which saves a megabyte.
    pub fn new(has_origin: bool) -> RecentChanges {
        let count = if has_origin { SLOT_COUNT / SLOTS_PER_SECTION } else { 1 };
        let sections = (0..count).map(|_| Mutex::new(Section::new())).collect();
        RecentChanges { sections, has_invalidations: AtomicBool::new(false) }
    }

    fn section(&self, slot: u16) -> &Mutex<Section> {
        self.sections.get(usize::from(slot / SLOTS_PER_SECTION)).unwrap_or(&self.sections[0])
    }

    /// Remembers that a transaction has changed the key. Returns true if the key's entry certainly
    /// includes the change, so that the entry can stay.
    pub fn changed(&self, slot: u16, key: &[u8], xid: Xid, now: Instant) -> bool {
        let mut section = self.section(slot).lock();
        if !section.is_own(key, xid) {
            section.remember(slot, key, xid, now);
        }
        section.load_of_entry(key).is_some_and(|(snapshot, at)| snapshot.sees(xid) && section.floor(slot).is_before(at))
    }

    /// Gives the slot a floor, because an unknown transaction has changed one of its keys. Replicas
    /// of the database may not have this transaction yet.
    pub fn changed_by_unknown(&self, slot: u16, now: Instant) {
        self.section(slot).lock().floors[place(slot)] = Floor::Forgotten { since: now, xid: None };
    }

    /// Notes that a client has invalidated a key of the slot, probably after a commit. Replicas of
    /// the database may not have that commit yet.
    pub fn invalidated(&self, slot: u16, now: Instant) {
        self.has_invalidations.store(true, Relaxed);
        let mut section = self.section(slot).lock();
        let floors = section.invalidated.get_or_insert_with(|| Box::new([Floor::None; _]));
        floors[place(slot)] = Floor::Forgotten { since: now, xid: None };
    }

    /// False if the load is from a read replica, and may be older than [`Self::invalidated`]. The
    /// invalidation itself has voided the key's earlier loads from the primary.
    pub fn is_after_invalidations(&self, slot: u16, load: LoadFacts<'_>, now: Instant) -> bool {
        let (Some(target), Some(snapshot)) = (load.loaded.target, &load.loaded.snapshot) else { return true };
        if !self.has_invalidations.load(Relaxed) {
            return true;
        }
        let mut section = self.section(slot).lock();
        let Some(floor) = section.invalidated.as_mut().map(|floors| &mut floors[place(slot)]) else { return true };
        let is_over = now.checked_sub(INVALIDATION_LASTS).is_some_and(|long_ago| floor.is_before(long_ago));
        floor.admits(target, snapshot, load.began) || target == PRIMARY || is_over
    }

    /// True if the result of this load may be stored. The load's snapshot is remembered then. Call
    /// [`Self::stored`] after the value was stored.
    pub fn admits(&self, slot: u16, key: &Bytes, load: LoadFacts<'_>, guards: &Guards, now: Instant) -> bool {
        // Accept the result if the load needed no query, or if the database has no snapshots.
        let (Some(target), Some(snapshot)) = (load.loaded.target, &load.loaded.snapshot) else { return true };
        let mut section = self.section(slot).lock();
        let sees_changes = section.is_seen(slot, key, load, now);
        // Loads from the primary see more and more transactions. But a replica of the database may
        // lack a commit that a client has already seen. The feed may not have reported this commit
        // yet, and the entry may have been evicted since. So a load from a replica must have seen
        // all that earlier loads of the key have seen.
        let sees_loads = target == PRIMARY || section.is_newer_than_loads(slot, key, snapshot);
        let is_above = section.floors[place(slot)].admits(target, snapshot, load.began);
        let passes = |guard, passed| passed || !guards.has(guard);
        let admitted =
            passes(Guard::Changes, sees_changes) && passes(Guard::Loads, sees_loads) && passes(Guard::Floor, is_above);
        if admitted {
            let entry = section.loaded.get(key).and_then(|(loads, _)| loads.entry.clone());
            section.remember_load(key.clone(), Loads { last: Arc::clone(snapshot), entry }, now);
        }
        admitted
    }

    /// True if a load has seen the changes of a part, whose name has this slot.
    pub fn admits_part(&self, slot: u16, part: &[u8], load: LoadFacts<'_>, now: Instant) -> bool {
        let (Some(target), Some(snapshot)) = (load.loaded.target, &load.loaded.snapshot) else { return true };
        let mut section = self.section(slot).lock();
        section.is_seen(slot, part, load, now) && section.floors[place(slot)].admits(target, snapshot, load.began)
    }

    /// True if a load has seen all remembered changes of the key.
    pub fn sees_changes(&self, slot: u16, key: &[u8], snapshot: &Snapshot) -> bool {
        self.section(slot).lock().sees_changes(key, snapshot)
    }

    /// Notes that a value which [`Self::admits`] has accepted is now the key's entry.
    pub fn stored(&self, slot: u16, key: &[u8], loaded: &Loaded, now: Instant) {
        let Some(snapshot) = &loaded.snapshot else { return };
        if let Some(loads) = self.section(slot).lock().loaded.get_mut(key) {
            loads.entry = Some((Arc::clone(snapshot), now));
        }
    }

    /// Notes that the key has no entry any more. Call this if a value that [`Self::admits`] has
    /// accepted is not kept. In this case, the caller also removes an older entry of the key.
    pub fn removed(&self, slot: u16, key: &[u8]) {
        if let Some(loads) = self.section(slot).lock().loaded.get_mut(key) {
            loads.entry = None;
        }
    }

    /// The remembered loads and changes of a key.
    pub fn history(&self, slot: u16, key: &[u8], now: Instant) -> KeyHistory {
        let section = self.section(slot).lock();
        let loaded = section.loaded.get(key).map(|(loads, _)| Arc::clone(&loads.last));
        let changed = section.changed.get(key).map(|(xids, at)| (xids.clone(), now.saturating_duration_since(*at)));
        KeyHistory { loaded, changed, has_floor: matches!(section.floor(slot), Floor::Forgotten { .. }) }
    }

    /// The snapshot of the key's entry. `None` if it is not known, or if changes were forgotten
    /// since.
    pub fn seen_by_entry(&self, slot: u16, key: &[u8]) -> Option<Arc<Snapshot>> {
        let section = self.section(slot).lock();
        let (snapshot, at) = section.load_of_entry(key)?;
        section.floor(slot).is_before(at).then(|| Arc::clone(snapshot))
    }

    /// The snapshot of the key's entry. `None` if the snapshot is not known, or if another node may
    /// have stored the entry. Unlike [`Self::seen_by_entry`], this ignores the slot's floor.
    pub fn load_of_entry(&self, slot: u16, key: &[u8]) -> Option<Arc<Snapshot>> {
        let section = self.section(slot).lock();
        let (snapshot, at) = section.load_of_entry(key)?;
        let is_of_entry = section.since[place(slot)].is_none_or(|since| since <= at);
        is_of_entry.then(|| Arc::clone(snapshot))
    }

    /// Remembers that this node wrote the key in that transaction. From now on, a load is stored
    /// only if it sees the transaction.
    pub fn wrote(&self, slot: u16, key: &[u8], xid: Xid, now: Instant) {
        self.section(slot).lock().remember_own(slot, key, xid, now);
    }

    /// True if the new value of a written key may be stored, as an entry with this snapshot. There
    /// are three conditions. The snapshot sees all remembered changes of the key. No change of the
    /// slot was forgotten after the write `began`. At most `MAX_UNSEEN` transactions were running
    /// when the snapshot was taken.
    pub fn admits_written(
        &self,
        slot: u16,
        key: &[u8],
        snapshot: &Arc<Snapshot>,
        began: Instant,
        now: Instant,
    ) -> bool {
        let mut section = self.section(slot).lock();
        let sees_all = section.sees_changes(key, snapshot);
        let admitted = sees_all && section.floor(slot).is_before(began) && snapshot.in_progress().len() <= MAX_UNSEEN;
        if admitted {
            let entry = Some((Arc::clone(snapshot), now));
            section.remember_load(Bytes::copy_from_slice(key), Loads { last: Arc::clone(snapshot), entry }, now);
        }
        admitted
    }

    /// Forgets all loads, and gives each slot a floor, because groups were invalidated. The
    /// database may have gone back in time, so earlier transaction ids and snapshots must not be
    /// compared with new ones. The floors protect the keys instead.
    pub fn begin_anew(&self, now: Instant) {
        for section in &self.sections {
            let mut section = section.lock();
            let floors = [Floor::Forgotten { since: now, xid: None }; SLOTS_PER_SECTION as usize];
            // A request may be about to compare a finished load with the changes of its key
            // ([`Self::sees_changes`]). So they stay until a load shows that they were undone.
            let (changed, budget) = (std::mem::take(&mut section.changed), section.budget);
            let (invalidated, since) = (section.invalidated.take(), [Some(now); SLOTS_PER_SECTION as usize]);
            *section = Section { floors, invalidated, since, changed, budget, ..Section::new() };
        }
    }

    /// Follows `maxmemory`, which is 0 for no limit, and frees the memory of all that is too old.
    pub fn tidy(&self, maxmemory: u64, now: Instant) {
        let share = maxmemory / SHARE / self.sections.len() as u64;
        for section in &self.sections {
            let section = &mut *section.lock();
            section.budget = if maxmemory == 0 { usize::MAX } else { share as usize };
            section.trim_changes(now);
            section.trim_loads(now);
            section.own.trim(section.budget, now, drop);
            section.changed.shrink();
            section.loaded.shrink();
            section.own.shrink();
        }
    }

    /// Reduces the budget until the next [`Self::tidy`].
    pub fn give_way(&self, maxmemory: u64, now: Instant) {
        let reduced = maxmemory / budget::GIVING_WAY as u64;
        if self.bytes() as u64 > reduced / SHARE {
            self.tidy(reduced, now);
        }
    }

    /// An upper estimate of the memory in use.
    pub fn bytes(&self) -> usize {
        let of = |section: &Section| section.changed.bytes() + section.loaded.bytes() + section.own.bytes();
        self.sections.iter().map(|section| of(&section.lock())).sum()
    }

    /// Treats all changes of the slot so far as forgotten, because this node has just taken it
    /// over.
    pub fn forget(&self, slot: u16, now: Instant) {
        let mut section = self.section(slot).lock();
        section.floors[place(slot)] = Floor::Forgotten { since: now, xid: None };
        section.since[place(slot)] = Some(now);
    }
}

impl Default for RecentChanges {
    fn default() -> Self {
        RecentChanges::new(true)
    }
}

fn place(slot: u16) -> usize {
    usize::from(slot % SLOTS_PER_SECTION)
}

impl Section {
    fn new() -> Section {
        let floors = [Floor::None; SLOTS_PER_SECTION as usize];
        let loads = [Xid(0); SLOTS_PER_SECTION as usize];
        let since = [None; SLOTS_PER_SECTION as usize];
        let (changed, own, loaded) = Default::default();
        Section { floors, invalidated: None, since, loads, changed, own, loaded, budget: usize::MAX }
    }

    fn floor(&self, slot: u16) -> Floor {
        self.floors[place(slot)]
    }

    fn sees_changes(&self, key: &[u8], snapshot: &Snapshot) -> bool {
        self.changed.get(key).is_none_or(|(xids, _)| xids.iter().all(|xid| snapshot.sees(*xid)))
    }

    fn load_of_entry(&self, key: &[u8]) -> Option<(&Arc<Snapshot>, Instant)> {
        let (loads, _) = self.loaded.get(key)?;
        loads.entry.as_ref().map(|(snapshot, at)| (snapshot, *at))
    }

    /// True if the feed reports a transaction by which this node itself wrote the key. It need not
    /// be remembered again, because the node's last write of the key is remembered. A snapshot that
    /// sees the last write sees all earlier ones.
    fn is_own(&mut self, key: &[u8], xid: Xid) -> bool {
        let Some(own) = self.own.get_mut(key) else { return false };
        let place = own.awaited.iter().position(|awaited| *awaited == xid);
        place.map(|place| own.awaited.remove(place)).is_some()
    }

    fn remember_own(&mut self, slot: u16, key: &[u8], xid: Xid, now: Instant) {
        let mut own = match self.own.get(key) {
            Some((own, _)) => own.clone(),
            None => OwnWrites { last: xid, awaited: SmallVec::new() },
        };
        if let Some(xids) = self.changed.get_mut(key) {
            xids.retain(|known| *known != own.last && !own.awaited.contains(known));
        }
        own.last = xid;
        if own.awaited.len() >= MAX_AWAITED {
            own.awaited.remove(0);
        }
        // If the feed has already reported this transaction, this node has treated it as if another
        // client of the database had made it. That does no harm.
        own.awaited.push(xid);
        let bytes = size_of_val(&own.awaited[..]);
        self.own.put(Bytes::copy_from_slice(key), own, bytes, now);
        self.own.trim(self.budget, now, drop);
        self.remember(slot, key, xid, now);
    }

    fn remember(&mut self, slot: u16, key: &[u8], xid: Xid, now: Instant) {
        let mut xids = self.changed.get(key).map(|(xids, _)| xids.clone()).unwrap_or_default();
        if !xids.contains(&xid) {
            xids.push(xid);
        }
        if xids.len() > MAX_CHANGES_OF_KEY {
            let oldest = xids.remove(0);
            self.floors[place(slot)].raise(oldest, now);
        }
        let bytes = size_of_val(&xids[..]);
        self.changed.put(Bytes::copy_from_slice(key), xids, bytes, now);
        self.trim_changes(now);
    }

    fn trim_changes(&mut self, now: Instant) {
        self.changed.trim(self.budget, now, |(key, xids)| {
            let floor = &mut self.floors[place(forebay_cluster::slot_of(&key))];
            xids.into_iter().for_each(|xid| floor.raise(xid, now));
        });
    }

    /// True if the load has seen the remembered changes of the key.
    fn is_seen(&mut self, slot: u16, key: &[u8], load: LoadFacts<'_>, now: Instant) -> bool {
        let Some(snapshot) = &load.loaded.snapshot else { return true };
        let is_seen = self.sees_changes(key, snapshot);
        if !is_seen && load.loaded.target == Some(PRIMARY) {
            self.forget_undone(slot, key, snapshot, load.began, now);
        }
        is_seen
    }

    /// Forgets changes of the key that the primary does not know, although the load with this
    /// snapshot `began` after their report. Either the database has gone back in time, and no load
    /// would ever see them. Or their commit is not visible yet, and the feed leader reports them
    /// again when it is.
    fn forget_undone(&mut self, slot: u16, key: &[u8], snapshot: &Snapshot, began: Instant, now: Instant) {
        let is_undone = |xid: &Xid| *xid >= snapshot.xmax();
        if !self.changed.get(key).is_some_and(|(xids, at)| *at < began && xids.iter().any(is_undone)) {
            return;
        }
        if let Some(xids) = self.changed.get_mut(key) {
            xids.retain(|xid| !is_undone(xid));
        }
        if let Some(own) = self.own.get_mut(key) {
            own.awaited.retain(|xid| !is_undone(xid));
        }
        self.floors[place(slot)] = Floor::Forgotten { since: now, xid: None };
    }

    fn is_newer_than_loads(&self, slot: u16, key: &[u8], snapshot: &Snapshot) -> bool {
        let sees_last_load = self.loaded.get(key).is_none_or(|(before, _)| snapshot.covers(&before.last));
        sees_last_load && snapshot.xmin() >= self.loads[place(slot)]
    }

    fn remember_load(&mut self, key: Bytes, value: Loads, now: Instant) {
        let bytes = size_of_val(value.last.in_progress());
        self.loaded.put(key, value, bytes, now);
        self.trim_loads(now);
    }

    fn trim_loads(&mut self, now: Instant) {
        self.loaded.trim(self.budget, now, |(key, forgotten)| {
            let height = &mut self.loads[place(forebay_cluster::slot_of(&key))];
            *height = (*height).max(forgotten.last.xmax());
        });
    }
}

impl Floor {
    /// Notes that a transaction was forgotten.
    fn raise(&mut self, xid: Xid, now: Instant) {
        *self = match *self {
            Floor::None => Floor::Forgotten { since: now, xid: Some(xid) },
            // The next load from the primary will set an `xid` that is not below this transaction.
            Floor::Forgotten { xid: None, .. } => Floor::Forgotten { since: now, xid: None },
            Floor::Forgotten { xid: Some(known), .. } => Floor::Forgotten { since: now, xid: Some(known.max(xid)) },
        };
    }

    fn admits(&mut self, target: TargetId, snapshot: &Snapshot, began: Instant) -> bool {
        let Floor::Forgotten { since, xid } = self else { return true };
        if target == PRIMARY && began >= *since {
            // No transaction that was visible before `since` has a higher id than this. A higher id
            // is left from before the database went back in time.
            let highest = Xid(snapshot.xmax().0.saturating_sub(1));
            *xid = Some(xid.map_or(highest, |known| known.min(highest)));
            return true;
        }
        xid.is_some_and(|xid| snapshot.xmin() > xid)
    }

    /// True if no change was forgotten after that time.
    fn is_before(self, at: Instant) -> bool {
        match self {
            Floor::None => true,
            Floor::Forgotten { since, .. } => since <= at,
        }
    }
}

#[cfg(test)]
mod tests;
