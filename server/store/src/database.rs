//! The databases of a shard, the part of a node's store behind one lock. Each database has a table
//! for every slot of the shard.

use crate::UnixMillis;
use crate::entry::Entry;
use crate::eviction::{Evictable, EvictionScope};
use crate::key::HashSeed;
use crate::prefetch::{fetch_line, prefetch_value};
use crate::slot_marks::SlotMarks;
use crate::snapshot::Unsaved;
use crate::table::{RecordPlace, Table};

/// The time of the next death ([`Entry::dead_at`]) if no entry has a deadline.
pub(crate) const NEVER: UnixMillis = UnixMillis::MAX;

/// The number of the internal database, which clients cannot select. The server stores its records
/// of write-behind there. Like all entries, they are replicated and move with their slot. But they
/// are never evicted, and no flush removes them.
pub const INTERNAL_DB: u16 = u16::MAX;

pub(crate) const PLACE_IS_VALID: &str = "a record's place is valid until its table changes";

/// Each database is created at its first write.
#[repr(C)]
pub(crate) struct Databases {
    /// Database 0. Nearly all clients use it, so it is reached without another pointer.
    first: Option<Database>,
    /// The databases from number 1 on, and at the end [`INTERNAL_DB`]. With a separate field for
    /// [`INTERNAL_DB`], a read would touch one more cache line of the shard.
    others: Box<[Option<Box<Database>>]>,
}

impl Databases {
    pub(crate) fn new(count: u16) -> Self {
        Databases { first: None, others: (0..count).map(|_| None).collect() }
    }

    /// The number of databases that clients can select. They are numbered from 0. `others` has the
    /// same length, because it lacks database 0 but contains [`INTERNAL_DB`].
    pub(crate) fn len(&self) -> u16 {
        self.others.len() as u16
    }

    #[inline]
    pub(crate) fn get(&self, db: u16) -> Option<&Database> {
        match db.checked_sub(1) {
            None => self.first.as_ref(),
            Some(_) => self.others[self.place(db)?].as_deref(),
        }
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, db: u16) -> Option<&mut Database> {
        match db.checked_sub(1) {
            None => self.first.as_mut(),
            Some(_) => {
                let place = self.place(db)?;
                self.others[place].as_deref_mut()
            }
        }
    }

    /// Returns the database. If it does not exist, it is created with `slots` slots.
    #[inline]
    pub(crate) fn get_or_insert(&mut self, db: u16, slots: usize) -> &mut Database {
        match db.checked_sub(1) {
            None => self.first.get_or_insert_with(|| Database::new(slots)),
            Some(_) => {
                let place = self.place(db).expect("a key belongs to an existing database");
                self.others[place].get_or_insert_with(|| Box::new(Database::new(slots)))
            }
        }
    }

    pub(crate) fn take(&mut self, db: u16) -> Option<Database> {
        match db.checked_sub(1) {
            None => self.first.take(),
            Some(other) => self.others.get_mut(usize::from(other))?.take().map(|database| *database),
        }
    }

    pub(crate) fn swap(&mut self, a: u16, b: u16) {
        let (from_a, from_b) = (self.take(a), self.take(b));
        self.put(a, from_b);
        self.put(b, from_a);
    }

    /// The index in `others` of a database other than 0. `None` if there is no such database.
    #[inline]
    fn place(&self, db: u16) -> Option<usize> {
        let last = self.others.len() - 1;
        let place = if db == INTERNAL_DB { last } else { usize::from(db) - 1 };
        (place < last || db == INTERNAL_DB).then_some(place)
    }

    /// The existing databases with their numbers, [`INTERNAL_DB`] last.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u16, &Database)> {
        (0..self.len()).chain([INTERNAL_DB]).filter_map(|db| Some((db, self.get(db)?)))
    }

    fn put(&mut self, db: u16, database: Option<Database>) {
        match db.checked_sub(1) {
            None => self.first = database,
            Some(other) => self.others[usize::from(other)] = database.map(Box::new),
        }
    }
}

/// One database of a shard. The shard numbers its own slots from 0.
#[repr(C)]
pub(crate) struct Database {
    tables: Box<[SlotTable]>,
    /// In an allocation of its own, so that a lookup needs only one cache line of the shard.
    statistics: Box<Statistics>,
}

/// A table takes half a cache line. The alignment ensures that it does not extend over two lines.
#[repr(align(32))]
struct SlotTable(Table<Entry>);

/// Statistics of a database's entries. Each change updates them, so that reading them visits no
/// entry.
struct Statistics {
    /// For each slot, the time at which active expiry visits it next. This is when the next of its
    /// entries dies ([`Entry::dead_at`]), or later, so that one visit removes several
    /// (`expiry.rs`). The time can be too early, because it stays when an entry is removed or loses
    /// its deadline. [`NEVER`] if no entry has had a deadline since the last visit.
    next_death: Box<[UnixMillis]>,
    counts: EntryCounts,
    /// For each slot, the counts of the entries that are not persistent keys. With them, a
    /// slot is emptied without visiting its entries. Empty until there is such an entry.
    special: Vec<EntryCounts>,
    /// For each slot, the bytes of its clients' keys.
    key_bytes: Box<[isize]>,
    /// The slots that have entries.
    occupied: SlotMarks,
    /// Set during a snapshot, unless the database was created after its beginning.
    unsaved: Option<Unsaved>,
}

/// Counts over all slots.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EntryCounts {
    /// All entries, including absent ones. An absent entry records that the SQL database behind the
    /// cache lacks the key.
    pub(crate) entries: Evictable,
    /// Entries with a value: the keys that clients can see.
    pub(crate) keys: usize,
    /// Entries with a value and a deadline.
    pub(crate) volatile_keys: usize,
    /// The sum of the deadlines of `volatile_keys`, to compute their average time to live.
    pub(crate) deadlines: i128,
}

impl Database {
    pub(crate) fn new(slots: usize) -> Self {
        Database {
            tables: (0..slots).map(|_| SlotTable(Table::new())).collect(),
            statistics: Box::new(Statistics {
                next_death: vec![NEVER; slots].into_boxed_slice(),
                counts: EntryCounts::default(),
                special: Vec::new(),
                key_bytes: vec![0; slots].into_boxed_slice(),
                occupied: SlotMarks::new(slots),
                unsaved: None,
            }),
        }
    }

    pub(crate) fn counts(&self) -> &EntryCounts {
        &self.statistics.counts
    }

    /// The number of the slot's entries with a value.
    pub(crate) fn keys(&self, slot: usize) -> usize {
        let absent = self.statistics.special.get(slot).map_or(0, |special| special.entries.all - special.keys);
        self.table(slot).len() - absent
    }

    /// The number of the slot's entries in a scope.
    #[inline]
    pub(crate) fn evictable(&self, slot: usize, scope: EvictionScope) -> usize {
        let special = |scope| self.statistics.special.get(slot).map_or(0, |special| special.entries.within(scope));
        match scope {
            EvictionScope::Keys => self.table(slot).len() - special(EvictionScope::Loaded),
            scope => special(scope),
        }
    }

    /// The bytes of the slot's entries in a scope.
    pub(crate) fn bytes(&self, slot: usize, scope: EvictionScope) -> isize {
        match scope {
            EvictionScope::Keys => self.statistics.key_bytes[slot],
            scope => self.statistics.special.get(slot).map_or(0, |special| special.entries.bytes_within(scope)),
        }
    }

    /// Prefetches the slot's table, and the statistics that change with an entry.
    #[inline]
    pub(crate) fn prefetch_slot(&self, slot: usize) {
        fetch_line(self.table(slot));
        fetch_line(&self.statistics.key_bytes[slot]);
        if let Some(special) = self.statistics.special.get(slot) {
            prefetch_value(special);
            fetch_line(&self.statistics.next_death[slot]);
        }
    }

    pub(crate) fn slots(&self) -> usize {
        self.tables.len()
    }

    /// The slots that have entries.
    pub(crate) fn occupied(&self) -> &SlotMarks {
        &self.statistics.occupied
    }

    #[inline]
    pub(crate) fn table(&self, slot: usize) -> &Table<Entry> {
        &self.tables[slot].0
    }

    /// The slot's table, to change entries. A caller that changes an entry's [`CountedEntry`] must
    /// call [`Self::recount`]. If the entry then dies earlier than before, the caller must also
    /// call [`Self::lower_next_death`].
    #[inline]
    pub(crate) fn table_mut(&mut self, slot: usize) -> &mut Table<Entry> {
        &mut self.tables[slot].0
    }

    pub(crate) fn set_unsaved(&mut self, unsaved: Option<Unsaved>) {
        self.statistics.unsaved = unsaved;
    }

    /// The slot whose table a snapshot reads next.
    pub(crate) fn next_unsaved_slot(&self) -> Option<usize> {
        self.statistics.unsaved.as_ref().map(|unsaved| unsaved.next_slot).filter(|slot| *slot < self.slots())
    }

    /// The slot's table and the progress of the snapshot, if this database is part of one.
    pub(crate) fn unsaved_table(&mut self, slot: usize) -> Option<(&mut Unsaved, &mut Table<Entry>)> {
        Some((self.statistics.unsaved.as_mut()?, &mut self.tables[slot].0))
    }

    pub(crate) fn next_death(&self, slot: usize) -> UnixMillis {
        self.statistics.next_death[slot]
    }

    pub(crate) fn set_next_death(&mut self, slot: usize, at: UnixMillis) {
        self.statistics.next_death[slot] = at;
    }

    /// Notes that an entry of the slot will be dead at `at`.
    pub(crate) fn lower_next_death(&mut self, slot: usize, at: UnixMillis) {
        self.statistics.next_death[slot] = self.statistics.next_death[slot].min(at);
    }

    /// Updates the counts after an entry has changed.
    pub(crate) fn recount(&mut self, slot: usize, before: &CountedEntry, after: &CountedEntry) {
        self.statistics.subtract(slot, before);
        self.statistics.add(slot, after);
    }

    /// As [`Self::recount`], for a persistent key of which only the size has changed.
    #[inline]
    pub(crate) fn count_growth(&mut self, slot: usize, bytes: isize) {
        self.statistics.key_bytes[slot] += bytes;
        self.statistics.counts.entries.key_bytes += bytes;
    }

    /// As [`Self::count_growth`], for loaded entries.
    pub(crate) fn count_loaded_growth(&mut self, slot: usize, bytes: isize) {
        self.statistics.special[slot].entries.loaded_bytes += bytes;
        self.statistics.counts.entries.loaded_bytes += bytes;
    }

    /// Adds an entry, whose key must not exist.
    pub(crate) fn insert(&mut self, slot: usize, hash: u64, entry: Entry, seed: HashSeed) {
        self.statistics.add(slot, &CountedEntry::of(&entry));
        if self.table(slot).is_empty() {
            self.statistics.occupied.insert(slot);
        }
        self.tables[slot].0.insert(hash, entry, |other| seed.hash(other.key()));
    }

    /// Removes all entries of a slot, and returns them.
    pub(crate) fn clear(&mut self, slot: usize) -> Table<Entry> {
        let cleared = std::mem::replace(&mut self.tables[slot].0, Table::new());
        let Statistics { next_death, counts, special, key_bytes, occupied, .. } = &mut *self.statistics;
        occupied.remove(slot);
        let special = special.get_mut(slot).map(std::mem::take).unwrap_or_default();
        counts.entries -=
            Evictable { all: cleared.len(), key_bytes: std::mem::take(&mut key_bytes[slot]), ..special.entries };
        counts.keys -= cleared.len() - special.entries.all + special.keys;
        counts.volatile_keys -= special.volatile_keys;
        counts.deadlines -= special.deadlines;
        next_death[slot] = NEVER;
        cleared
    }

    pub(crate) fn remove(&mut self, slot: usize, place: RecordPlace) -> Entry {
        let entry = self.tables[slot].0.remove(place).expect(PLACE_IS_VALID);
        self.statistics.subtract(slot, &CountedEntry::of(&entry));
        if self.table(slot).is_empty() {
            self.statistics.occupied.remove(slot);
        }
        entry
    }
}

impl Statistics {
    #[inline]
    fn add(&mut self, slot: usize, entry: &CountedEntry) {
        self.key_bytes[slot] += entry.counts.key_bytes;
        self.count(slot, entry, EntryCounts::add);
    }

    #[inline]
    fn subtract(&mut self, slot: usize, entry: &CountedEntry) {
        self.key_bytes[slot] -= entry.counts.key_bytes;
        self.count(slot, entry, EntryCounts::subtract);
    }

    #[inline]
    fn count(&mut self, slot: usize, entry: &CountedEntry, change: impl Fn(&mut EntryCounts, &CountedEntry)) {
        change(&mut self.counts, entry);
        if entry.is_absent || entry.counts.loaded + entry.counts.volatile > 0 {
            self.special.resize(self.next_death.len(), EntryCounts::default());
            change(&mut self.special[slot], entry);
        }
    }
}

/// The properties of an entry on which the [`Statistics`] depend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CountedEntry {
    counts: Evictable,
    is_absent: bool,
    deadline: Option<UnixMillis>,
    /// As [`Entry::due_at`].
    pub(crate) due_at: Option<UnixMillis>,
}

impl CountedEntry {
    #[inline]
    pub(crate) fn of(entry: &Entry) -> Self {
        CountedEntry {
            counts: Evictable::of(entry),
            is_absent: entry.is_absent(),
            deadline: entry.deadline(),
            due_at: entry.due_at(),
        }
    }
}

impl EntryCounts {
    fn add(&mut self, entry: &CountedEntry) {
        self.entries += entry.counts;
        if entry.is_absent {
            return;
        }
        self.keys += 1;
        if let Some(deadline) = entry.deadline {
            self.volatile_keys += 1;
            self.deadlines += i128::from(deadline);
        }
    }

    fn subtract(&mut self, entry: &CountedEntry) {
        self.entries -= entry.counts;
        if entry.is_absent {
            return;
        }
        self.keys -= 1;
        if let Some(deadline) = entry.deadline {
            self.volatile_keys -= 1;
            self.deadlines -= i128::from(deadline);
        }
    }
}
