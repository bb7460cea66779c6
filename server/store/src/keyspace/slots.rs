//! Operations on whole slots, for example to move a slot to another node or to compare replicas.

use bytes::Bytes;

use super::{Keyspace, not_locked_slot};
use crate::UnixMillis;
use crate::database::INTERNAL_DB;
use crate::digest::{Digest, DigestLimits};
use crate::encoded;
use crate::entry::Entry;
use crate::entry_ref::ValueRef;
use crate::key::Key;
use crate::object_type::ObjectType;
use crate::shard::Shard;

/// The position of a walk through a slot's entries. A walk starts at `SlotCursor::default()`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotCursor {
    db: u16,
    position: u64,
}

impl SlotCursor {
    /// The start of a walk through the entries of [`INTERNAL_DB`] only.
    pub fn kept() -> SlotCursor {
        SlotCursor { db: INTERNAL_DB, position: 0 }
    }
}

/// An entry, visited on a walk through its slot: a value, or the knowledge that a key is absent.
#[derive(Clone, Copy)]
pub struct VisitedEntry<'e> {
    db: u16,
    entry: &'e Entry,
}

/// Properties of a key's entry. Two nodes compare them to find out whether they have the same
/// entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// Digest of the entry's value, deadline and time of fill. `None` if the value is too large, or
    /// if there is no entry.
    pub digest: Option<u64>,
    /// The time at which the origin was read. `None` if a client has written the value.
    pub filled_at: Option<UnixMillis>,
    /// The time at which the entry expires.
    pub deadline: Option<UnixMillis>,
}

impl Stamp {
    fn without_digest(entry: &Entry) -> Stamp {
        Stamp { digest: None, filled_at: entry.fill().map(|fill| fill.filled_at), deadline: entry.deadline() }
    }
}

impl<'e> VisitedEntry<'e> {
    /// As [`Keyspace::times`].
    pub fn times(&self) -> Stamp {
        Stamp::without_digest(self.entry)
    }

    /// The number of the entry's database.
    pub fn db(&self) -> u16 {
        self.db
    }

    /// The name of the entry's key.
    pub fn key(&self) -> &'e [u8] {
        self.entry.key()
    }

    /// As [`Keyspace::filled_by`].
    pub fn filled_by(&self) -> Option<u16> {
        self.entry.fill().map(|fill| fill.group)
    }

    /// The type of the value. `None` for an absent key.
    pub fn object_type(&self) -> Option<ObjectType> {
        ValueRef::of(self.entry.value()).map(|value| value.object_type())
    }

    /// Allocated bytes of the entry and its value.
    pub fn allocated(&self) -> usize {
        self.entry.allocated()
    }

    /// As [`Self::allocated`], but with the plain length of a compressed value.
    pub fn plain_size(&self) -> usize {
        self.entry.plain_size()
    }

    /// As [`Keyspace::encode`].
    pub fn encode(&self, out: &mut Vec<u8>) {
        encoded::encode(self.entry, out);
    }

    /// As [`Keyspace::encode_parts`].
    pub fn encode_parts(&self, out: &mut Vec<u8>) -> Option<Bytes> {
        encoded::encode_parts(self.entry, out)
    }
}

impl Keyspace<'_> {
    /// Visits entries of the slot until `visit` returns false. Returns the cursor for the next
    /// call, or `None` when all have been visited. An entry that exists from the start of a walk to
    /// its end is visited at least once. Expired entries are left out, unless they may still be
    /// served stale.
    ///
    /// Even after `visit` has returned false, it is called for the remaining entries of the current
    /// index bucket. A bucket has at most 7 entries on average.
    pub fn visit_slot(
        &self,
        slot: u16,
        mut cursor: SlotCursor,
        visit: &mut dyn FnMut(VisitedEntry<'_>) -> bool,
    ) -> Option<SlotCursor> {
        let (shard, index) = self.shard_of(slot);
        let now = self.now;
        loop {
            let mut goes_on = true;
            cursor.position = shard.database(cursor.db).map_or(0, |database| {
                database.table(index).scan(cursor.position, |entry| {
                    if entry.dead_at().is_none_or(|at| at > now) && !entry.has_only_expired_fields(now) {
                        goes_on &= visit(VisitedEntry { db: cursor.db, entry });
                    }
                })
            });
            if cursor.position == 0 {
                cursor.db = shard.next_database(cursor.db)?;
            }
            if !goes_on {
                return Some(cursor);
            }
        }
    }

    /// Removes all entries of the slot, including those of the internal database. Call it when the
    /// slot is no longer assigned to this node, or when the node's data of the slot is incomplete.
    pub fn forget_slot(&mut self, slot: u16) {
        self.clear_slot(slot, None);
        self.clear_slot(slot, Some(INTERNAL_DB));
    }

    /// Invalidates all loads of the slot's keys that are in progress. Call it when this node takes
    /// over the slot, because a load that began earlier may lack changes at the former owner.
    pub fn void_slot_loads(&mut self, slot: u16) {
        let number = self.store.placement().shard(slot);
        let shard = self.shards.get_mut(number).unwrap_or_else(|| not_locked_slot(slot));
        let seed = shard.seed();
        shard.loads.void_slot(slot, seed);
    }

    /// The number of entries of any kind in the slot, including expired ones that have not been
    /// removed yet.
    pub fn count_slot(&self, slot: u16) -> usize {
        let (shard, index) = self.shard_of(slot);
        shard.databases().map(|(_, database)| database.table(index).len()).sum()
    }

    /// Removes all entries of the slot in the database `db`. With `None`, removes them in all
    /// databases except [`INTERNAL_DB`]. Large values are put into [`Self::garbage`]. Loads in
    /// progress stay valid and can store their results afterwards. A caller that must prevent this
    /// has to invalidate the loads itself, as [`Store::flush_slots`](crate::Store::flush_slots)
    /// does.
    pub fn clear_slot(&mut self, slot: u16, db: Option<u16>) {
        let (number, index) = (self.store.placement().shard(slot), self.store.placement().index(slot));
        let shard = self.shards.get_mut(number).unwrap_or_else(|| not_locked_slot(slot));
        shard.clear_slot(index, db, &mut self.garbage);
        shard.watch.cleared(slot);
    }

    /// Makes [`Store::flush_slots`](crate::Store::flush_slots) visit the slot even if it is empty.
    pub fn mark_for_flush(&mut self, slot: u16) {
        let (number, index) = (self.store.placement().shard(slot), self.store.placement().index(slot));
        self.shards.get_mut(number).unwrap_or_else(|| not_locked_slot(slot)).flush_marks.insert(index);
    }

    /// A digest of the slot's entries, except entries and hash fields whose deadline is at `cutoff`
    /// or before. Two nodes with the same data compute the same digest, even if only one of them
    /// has already removed expired entries. `None` if a limit is exceeded.
    pub fn digest_slot(&self, slot: u16, cutoff: UnixMillis, limits: DigestLimits) -> Option<u64> {
        let (shard, index) = self.shard_of(slot);
        let mut digest = Digest::new(limits, cutoff);
        for (db, database) in shard.databases() {
            let mut position = 0;
            loop {
                let mut fits = true;
                position = database.table(index).scan(position, |entry| fits = fits && digest.add(db, entry).is_some());
                if !fits {
                    return None;
                }
                if position == 0 {
                    break;
                }
            }
        }
        Some(digest.sum())
    }

    /// The properties that distinguish an entry from earlier and later ones of the same key.
    pub fn stamp(&mut self, key: &Key<'_>, limits: DigestLimits) -> Stamp {
        let Some(place) = self.lookup(key).place() else { return Stamp::default() };
        let now = self.now;
        let entry = self.shard(key).entry(key, place);
        let filled_at = entry.fill().map(|fill| fill.filled_at);
        let mut digest = Digest::new(limits, now);
        let is_whole = digest.add(key.db(), entry).is_some();
        let mark = filled_at.map_or(0, |at| (at as u64).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        Stamp { digest: is_whole.then(|| digest.sum() ^ mark), filled_at, deadline: entry.deadline() }
    }

    /// As [`Self::stamp`], but without a digest.
    pub fn times(&self, key: &Key<'_>) -> Stamp {
        self.shard(key).find(key).map(Stamp::without_digest).unwrap_or_default()
    }

    /// Lets [`Keyspace::version`] notice the key's writes from now on.
    pub fn watch(&mut self, key: &Key<'_>) {
        let (has_value, now) = (self.find_live(key).is_some(), self.now);
        self.shard_mut(key).watched_keys.watch(key, has_value, now);
    }

    /// A number that changes with the key's value and deadline. After [`Keyspace::watch`], it also
    /// changes with the next write if the value stays the same. This reads all bytes of a string,
    /// but not the elements of a large collection.
    pub fn version(&mut self, key: &Key<'_>) -> u64 {
        self.value_version(key) ^ self.shard(key).watched_keys.mark(key).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    /// A number that changes with the key's value and deadline. 0 if the key has no value.
    fn value_version(&mut self, key: &Key<'_>) -> u64 {
        let Some(place) = self.find_live(key) else { return 0 };
        let entry = self.shard(key).entry(key, place);
        let deadline = entry.deadline().map_or(0, |deadline| (deadline as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let version = match entry.version() {
            Some(version) => version ^ deadline,
            None => {
                let mut digest = Digest::new(DigestLimits::NONE, self.now);
                let _within_limits = digest.add(key.db(), entry);
                digest.sum()
            }
        };
        version.max(1)
    }

    fn shard_of(&self, slot: u16) -> (&Shard, usize) {
        let placement = self.store.placement();
        let shard = self.shards.get(placement.shard(slot)).unwrap_or_else(|| not_locked_slot(slot));
        (shard, placement.index(slot))
    }
}

#[cfg(test)]
mod tests;
