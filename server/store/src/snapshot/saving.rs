//! A shard's part in a snapshot: the walk through its tables, and the copies that writes leave.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use super::progress::BYTES_PER_KEY;
use super::{Progress, Unsaved, has_value};
use crate::UnixMillis;
use crate::entry::Entry;
use crate::key::Key;
use crate::shard::Shard;
use crate::table::{RecordPlace, Table};

/// One step of the walk reads about this many bytes under the lock, which takes some 50 µs.
const STEP_BYTES: usize = 48 << 10;

/// Within a step, each table and each entry counts as this many bytes more.
const VISIT_BYTES: usize = 64;

/// Writes wait for a shared value above this size. A smaller one is copied in well under 1 ms.
const HEAVY: usize = 64 << 10;

/// A shard's state with regard to snapshots.
#[derive(Default)]
pub(crate) struct SnapshotState {
    /// True during a snapshot, and after it until the first write. Other writes check nothing else.
    is_watching: bool,
    is_unchanged: bool,
    saving: Option<Box<Saving>>,
}

/// A shard's state during a snapshot.
pub(crate) struct Saving {
    now: UnixMillis,
    backlog: Arc<Backlog>,
    kept: Vec<Kept>,
    /// The share of `kept` in the backlog.
    kept_bytes: usize,
    /// The hashes of the keys whose [`HEAVY`] values the snapshot shares.
    awaited: Vec<u64>,
    /// The snapshot is reading the values of this many of the first `awaited`.
    lent: usize,
}

/// Entries that belong to the snapshot.
pub(super) enum Kept {
    Entry { db: u16, slot: u16, entry: Entry },
    Table { db: u16, slot: u16, table: Box<(Table<Entry>, Progress)> },
}

/// The memory that writes have caused in all shards during a snapshot.
#[derive(Default)]
pub(crate) struct Backlog {
    bytes: AtomicUsize,
    limit: AtomicUsize,
    is_overrun: AtomicBool,
}

impl SnapshotState {
    pub(super) fn has_changed(&self) -> bool {
        !self.is_unchanged
    }

    /// Takes the kept entries. The flag is true if writes wait for some, until [`Self::take_back`].
    pub(super) fn lend(&mut self) -> (Vec<Kept>, bool) {
        let Some(saving) = &mut self.saving else { return Default::default() };
        saving.backlog.subtract(std::mem::take(&mut saving.kept_bytes));
        saving.lent = saving.awaited.len();
        (std::mem::take(&mut saving.kept), saving.lent > 0)
    }

    /// Notes that the snapshot has dropped the entries of the last [`Self::lend`].
    pub(super) fn take_back(&mut self) {
        if let Some(saving) = &mut self.saving {
            saving.awaited.drain(..std::mem::take(&mut saving.lent));
        }
    }

    pub(crate) fn note_change(&mut self) {
        self.is_unchanged = false;
        self.is_watching = self.saving.is_some();
    }
}

impl Shard {
    pub(super) fn begin_snapshot(&mut self, now: UnixMillis, backlog: Arc<Backlog>) {
        assert!(self.snapshot.saving.is_none(), "a store has one snapshot at a time");
        let saving = Saving { now, backlog, kept: Vec::new(), kept_bytes: 0, awaited: Vec::new(), lent: 0 };
        self.snapshot = SnapshotState { is_watching: true, is_unchanged: true, saving: Some(Box::new(saving)) };
        self.set_unsaved(|db| Some(Unsaved::new(db)));
    }

    /// Returns the entries that the snapshot has not read.
    pub(super) fn end_snapshot(&mut self) -> Option<Box<Saving>> {
        self.set_unsaved(|_| None);
        self.snapshot.saving.take()
    }

    fn set_unsaved(&mut self, unsaved: impl Fn(u16) -> Option<Unsaved>) {
        for db in 0..self.database_count() {
            if let Some(database) = self.database_mut(db) {
                database.set_unsaved(unsaved(db));
            }
        }
    }

    /// Must be called before the key's entry is added, changed or removed.
    #[inline]
    pub(crate) fn before_write(&mut self, key: &Key<'_>) {
        if self.snapshot.is_watching {
            self.keep_for_snapshot(key.db(), self.index_of(key), key.hash());
        }
    }

    /// As [`Self::before_write`], for the entry at a place.
    #[inline]
    pub(crate) fn before_removal(&mut self, db: u16, slot: usize, place: RecordPlace) {
        if self.snapshot.is_watching
            && let Some(entry) = self.database(db).and_then(|database| database.table(slot).at(place))
        {
            self.keep_for_snapshot(db, slot, self.seed().hash(entry.key()));
        }
    }

    #[cold]
    fn keep_for_snapshot(&mut self, db: u16, index: usize, hash: u64) {
        self.snapshot.note_change();
        let (seed, slot) = (self.seed(), self.slot(index));
        let (Some(saving), Some(database)) = (&mut self.snapshot.saving, self.databases.get_mut(db)) else { return };
        let Some((unsaved, table)) = database.unsaved_table(index) else { return };
        if saving.backlog.is_overrun() || !unsaved.progress(index).is_some_and(|progress| progress.note_write(hash)) {
            return;
        }
        saving.backlog.add(BYTES_PER_KEY);
        let entry = table.get_mut(hash, |entry| seed.hash(entry.key()) == hash);
        if let Some(entry) = entry.filter(|entry| has_value(entry, saving.now) && !entry.is_filled()) {
            saving.keep(unsaved.db, slot, hash, entry);
        }
    }

    /// Empties a slot's table, if the snapshot still needs it.
    pub(crate) fn hand_table_to_snapshot(&mut self, db: u16, index: usize) {
        self.snapshot.note_change();
        let Some((unsaved, _)) = self.database_mut(db).and_then(|database| database.unsaved_table(index)) else {
            return;
        };
        let (Some(progress), saved_db) = (unsaved.detach(index), unsaved.db) else { return };
        let (table, slot) = (self.clear_table(db, index), self.slot(index));
        if let Some(saving) = &mut self.snapshot.saving {
            saving.kept_bytes += progress.bytes();
            saving.kept.push(Kept::Table { db: saved_db, slot, table: Box::new((table, progress)) });
        }
    }

    /// As [`Self::hand_table_to_snapshot`], for all slots of a database.
    pub(crate) fn hand_database_to_snapshot(&mut self, db: u16) {
        self.snapshot.note_change();
        let slots = self.database(db).filter(|_| self.snapshot.saving.is_some()).map_or(0, |it| it.slots());
        for index in 0..slots {
            self.hand_table_to_snapshot(db, index);
        }
    }

    pub(super) fn should_wait_for_snapshot(&mut self, key: &Key<'_>) -> bool {
        let index = self.index_of(key);
        let Some(is_short) = self.snapshot.saving.as_ref().map(|saving| saving.backlog.is_short()) else {
            return false;
        };
        if is_short
            && let Some((unsaved, _)) = self.database_mut(key.db()).and_then(|database| database.unsaved_table(index))
            && unsaved.progress(index).is_some_and(|progress| progress.is_unsaved(key.hash()))
        {
            return true;
        }
        if !self.find(key).is_some_and(Entry::is_large) {
            return false;
        }
        self.before_write(key);
        match self.find(key).and_then(|entry| Some((entry.large_collection()?, entry.allocated()))) {
            Some((collection, bytes)) => collection.needs_branch() && bytes > HEAVY,
            None => self.snapshot.saving.as_ref().is_some_and(|saving| saving.awaited.contains(&key.hash())),
        }
    }

    /// Takes one step of the walk. Small entries are visited, and large ones are kept. Returns false
    /// if the walk has ended.
    pub(super) fn walk_unsaved(&mut self, visit: &mut dyn FnMut(u16, u16, &Entry)) -> bool {
        let mut bytes = 0;
        for db in 0..self.database_count() {
            while self.walk_table(db, &mut bytes, visit) {
                if bytes >= STEP_BYTES {
                    return true;
                }
            }
        }
        false
    }

    /// Continues with the database's next table, until its end or the end of the step. Returns
    /// false if no table is left.
    fn walk_table(&mut self, db: u16, bytes: &mut usize, visit: &mut dyn FnMut(u16, u16, &Entry)) -> bool {
        let Some(index) = self.database(db).and_then(|database| database.next_unsaved_slot()) else { return false };
        let (seed, slot) = (self.seed(), self.slot(index));
        let unsaved = self.databases.get_mut(db).and_then(|database| database.unsaved_table(index));
        let (Some(saving), Some((unsaved, table))) = (&mut self.snapshot.saving, unsaved) else { return false };
        let saved_db = unsaved.db;
        *bytes += VISIT_BYTES;
        if let Some(progress) = unsaved.progress(index).filter(|progress| !progress.is_done()) {
            let (needs_all, mut cursor) = (progress.is_untouched(), progress.cursor);
            loop {
                cursor = table.scan_mut(cursor, |entry| {
                    *bytes += VISIT_BYTES;
                    if !has_value(entry, saving.now) || !(needs_all || progress.is_unsaved(seed.hash(entry.key()))) {
                        return;
                    }
                    if entry.is_large() && !entry.is_filled() {
                        *bytes += entry.allocated().min(HEAVY);
                        return saving.keep(saved_db, slot, seed.hash(entry.key()), entry);
                    }
                    *bytes += entry.plain_size();
                    visit(saved_db, slot, entry);
                });
                if cursor == 0 {
                    break;
                }
                if *bytes >= STEP_BYTES {
                    progress.cursor = cursor;
                    return true;
                }
            }
        }
        saving.backlog.subtract(unsaved.finish_table());
        true
    }
}

impl Saving {
    fn keep(&mut self, db: u16, slot: u16, hash: u64, entry: &mut Entry) {
        let weight = entry.allocated();
        let bytes = size_of::<Kept>() + if weight > HEAVY { 0 } else { weight };
        self.awaited.extend((weight > HEAVY).then_some(hash));
        self.kept_bytes += bytes;
        self.backlog.add(bytes);
        self.kept.push(Kept::Entry { db, slot, entry: entry.share() });
    }
}

impl Backlog {
    /// Empties the backlog. No shard may be part of a snapshot.
    pub(super) fn reset(&self, limit: usize) {
        self.bytes.store(0, Relaxed);
        self.limit.store(limit, Relaxed);
        self.is_overrun.store(false, Relaxed);
    }

    pub(super) fn is_overrun(&self) -> bool {
        self.is_overrun.load(Relaxed)
    }

    /// True if writes should wait. The other half of the limit is for writes that cannot.
    fn is_short(&self) -> bool {
        self.bytes.load(Relaxed) > self.limit.load(Relaxed) / 2 && !self.is_overrun()
    }

    fn add(&self, bytes: usize) {
        if self.bytes.fetch_add(bytes, Relaxed) + bytes > self.limit.load(Relaxed) {
            self.is_overrun.store(true, Relaxed);
        }
    }

    fn subtract(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Relaxed);
    }
}
