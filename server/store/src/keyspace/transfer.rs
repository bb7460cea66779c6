//! Moving and copying entries to another key, for RENAME, MOVE and COPY.

use super::Keyspace;
use crate::UnixMillis;
use crate::entry::{Entry, Meta};
use crate::entry_ref::ValueRef;
use crate::garbage::Garbage;
use crate::key::Key;
use crate::object_type::ObjectType;

/// A value with its deadline, which was removed from the store or copied from it.
#[must_use = "the value is lost unless `Keyspace::put` stores it"]
pub struct OwnedEntry {
    entry: Entry,
}

impl OwnedEntry {
    /// The time at which the value expires.
    pub fn deadline(&self) -> Option<UnixMillis> {
        self.entry.deadline()
    }

    /// Allocated bytes of the entry and its value.
    pub fn allocated(&self) -> usize {
        self.entry.allocated()
    }

    /// Frees a small entry at once, and returns a large one for later.
    pub fn into_garbage(self) -> Garbage {
        let mut garbage = Garbage::default();
        garbage.add(self.entry);
        garbage
    }

    /// The value's type.
    pub fn object_type(&self) -> ObjectType {
        self.value().object_type()
    }

    /// The value itself.
    pub fn value(&self) -> ValueRef<'_> {
        ValueRef::of(self.entry.value()).expect("`take` and `copy_of` return no absent entries")
    }
}

impl Keyspace<'_> {
    /// Removes the key for a client and returns its entry, without its
    /// [`FillInfo`](crate::FillInfo). The origin was queried for this key only, so under another
    /// key the value does not count as loaded.
    pub fn take(&mut self, key: &Key<'_>) -> Option<OwnedEntry> {
        self.remove_live(key).inspect(|_| self.changed(key, 1))
    }

    /// As [`Self::discard`], but returns the entry as [`Self::take`] does. Removes nothing unless
    /// the key has a value that clients can read.
    pub fn discard_value(&mut self, key: &Key<'_>) -> Option<OwnedEntry> {
        self.remove_live(key).inspect(|_| self.announce(key))
    }

    fn remove_live(&mut self, key: &Key<'_>) -> Option<OwnedEntry> {
        let place = self.find_live(key)?;
        let mut entry = self.shard_mut(key).remove(key, place);
        entry.decompress();
        entry.clear_fill();
        Some(OwnedEntry { entry })
    }

    /// Stores an entry under a key for a client, and replaces the key's old entry.
    pub fn put(&mut self, key: &Key<'_>, owned: OwnedEntry) {
        let found = self.lookup(key);
        if let Some(place) = found.place() {
            let replaced = self.shard_mut(key).remove(key, place);
            self.garbage.add(replaced);
        }
        let mut entry = owned.entry.renamed(key.bytes());
        entry.set_access(self.settings().policy().after_probation(entry.access()));
        self.shard_mut(key).insert(key, entry);
        self.changed(key, 1);
    }

    /// A copy of the key's value, with its deadline.
    pub fn copy_of(&mut self, key: &Key<'_>) -> Option<OwnedEntry> {
        let place = self.find_live(key)?;
        let entry = self.shard(key).entry(key, place);
        let meta = Meta { fill: None, ..entry.meta() };
        Some(OwnedEntry { entry: entry.duplicate(&meta) })
    }
}
