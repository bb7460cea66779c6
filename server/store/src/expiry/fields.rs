//! The expiry of hash fields.
//!
//! No reader gets an expired field, because:
//!
//! 1. The entry of a hash with deadlines has a kind of its own, and each lookup checks the kind.
//! 2. For this kind, the lookup hides the expired fields before it returns the entry. If no field
//!    is left, it removes the key.
//! 3. Walks over keys make no lookup. They read no fields, and skip a hash without live fields.
//!
//! A slot is also due for active expiry when a field of one of its hashes expires.

use super::{ShardWork, SlotPass};
use crate::UnixMillis;
use crate::entry::Entry;
use crate::garbage::Garbage;
use crate::hash::ExpiredFields;
use crate::key::Key;
use crate::shard::{Lookup, Shard};
use crate::table::RecordPlace;

/// A lookup frees at most this many of the fields that it hides. Active expiry frees the others.
const FREED_BY_LOOKUP: usize = 16;

/// After active expiry has removed fields, it leaves their hash alone for this many milliseconds.
/// Otherwise a hash whose fields expire one by one would cause a pass through its slot for each.
const PAUSE: UnixMillis = 100;

impl Shard {
    /// Ends the lookup of a timed hash whose key has not expired.
    #[cold]
    pub(crate) fn lookup_timed(
        &mut self,
        key: &Key<'_>,
        place: RecordPlace,
        now: UnixMillis,
        garbage: &mut Garbage,
    ) -> Lookup {
        let Some(hash) = self.entry(key, place).timed_hash() else { return Lookup::Live(place) };
        let Some(expired) = hash.expired(now) else { return Lookup::Live(place) };
        let is_over = expired.count == hash.len();
        if is_over {
            garbage.add(self.remove(key, place));
        } else {
            self.change(key, place, |entry| {
                entry.hide_fields(expired);
                entry.remove_hidden_fields(FREED_BY_LOOKUP);
            });
        }
        self.report_fields(key, expired, is_over);
        if is_over { Lookup::Nothing } else { Lookup::Live(place) }
    }

    /// As [`Self::live_entry`], for a timed hash whose key has not expired. A hash without live
    /// fields is left to the next lookup, which can free it outside the lock.
    #[cold]
    pub(crate) fn live_timed_entry(&mut self, key: &Key<'_>, now: UnixMillis) -> Option<&mut Entry> {
        let table = self.table(key)?;
        let place = table.find(key.hash(), |entry| entry.is_of(key.bytes()) && !entry.has_only_expired_fields(now))?;
        self.lookup_timed(key, place, now, &mut Garbage::default());
        Some(self.entry_mut(key, place))
    }

    /// Removes expired fields of a hash, as many as `work` allows. Returns true if none are left.
    pub(super) fn expire_fields(&mut self, pass: &mut SlotPass, name: &[u8], work: &mut ShardWork<'_>) -> bool {
        let key = Key::new(pass.db, self.slot(pass.slot), name, self.seed());
        let Lookup::Live(place) = self.lookup(&key, work.now, work.garbage) else { return true };
        let hidden = self.entry(&key, place).timed_hash().map_or(0, |hash| hash.hidden());
        let freed = hidden.min(work.limit.saturating_sub(work.looked_at).max(1));
        self.change(&key, place, |entry| entry.remove_hidden_fields(freed));
        work.looked_at += freed;
        let entry = self.entry(&key, place);
        let fields = entry.timed_hash().and_then(|hash| hash.next_deadline()).map(|at| at.max(work.now + PAUSE));
        if let Some(at) = fields.into_iter().chain(entry.dead_at()).min() {
            pass.note_survivor(at);
        }
        freed == hidden
    }

    fn report_fields(&mut self, key: &Key<'_>, expired: ExpiredFields, is_removed: bool) {
        self.counters.expired_fields += expired.count as u64;
        self.expired_through = self.expired_through.max(expired.latest);
        self.fields_expired_through = self.fields_expired_through.max(expired.latest);
        self.watched_keys.written(key);
        self.watch.changed(key.slot(), key.bytes());
        self.watch.fields_expired(key, is_removed);
    }
}
