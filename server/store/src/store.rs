//! The store: its shards, and the operations on all of them.

use std::sync::Arc;

use crate::UnixMillis;
use crate::compression::Compression;
use crate::counters::StoreCounters;
use crate::database::INTERNAL_DB;
use crate::garbage::Garbage;
use crate::key::{HashSeed, Key};
use crate::keyspace::Keyspace;
use crate::locking::{LockedShard, LockedShards, ShardCell};
use crate::placement::{Placement, SLOTS};
use crate::settings::StoreSettings;
use crate::shard::Shard;
use crate::snapshot::Backlog;
use crate::totals::Totals;
use crate::watch::{KeyWatcher, Watch};

/// From this many slots of a shard on, a flush removes the whole database if it leaves nothing.
/// That allocates nothing for each slot, but the next write must create the database again.
const SLOTS_OF_A_WHOLE_FLUSH: usize = 32;

/// The configuration of a store.
#[derive(Clone, Copy, Debug)]
pub struct StoreConfig {
    /// The number of shards, each with a lock: a power of two, at most 256.
    pub shards: usize,
    /// The number of databases that clients can select.
    pub databases: u16,
    /// A secret random number. Without it, an attacker could choose keys that collide.
    pub seed: u64,
}

impl Default for StoreConfig {
    /// 64 shards and 16 databases. The seed is 0, which is not secret.
    fn default() -> Self {
        StoreConfig { shards: 64, databases: 16, seed: 0 }
    }
}

/// The keys and values that a node keeps in memory.
pub struct Store {
    cells: Box<[ShardCell]>,
    placement: Placement,
    databases: u16,
    seed: HashSeed,
    settings: StoreSettings,
    watch: Arc<Watch>,
    pub(crate) backlog: Arc<Backlog>,
    pub(crate) totals: Arc<Totals>,
    pub(crate) compression: Compression,
    /// Each [`LentEntry`](crate::LentEntry) has a reference to it.
    pub(crate) lent: Arc<()>,
}

impl Store {
    /// An empty store.
    ///
    /// # Panics
    /// If the number of shards is not a power of two up to 256.
    pub fn new(config: StoreConfig) -> Self {
        Store::with_seed(config, HashSeed::new(config.seed))
    }

    fn with_seed(config: StoreConfig, seed: HashSeed) -> Self {
        let placement = Placement::new(config.shards);
        let watch = Arc::new(Watch::default());
        let totals = Arc::new(Totals::default());
        let shard =
            |number| Shard::new(number, placement, config.databases, seed, Arc::clone(&watch), Arc::clone(&totals));
        let cells = (0..config.shards).map(shard).map(ShardCell::new).collect();
        Store {
            cells,
            placement,
            databases: config.databases,
            seed,
            settings: StoreSettings::default(),
            watch,
            backlog: Arc::default(),
            totals,
            compression: Compression::default(),
            lent: Arc::default(),
        }
    }

    /// An empty store of one shard, which accepts the keys and the entries of this one.
    pub fn scratch(&self) -> Store {
        Store::with_seed(StoreConfig { shards: 1, databases: self.databases, seed: 0 }, self.seed)
    }

    /// The number of databases that clients can select. [`INTERNAL_DB`] does not count.
    pub fn databases(&self) -> u16 {
        self.databases
    }

    /// True if the database exists. Callers must pass only numbers of existing databases to
    /// [`Self::key`].
    pub fn has_database(&self, db: u16) -> bool {
        db < self.databases || db == INTERNAL_DB
    }

    /// Sets the watcher. It is notified of changes while [`Self::set_watched`] is on.
    ///
    /// # Panics
    /// If there is a watcher already.
    pub fn watch_by(&self, watcher: Box<dyn KeyWatcher>) {
        self.watch.set_watcher(watcher);
    }

    /// Switches notifications on or off. A caller that switches them on and then locks a slot
    /// misses no later change of that slot.
    pub fn set_watched(&self, is_watched: bool) {
        self.watch.set(is_watched);
    }

    /// See [`Self::set_watched`].
    pub fn is_watched(&self) -> bool {
        self.watch.is_on()
    }

    /// The settings that can be changed at run time.
    pub fn settings(&self) -> &StoreSettings {
        &self.settings
    }

    /// A key with its slot and hash. `slot` must be the key's slot in the cluster, below 16384.
    #[inline]
    pub fn key<'k>(&self, db: u16, slot: u16, bytes: &'k [u8]) -> Key<'k> {
        Key::new(db, slot, bytes, self.seed)
    }

    /// Locks the shard of one slot, until the returned [`Keyspace`] is dropped.
    #[inline]
    pub fn lock(&self, slot: u16, now: UnixMillis) -> Keyspace<'_> {
        Keyspace::new(self, LockedShards::one(&self.cells, self.placement.shard(slot)), now)
    }

    /// Locks the shards of several slots. All threads lock shards in the same order, so this cannot
    /// deadlock. But a thread that holds a [`Keyspace`] must not create another one.
    pub fn lock_slots(&self, slots: impl IntoIterator<Item = u16>, now: UnixMillis) -> Keyspace<'_> {
        let numbers = slots.into_iter().map(|slot| self.placement.shard(slot)).collect();
        Keyspace::new(self, LockedShards::several(&self.cells, numbers), now)
    }

    /// Locks all shards.
    pub fn lock_all(&self, now: UnixMillis) -> Keyspace<'_> {
        Keyspace::new(self, LockedShards::all(&self.cells), now)
    }

    /// The number of keys in the database. Expired keys that have not been removed yet are
    /// included.
    pub fn len(&self, db: u16) -> usize {
        self.locked_shards().map(|shard| shard.counts(db).keys).sum()
    }

    /// As [`Self::len`], for each database that clients can select. It locks each shard only once.
    pub fn lens(&self) -> Vec<usize> {
        let mut lens = vec![0; usize::from(self.databases())];
        for shard in self.locked_shards() {
            for (db, len) in (0..).zip(&mut lens) {
                *len += shard.counts(db).keys;
            }
        }
        lens
    }

    /// True if the database has no keys.
    pub fn is_empty(&self, db: u16) -> bool {
        self.len(db) == 0
    }

    /// The number of keys in the database that have a deadline.
    pub fn volatile_len(&self, db: u16) -> usize {
        self.locked_shards().map(|shard| shard.counts(db).volatile_keys).sum()
    }

    /// The mean time to live of the database's keys with a deadline, in milliseconds; 0 if there
    /// are none.
    pub fn average_ttl(&self, db: u16, now: UnixMillis) -> i64 {
        let (mut keys, mut deadlines) = (0, 0);
        for shard in self.locked_shards() {
            let counts = shard.counts(db);
            keys += counts.volatile_keys as i128;
            deadlines += counts.deadlines;
        }
        let average = deadlines.checked_div(keys).map_or(0, |mean| mean - i128::from(now));
        average.clamp(0, i128::from(i64::MAX)) as i64
    }

    /// The number of keys with a load in progress, which reads the key's value from the SQL
    /// database behind the cache. Invalid loads do not count.
    pub fn loads_under_way(&self) -> usize {
        self.locked_shards().map(|shard| shard.loads.len()).sum()
    }

    /// Empties the database `db` atomically. With `None`, empties all databases except
    /// [`INTERNAL_DB`]. Their loads in progress become invalid.
    pub fn flush(&self, db: Option<u16>) -> Garbage {
        let mut garbage = Garbage::default();
        for shard in &mut self.lock_all_shards() {
            shard.flush(|other| db.is_none_or(|db| db == other), &mut garbage);
        }
        garbage
    }

    /// Empties the slots for which `chosen` returns true: in the database `db`, or with `None` in
    /// all databases except [`INTERNAL_DB`]. The shards are locked one after the other, so the
    /// flush is not atomic. The loads in progress for these databases become invalid, even in slots
    /// that are not emptied.
    ///
    /// `chosen` is called for each slot that has entries to remove, or is *marked*. The removal of an
    /// entry marks its slot, as does [`Keyspace::mark_for_flush`]. The mark stays until `chosen`
    /// returns false for the slot.
    ///
    /// During the call, the slot's shard is locked. So `chosen` can record the flush of the slot in
    /// order with the slot's other changes. Its second argument is true if there is nothing to remove.
    pub fn flush_slots(&self, db: Option<u16>, chosen: &mut dyn FnMut(u16, bool) -> bool) -> Garbage {
        let mut garbage = Garbage::default();
        for mut shard in self.locked_shards() {
            let (mut slots, mut leaves_entries) = (shard.take_slots_to_flush(db), false);
            slots.retain(|&index| {
                let is_empty = shard.is_slot_empty(index, db);
                let is_chosen = chosen(shard.slot(index), is_empty);
                leaves_entries |= !is_chosen && !is_empty;
                is_chosen
            });
            if leaves_entries || slots.len() < SLOTS_OF_A_WHOLE_FLUSH || db == Some(INTERNAL_DB) {
                slots.iter().for_each(|&index| shard.clear_slot(index, db, &mut garbage));
            } else {
                shard.flush(|other| db.is_none_or(|db| db == other), &mut garbage);
            }
            slots.iter().for_each(|&index| shard.flush_marks.insert(index));
            shard.void_loads(db);
        }
        garbage
    }

    /// A slot that [`Self::flush_slots`] reaches a few calls after `slot`, if all slots have entries.
    /// The caller can prefetch its own data of that slot.
    pub fn flushed_soon_after(&self, slot: u16) -> u16 {
        const CALLS: usize = 4;
        ((usize::from(slot) + CALLS * self.cells.len()) % usize::from(SLOTS)) as u16
    }

    /// Exchanges two databases atomically. Their loads in progress become invalid.
    pub fn swap(&self, a: u16, b: u16) {
        self.swap_and(a, b, &|| {});
    }

    /// As [`Self::swap`], and calls `at_once` under the same locks.
    pub fn swap_and(&self, a: u16, b: u16, at_once: &dyn Fn()) {
        let mut shards = self.lock_all_shards();
        for shard in &mut shards {
            shard.swap(a, b);
        }
        at_once();
    }

    /// The counters since the start or the last reset.
    pub fn counters(&self) -> StoreCounters {
        let mut sum = StoreCounters::default();
        for cell in &self.cells {
            sum += cell.lock().counters;
            sum.lock_conflicts += cell.conflicts();
        }
        sum
    }

    /// Resets all counters except the number of changes, because INFO computes the number of
    /// unsaved changes from it.
    pub fn reset_counters(&self) {
        for cell in &self.cells {
            let mut shard = cell.lock();
            cell.reset_conflicts();
            shard.counters = StoreCounters { changes: shard.counters.changes, ..StoreCounters::default() };
        }
    }

    pub(crate) fn placement(&self) -> Placement {
        self.placement
    }

    #[inline]
    pub(crate) fn cell_of(&self, slot: u16) -> &ShardCell {
        &self.cells[self.placement.shard(slot)]
    }

    pub(crate) fn seed(&self) -> HashSeed {
        self.seed
    }

    pub(crate) fn cells(&self) -> &[ShardCell] {
        &self.cells
    }

    /// All shards in order. Each is locked when the iterator reaches it, until its guard is
    /// dropped.
    pub(crate) fn locked_shards(&self) -> impl Iterator<Item = LockedShard<'_>> {
        self.cells.iter().map(ShardCell::lock)
    }

    fn lock_all_shards(&self) -> Vec<LockedShard<'_>> {
        self.locked_shards().collect()
    }
}
