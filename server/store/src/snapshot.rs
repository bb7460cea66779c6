//! Snapshots: all entries as they were at one moment, read while clients go on writing.
//!
//! A [`StoreSnapshot`] walks through the tables a few entries at a time. Before a write changes a key
//! that the walk has not reached, the shard keeps a copy of the old entry for the snapshot.
//!
//! **Invariant.** *A snapshot yields each key that had a value at its beginning exactly once, with
//! that value, and no other key.* The exception is a loaded entry that changes meanwhile. It is left
//! out, because the database has it.
//!
//! 1. The snapshot begins under the locks of all shards, so no command is half done.
//! 2. A key is *unsaved* until the walk passes it or a write changes it ([`Progress`]). An unsaved
//!    key is as it was at the beginning, because every change of an entry calls
//!    [`before_write`](crate::shard::Shard::before_write) first.
//! 3. The walk and `before_write` yield only unsaved keys, and both end that state under the
//!    shard's lock.
//! 4. A flush hands whole tables to the snapshot, each with its progress. The progress of a database
//!    is stored in the database, so SWAPDB moves it along.
//!
//! A large value is not copied. The snapshot shares it, and reads it without a lock. A write would
//! then have to copy a string, or the index of a collection, so callers ask
//! [`Keyspace::should_wait_for_snapshot`] first. A [`BranchJob`] copies that index without a lock.

mod progress;
mod saving;

use std::collections::VecDeque;
use std::sync::Arc;

use crate::UnixMillis;
use crate::collection::BranchJob;
use crate::entry::Entry;
use crate::entry_ref::EntryRef;
use crate::eviction::AccessContext;
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::store::Store;

use progress::Progress;
pub(crate) use progress::Unsaved;
use saving::Kept;
pub(crate) use saving::{Backlog, SnapshotState};

/// A snapshot that is being read. Dropping it ends it.
pub struct StoreSnapshot<'s> {
    store: &'s Store,
    now: UnixMillis,
    /// The shards that still have entries for the snapshot. They take turns, so that the copies of
    /// each are collected soon.
    shards: VecDeque<usize>,
    /// The shard whose writes wait for the last [`Unlocked`].
    lender: Option<usize>,
}

/// An entry of a snapshot.
#[derive(Clone, Copy)]
pub struct SavedEntry<'e> {
    /// The number that the entry's database had at the beginning of the snapshot.
    pub db: u16,
    /// The key's slot.
    pub slot: u16,
    entry: &'e Entry,
    store: &'e Store,
    now: UnixMillis,
}

/// Entries of a snapshot that can be read without a lock.
#[must_use = "these entries are part of the snapshot"]
pub struct Unlocked<'s> {
    store: &'s Store,
    now: UnixMillis,
    kept: Vec<Kept>,
}

/// Writes have filled the memory that the snapshot may use, because it was read too slowly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overrun;

impl Store {
    /// Begins a snapshot. Its copies of changed entries take at most `limit` bytes. `at_once` runs
    /// under the locks of all shards, so its result belongs to the same moment.
    ///
    /// # Panics
    /// If another snapshot has not ended.
    pub fn snapshot<T>(&self, now: UnixMillis, limit: usize, at_once: impl FnOnce() -> T) -> (StoreSnapshot<'_>, T) {
        self.backlog.reset(limit);
        let mut shards: Vec<_> = self.locked_shards().collect();
        for shard in &mut shards {
            shard.begin_snapshot(now, Arc::clone(&self.backlog));
        }
        let snapshot = StoreSnapshot { store: self, now, shards: (0..shards.len()).collect(), lender: None };
        (snapshot, at_once())
    }

    /// True while a [`LentEntry`](crate::LentEntry) exists.
    #[inline]
    pub fn has_lent(&self) -> bool {
        Arc::strong_count(&self.lent) > 1
    }

    /// False if no entry has changed since the last snapshot began.
    pub fn has_changed_since_snapshot(&self) -> bool {
        self.locked_shards().any(|shard| shard.snapshot.has_changed())
    }
}

impl<'s> StoreSnapshot<'s> {
    /// Calls `visit` for some small entries, under the lock of one shard. Returns further entries,
    /// which the caller must read before the next step. `None` at the end of the snapshot.
    ///
    /// # Errors
    /// If the snapshot is incomplete, because it has exceeded its limit.
    pub fn step(&mut self, visit: &mut dyn FnMut(SavedEntry<'_>)) -> Result<Option<Unlocked<'s>>, Overrun> {
        let StoreSnapshot { store, now, .. } = *self;
        if let Some(lender) = self.lender.take() {
            store.cells()[lender].lock().snapshot.take_back();
        }
        let Some(number) = self.shards.pop_front() else { return Ok(None) };
        let mut shard = store.cells()[number].lock();
        let has_more = shard.walk_unsaved(&mut |db, slot, entry| visit(SavedEntry { db, slot, entry, store, now }));
        let (kept, is_awaited) = shard.snapshot.lend();
        // Checked under the lock, because a shard stops keeping copies after an overrun.
        if store.backlog.is_overrun() {
            return Err(Overrun);
        }
        self.shards.extend(has_more.then_some(number));
        self.lender = is_awaited.then_some(number);
        Ok(Some(Unlocked { store, now, kept }))
    }
}

impl Drop for StoreSnapshot<'_> {
    fn drop(&mut self) {
        for cell in self.store.cells() {
            // Bound to a name, so that the values are freed after the lock is released.
            let _left = cell.lock().end_snapshot();
        }
        self.store.backlog.reset(0);
    }
}

impl Unlocked<'_> {
    /// Visits the entries, and frees them.
    ///
    /// # Errors
    /// The first error of `visit`.
    pub fn try_for_each<E>(self, mut visit: impl FnMut(SavedEntry<'_>) -> Result<(), E>) -> Result<(), E> {
        let Unlocked { store, now, kept } = self;
        for kept in kept {
            match &kept {
                Kept::Entry { db, slot, entry } => visit(SavedEntry { db: *db, slot: *slot, entry, store, now })?,
                Kept::Table { db, slot, table } => {
                    let (table, progress) = &**table;
                    let is_unsaved = |entry: &&Entry| progress.is_unsaved(store.seed().hash(entry.key()));
                    for entry in table.iter().filter(|entry| has_value(entry, now)).filter(is_unsaved) {
                        visit(SavedEntry { db: *db, slot: *slot, entry, store, now })?;
                    }
                }
            }
        }
        Ok(())
    }
}

impl<'e> SavedEntry<'e> {
    /// The name of the key.
    pub fn key(&self) -> &'e [u8] {
        self.entry.key()
    }

    /// The value with its deadline.
    pub fn entry(&self) -> EntryRef<'e> {
        EntryRef::new(self.entry, 0, self.store.settings(), self.now)
    }

    /// The rank that the eviction policy gives the entry. It keeps entries with higher ranks longer.
    pub fn rank(&self) -> u64 {
        let settings = self.store.settings();
        settings.policy().score(self.entry, &AccessContext { now: self.now, settings, seed: 0 })
    }
}

impl Keyspace<'_> {
    /// True if a write of the key should wait a moment for the snapshot under way. Either the
    /// write would have to copy much of the key's large value, or the snapshot is short of memory. Also true while
    /// the value is [lent](Self::lend_entry). A write that does not wait is still correct.
    pub fn should_wait_for_snapshot(&mut self, key: &Key<'_>) -> bool {
        self.shard_mut(key).should_wait_for_snapshot(key) || self.is_lent(key)
    }

    /// The work that ends the wait of a write for a large collection before the snapshot has read it.
    pub fn branch_job(&self, key: &Key<'_>) -> Option<BranchJob> {
        self.shard(key).find(key)?.large_collection()?.branch_job()
    }
}

fn has_value(entry: &Entry, now: UnixMillis) -> bool {
    !entry.is_absent() && !entry.is_past_deadline(now) && !entry.has_only_expired_fields(now)
}

#[cfg(test)]
mod tests;
