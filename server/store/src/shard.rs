//! The part of the store behind one lock. The lock itself is in [`crate::locking`].

use std::ptr::NonNull;
use std::sync::Arc;

use crate::UnixMillis;
use crate::compression::HotEntries;
use crate::counters::StoreCounters;
use crate::database::{CountedEntry, Database, Databases, EntryCounts, INTERNAL_DB, NEVER, PLACE_IS_VALID};
use crate::entry::Entry;
use crate::eviction::{ClockSweep, Evictable, EvictionScope, Trial};
use crate::expiry::SlotPass;
use crate::garbage::Garbage;
use crate::key::{HashSeed, Key};
use crate::loads::Loads;
use crate::placement::Placement;
use crate::slot_marks::SlotMarks;
use crate::snapshot::SnapshotState;
use crate::table::{RecordPlace, Table};
use crate::totals::{PartOfTotals, Totals};
use crate::watch::Watch;
use crate::watched_keys::WatchedKeys;

/// The fields are in the order in which a read uses them. The fields up to the hit counter are in
/// the cache line of the lock. So if several processors read from a shard in turn, only one line
/// moves between them.
#[repr(C)]
pub(crate) struct Shard {
    placement: Placement,
    /// True if `stats` has changed since it was last published, that is, copied to where threads
    /// read it without the lock.
    stats_changed: bool,
    /// True if `trial` is set: this shard simulates two eviction rules to compare them. Reads check
    /// this flag instead of `trial`, because the flag is in the cache line of the lock.
    pub(crate) is_on_trial: bool,
    pub(crate) databases: Databases,
    pub(crate) counters: StoreCounters,
    stats: ShardStats,
    totals: PartOfTotals,
    pub(crate) snapshot: SnapshotState,
    pub(crate) loads: Loads,
    pub(crate) trial: Option<Box<Trial>>,
    /// The state of this shard's evictions, created by the first of them.
    pub(crate) sweep: Option<Box<ClockSweep>>,
    seed: HashSeed,
    number: usize,
    /// A buffer for changing short strings and building new values, kept to avoid an allocation
    /// each time.
    pub(crate) scratch: Vec<u8>,
    /// The slot that active expiry has begun but not finished, and its progress there.
    pub(crate) pass: Option<SlotPass>,
    /// The latest deadline of the entries and hash fields that were found expired.
    pub(crate) expired_through: UnixMillis,
    /// The same, of hash fields alone.
    pub(crate) fields_expired_through: UnixMillis,
    pub(crate) watch: Arc<Watch>,
    pub(crate) watched_keys: WatchedKeys,
    /// The slots that the next flush must visit even if they are empty, because a replica can still
    /// have an entry that its owner has removed.
    pub(crate) flush_marks: SlotMarks,
    pub(crate) hot: HotEntries,
}

/// Totals over all databases. The entries of [`INTERNAL_DB`] count only for `next_death`, because
/// they are never evicted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShardStats {
    pub(crate) entries: Evictable,
    /// Active expiry (`expiry.rs`) has no work in this shard before this time.
    pub(crate) next_death: UnixMillis,
    /// The number of new entries whose probation has ended (`eviction/probation.rs`): the next
    /// evictions decide whether they stay. Evictions prefer shards that have such entries.
    pub(crate) due: usize,
}

/// The result of a lookup.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lookup {
    Nothing,
    /// The key is known not to exist at the origin, the SQL database behind the cache.
    Absent(RecordPlace),
    /// The deadline has passed, but the value may still be served stale.
    Stale(RecordPlace),
    Live(RecordPlace),
}

impl Lookup {
    /// The place of the key's entry, even if the entry is stale or absent.
    pub(crate) fn place(self) -> Option<RecordPlace> {
        match self {
            Lookup::Nothing => None,
            Lookup::Absent(place) | Lookup::Stale(place) | Lookup::Live(place) => Some(place),
        }
    }
}

impl Shard {
    /// The end of the fields that a read uses, in bytes from the start of the shard.
    #[cfg(test)]
    pub(crate) const END_OF_READ_FIELDS: usize =
        std::mem::offset_of!(Shard, counters) + std::mem::offset_of!(StoreCounters, hits) + size_of::<u64>();

    pub(crate) fn new(
        number: usize,
        placement: Placement,
        databases: u16,
        seed: HashSeed,
        watch: Arc<Watch>,
        totals: Arc<Totals>,
    ) -> Self {
        Shard {
            placement,
            stats_changed: false,
            databases: Databases::new(databases),
            is_on_trial: false,
            trial: None,
            counters: StoreCounters::default(),
            stats: ShardStats { entries: Evictable::default(), next_death: NEVER, due: 0 },
            totals: PartOfTotals::new(totals),
            snapshot: SnapshotState::default(),
            loads: Loads::new(),
            sweep: None,
            seed,
            number,
            scratch: Vec::new(),
            pass: None,
            expired_through: UnixMillis::MIN,
            fields_expired_through: UnixMillis::MIN,
            watch,
            watched_keys: WatchedKeys::default(),
            flush_marks: SlotMarks::new(placement.slots_per_shard()),
            hot: HotEntries::default(),
        }
    }

    pub(crate) fn number(&self) -> usize {
        self.number
    }

    /// The slot that has the number `index` within the shard.
    pub(crate) fn slot(&self, index: usize) -> u16 {
        self.placement.slot(self.number, index)
    }

    pub(crate) fn seed(&self) -> HashSeed {
        self.seed
    }

    /// The number of entries of any kind, as in [`ShardStats`].
    pub(crate) fn entries(&self) -> usize {
        self.stats.entries.all
    }

    /// The number of entries in a scope.
    pub(crate) fn evictable(&self, scope: EvictionScope) -> usize {
        self.stats.entries.within(scope)
    }

    /// The bytes of the entries in a scope.
    pub(crate) fn bytes(&self, scope: EvictionScope) -> usize {
        self.stats.entries.bytes_within(scope).max(0) as usize
    }

    /// The number of the key's slot within the shard.
    pub(crate) fn index_of(&self, key: &Key<'_>) -> usize {
        self.placement.index(key.slot())
    }

    pub(crate) fn database_count(&self) -> u16 {
        self.databases.len()
    }

    #[inline]
    pub(crate) fn database(&self, db: u16) -> Option<&Database> {
        self.databases.get(db)
    }

    #[inline]
    pub(crate) fn database_mut(&mut self, db: u16) -> Option<&mut Database> {
        self.databases.get_mut(db)
    }

    pub(crate) fn databases(&self) -> impl Iterator<Item = (u16, &Database)> {
        self.databases.iter()
    }

    /// True if the statistics have changed since the last [`Self::take_stats`].
    #[inline]
    pub(crate) fn stats_have_changed(&self) -> bool {
        self.stats_changed
    }

    pub(crate) fn take_stats(&mut self) -> ShardStats {
        self.stats_changed = false;
        self.stats
    }

    /// The counts of one database.
    pub(crate) fn counts(&self, db: u16) -> EntryCounts {
        self.database(db).map(|database| *database.counts()).unwrap_or_default()
    }

    pub(crate) fn set_due(&mut self, due: usize) {
        self.stats_mut().due = due;
    }

    pub(crate) fn set_next_death(&mut self, at: UnixMillis) {
        self.stats_mut().next_death = at;
    }

    /// Looks up a key. An entry past its deadline is removed, unless it may still be served stale.
    pub(crate) fn lookup(&mut self, key: &Key<'_>, now: UnixMillis, garbage: &mut Garbage) -> Lookup {
        let Some(table) = self.table(key) else {
            return Lookup::Nothing;
        };
        let (mut late, mut unusual) = (false, false);
        // Both facts are read here because the comparison has just brought the entry into the
        // processor's cache.
        let found = table.find(key.hash(), |entry| {
            let found = entry.is_of(key.bytes());
            if found {
                late = entry.is_past_deadline(now);
                unusual = entry.is_absent_or_timed();
            }
            found
        });
        match found {
            None => Lookup::Nothing,
            Some(place) if late => self.lookup_past_deadline(key, place, now, garbage),
            Some(place) if !unusual => Lookup::Live(place),
            Some(place) if self.entry(key, place).is_absent() => Lookup::Absent(place),
            Some(place) => self.lookup_timed(key, place, now, garbage),
        }
    }

    /// The key's entry, if [`Self::lookup`] would report it as live. Nearly all reads take this
    /// path.
    #[inline]
    pub(crate) fn live_entry(&mut self, key: &Key<'_>, now: UnixMillis) -> Option<&mut Entry> {
        let slot = self.placement.index(key.slot());
        let table = self.database_mut(key.db())?.table_mut(slot);
        let entry = table.get_mut(key.hash(), |entry| entry.is_of(key.bytes()))?;
        if entry.is_past_deadline(now) {
            return None;
        }
        if entry.is_absent_or_timed() {
            return if entry.is_absent() { None } else { self.live_timed_entry(key, now) };
        }
        // SAFETY: the reference is unique, and valid as long as the shard is borrowed. Without the
        // pointer, the compiler would extend its borrow to the call above.
        Some(unsafe { NonNull::from(entry).as_mut() })
    }

    /// The key's entry of any kind.
    #[inline]
    pub(crate) fn find(&self, key: &Key<'_>) -> Option<&Entry> {
        let table = self.table(key)?;
        table.at(table.find(key.hash(), |entry| entry.is_of(key.bytes()))?)
    }

    #[inline]
    pub(crate) fn entry(&self, key: &Key<'_>, place: RecordPlace) -> &Entry {
        self.table(key).and_then(|table| table.at(place)).expect(PLACE_IS_VALID)
    }

    #[inline]
    pub(crate) fn entry_mut(&mut self, key: &Key<'_>, place: RecordPlace) -> &mut Entry {
        let slot = self.placement.index(key.slot());
        let entry = self.database_mut(key.db()).and_then(|database| database.table_mut(slot).at_mut(place));
        entry.expect(PLACE_IS_VALID)
    }

    /// The memory in bytes that the hash table of the key's slot takes for each entry, on average.
    pub(crate) fn index_share(&self, key: &Key<'_>) -> usize {
        self.table(key).map_or(0, |table| table.allocated().div_ceil(table.len().max(1)))
    }

    /// The table of the key's slot. `None` if this shard has not created the key's database yet:
    /// see [`Databases`].
    #[inline(always)]
    pub(crate) fn table(&self, key: &Key<'_>) -> Option<&Table<Entry>> {
        Some(self.database(key.db())?.table(self.placement.index(key.slot())))
    }

    /// Changes an entry in any way, and updates the counts.
    #[inline]
    pub(crate) fn change(&mut self, key: &Key<'_>, place: RecordPlace, change: impl FnOnce(&mut Entry)) {
        self.before_write(key);
        let entry = self.entry_mut(key, place);
        let before = CountedEntry::of(entry);
        change(entry);
        let after = CountedEntry::of(entry);
        if before != after {
            self.note_change(key, &before, &after);
        }
    }

    /// Calls `change` with the key's live entry and `given`, to change the value. Returns `given`
    /// if there is no live entry.
    ///
    /// `change` must not add a deadline or a fill, or make the entry absent. So only the size of a
    /// persistent entry can change.
    #[inline]
    pub(crate) fn edit_live<G, R>(
        &mut self,
        key: &Key<'_>,
        now: UnixMillis,
        given: G,
        change: impl FnOnce(&mut Entry, G) -> R,
    ) -> Result<R, G> {
        self.before_write(key);
        let Some(entry) = self.live_entry(key, now) else {
            return Err(given);
        };
        let size = entry.size();
        let before = (EvictionScope::of(entry) != EvictionScope::Keys).then(|| CountedEntry::of(entry));
        let result = change(entry, given);
        if let Some(before) = before {
            let after = CountedEntry::of(entry);
            if before != after {
                self.note_change(key, &before, &after);
            }
        } else if let Some(bytes) = entry.growth_since(size) {
            self.count_growth(key, bytes);
        }
        Ok(result)
    }

    /// Must be called if the size of a persistent key has changed outside [`Self::change`].
    #[inline(never)]
    pub(crate) fn count_growth(&mut self, key: &Key<'_>, bytes: isize) {
        let slot = self.index_of(key);
        self.databases.get_mut(key.db()).expect("an entry's database is there").count_growth(slot, bytes);
        if key.db() != INTERNAL_DB {
            self.stats.entries.key_bytes += bytes;
            self.totals.follow_in(EvictionScope::Keys, self.stats.entries.key_bytes);
        }
    }

    /// As [`Self::count_growth`], for loaded entries of a slot.
    pub(crate) fn count_loaded_growth(&mut self, db: u16, slot: usize, bytes: isize) {
        if bytes != 0 {
            self.counting(db, |database| database.count_loaded_growth(slot, bytes));
        }
    }

    /// Records a client's change of the key, and makes the key's loads in progress invalid. Must be
    /// called after every change by a client. Otherwise a load could replace the client's value by
    /// an older one. With 0 `changes`, only the loads become invalid.
    #[inline]
    pub(crate) fn changed(&mut self, key: &Key<'_>, changes: u64) {
        self.counters.changes += changes;
        self.loads.void(key);
        if changes > 0 {
            self.watched_keys.written(key);
            self.watch.changed(key.slot(), key.bytes());
        }
    }

    /// Adds an entry, whose key must not exist.
    pub(crate) fn insert(&mut self, key: &Key<'_>, entry: Entry) {
        self.before_write(key);
        let slot = self.placement.index(key.slot());
        let (seed, slots) = (self.seed, self.placement.slots_per_shard());
        let due_at = entry.due_at();
        self.databases.get_or_insert(key.db(), slots);
        self.counting(key.db(), |database| database.insert(slot, key.hash(), entry, seed));
        self.note_death(key.db(), slot, due_at);
    }

    pub(crate) fn remove(&mut self, key: &Key<'_>, place: RecordPlace) -> Entry {
        self.remove_at(key.db(), self.placement.index(key.slot()), place)
    }

    /// As [`Self::remove`]. `slot` is the slot's number within the shard.
    pub(crate) fn remove_at(&mut self, db: u16, slot: usize, place: RecordPlace) -> Entry {
        self.before_removal(db, slot, place);
        self.flush_marks.insert(slot);
        self.counting(db, |database| database.remove(slot, place))
    }

    /// As [`Self::remove_at`], for an entry that has expired.
    pub(crate) fn remove_expired(&mut self, db: u16, slot: usize, place: RecordPlace) -> Entry {
        let entry = self.remove_at(db, slot, place);
        self.counters.expired += 1;
        self.expired_through = self.expired_through.max(entry.deadline().unwrap_or(UnixMillis::MIN));
        self.watch.changed(self.slot(slot), entry.key());
        if !entry.is_absent() && db != INTERNAL_DB {
            self.watch.expired(self.slot(slot), db, entry.key());
        }
        entry
    }

    /// Removes the databases for which `flushed` returns true, and makes their loads in progress
    /// invalid.
    pub(crate) fn flush(&mut self, flushed: impl Fn(u16) -> bool, garbage: &mut Garbage) {
        for db in (0..self.databases.len()).filter(|db| flushed(*db)) {
            self.hand_database_to_snapshot(db);
            if let Some(database) = self.databases.take(db) {
                self.stats_mut().entries -= database.counts().entries;
                self.totals.follow(&self.stats.entries);
                garbage.add_database(database);
            }
        }
        self.pass = None;
        self.loads.void_databases(flushed, self.seed);
    }

    /// The database after `db`. The order is: the databases for clients, then [`INTERNAL_DB`], then
    /// `None`.
    pub(crate) fn next_database(&self, db: u16) -> Option<u16> {
        let next = db.checked_add(1)?;
        Some(if next < self.databases.len() { next } else { INTERNAL_DB })
    }

    /// Removes all entries of a slot in the database `db`. With `None`, removes them in all
    /// databases except [`INTERNAL_DB`].
    pub(crate) fn clear_slot(&mut self, slot: usize, db: Option<u16>, garbage: &mut Garbage) {
        let clients = 0..self.databases.len();
        let chosen = db.map_or(clients, |db| db..db.saturating_add(1));
        // If `db` is [`INTERNAL_DB`], `chosen` is empty, because this is the highest `u16`, and no
        // range can end behind it. So its number is added here.
        for db in chosen.chain(db.filter(|db| *db == INTERNAL_DB)) {
            if self.databases.get(db).is_none_or(|database| database.table(slot).is_empty()) {
                continue;
            }
            self.hand_table_to_snapshot(db, slot);
            garbage.add_table(self.clear_table(db, slot));
        }
    }

    /// The slots that are marked, or have entries in this database, or in any. Removes all marks.
    pub(crate) fn take_slots_to_flush(&mut self, db: Option<u16>) -> Vec<usize> {
        for (other, database) in self.databases.iter() {
            if db.is_none_or(|db| db == other) {
                for slot in database.occupied().iter() {
                    self.flush_marks.insert(slot);
                }
            }
        }
        self.flush_marks.take()
    }

    /// True if the slot has no entries in this database, or in any.
    pub(crate) fn is_slot_empty(&self, slot: usize, db: Option<u16>) -> bool {
        let is_empty = |database: &Database| database.table(slot).is_empty();
        match db {
            Some(db) => self.database(db).is_none_or(is_empty),
            None => self.databases().all(|(_, database)| is_empty(database)),
        }
    }

    /// Takes the entries of a slot from a database that exists.
    pub(crate) fn clear_table(&mut self, db: u16, slot: usize) -> Table<Entry> {
        self.pass.take_if(|pass| pass.is_of(db, slot));
        self.flush_marks.insert(slot);
        self.counting(db, |database| database.clear(slot))
    }

    /// Makes the loads in progress for one database, or for all of them, invalid.
    pub(crate) fn void_loads(&mut self, db: Option<u16>) {
        self.loads.void_databases(|other| db.is_none_or(|db| db == other), self.seed);
    }

    pub(crate) fn swap(&mut self, a: u16, b: u16) {
        self.databases.swap(a, b);
        self.snapshot.note_change();
        if a != b {
            self.watched_keys.swapped([a, b]);
        }
        self.pass = None;
        if let Some(sweep) = &mut self.sweep {
            sweep.swap(a, b);
        }
        self.loads.void_databases(|db| db == a || db == b, self.seed);
    }

    #[cold]
    fn lookup_past_deadline(
        &mut self,
        key: &Key<'_>,
        place: RecordPlace,
        now: UnixMillis,
        garbage: &mut Garbage,
    ) -> Lookup {
        let entry = self.entry(key, place);
        if entry.dead_at().is_some_and(|at| at > now) && !entry.is_absent() {
            return Lookup::Stale(place);
        }
        garbage.add(self.remove_expired(key.db(), self.index_of(key), place));
        Lookup::Nothing
    }

    #[inline]
    fn stats_mut(&mut self) -> &mut ShardStats {
        self.stats_changed = true;
        &mut self.stats
    }

    /// Changes a database that exists, and updates the shard's totals.
    #[inline]
    fn counting<R>(&mut self, db: u16, change: impl FnOnce(&mut Database) -> R) -> R {
        let database = self.databases.get_mut(db).expect("an entry's database is there");
        let before = database.counts().entries;
        let result = change(database);
        let after = database.counts().entries;
        if db != INTERNAL_DB {
            let counts = &mut self.stats_mut().entries;
            *counts += after;
            *counts -= before;
            self.totals.follow(&self.stats.entries);
        }
        result
    }

    fn note_change(&mut self, key: &Key<'_>, before: &CountedEntry, after: &CountedEntry) {
        let slot = self.placement.index(key.slot());
        self.counting(key.db(), |database| database.recount(slot, before, after));
        if before.due_at != after.due_at {
            self.note_death(key.db(), slot, after.due_at);
        }
    }

    /// Makes the slot due for active expiry at this time or before.
    pub(crate) fn note_death(&mut self, db: u16, slot: usize, dead_at: Option<UnixMillis>) {
        let Some(at) = dead_at else { return };
        if let Some(database) = self.database_mut(db) {
            database.lower_next_death(slot, at);
        }
        if at < self.stats.next_death {
            self.stats_mut().next_death = at;
        }
        if let Some(pass) = &mut self.pass
            && pass.is_of(db, slot)
        {
            pass.note_survivor(at);
        }
    }
}
