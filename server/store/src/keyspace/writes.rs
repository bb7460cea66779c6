//! Storing values in entries.

use super::{Expiry, Keyspace, locked};
use crate::entry::{Entry, FillInfo, Meta, Value};
use crate::eviction::AccessContext;
use crate::key::Key;
use crate::shard::Lookup;

impl Keyspace<'_> {
    /// Replaces the key's value for a client.
    pub(super) fn write(&mut self, key: &Key<'_>, value: Value<'_>, expiry: Expiry) {
        if let Some(value) = self.overwrite_plain(key, value, expiry) {
            let found = self.lookup(key);
            let is_written = matches!(found, Lookup::Live(place) if !self.shard(key).entry(key, place).is_filled());
            self.rewrites += u64::from(is_written);
            self.store_value(key, found, expiry, None, value);
        } else {
            self.rewrites += 1;
        }
        self.changed(key, 1);
    }

    /// Fast path for most overwrites. It needs an old value that a client has written, that has no
    /// deadline, and that is stored within its entry. The new value must have no deadline either.
    /// Returns `None` if the value has been stored. Otherwise nothing has changed, and the new
    /// value is returned.
    #[inline]
    fn overwrite_plain<'v>(&mut self, key: &Key<'_>, value: Value<'v>, expiry: Expiry) -> Option<Value<'v>> {
        if matches!(expiry, Expiry::At(_)) {
            return Some(value);
        }
        let Keyspace { store, shards, now, .. } = self;
        let shard = locked(shards, store, key);
        let settings = store.settings();
        let context = AccessContext { now: *now, settings, seed: shard.counters.changes };
        shard.before_write(key);
        let Some(entry) = shard.live_entry(key, *now).filter(|entry| entry.is_plain()) else {
            return Some(value);
        };
        let access = settings.policy().touched(entry.access(), &context);
        let before = entry.size();
        entry.overwrite(&Meta { access, deadline: None, fill: None }, value);
        if let Some(bytes) = entry.growth_since(before) {
            shard.count_growth(key, bytes);
        }
        None
    }

    /// Stores a value under the key. `found` is the result of looking up the key. If the key
    /// already has a value, the write counts as one more use of the entry. Otherwise the entry
    /// begins with new access metadata, by which eviction chooses.
    pub(super) fn store_value(
        &mut self,
        key: &Key<'_>,
        found: Lookup,
        expiry: Expiry,
        fill: Option<FillInfo>,
        value: Value<'_>,
    ) {
        let Keyspace { store, shards, garbage, now, .. } = self;
        let shard = locked(shards, store, key);
        let settings = store.settings();
        let (policy, context) =
            (settings.policy(), AccessContext { now: *now, settings, seed: shard.counters.changes });
        let Some(place) = found.place() else {
            let meta = Meta { access: shard.admit(key, &context), deadline: expiry.deadline(|| None), fill };
            shard.insert(key, Entry::new(key.bytes(), &meta, value));
            return shard.note_insertion(key, &context);
        };
        let is_live = matches!(found, Lookup::Live(_));
        shard.change(key, place, |entry| {
            let access =
                if entry.is_absent() { policy.admitted(&context) } else { policy.touched(entry.access(), &context) };
            let deadline = expiry.deadline(|| entry.deadline().filter(|_| is_live));
            let meta = Meta { access, deadline, fill };
            if entry.is_large() {
                garbage.add(std::mem::replace(entry, Entry::new(key.bytes(), &meta, value)));
            } else {
                entry.overwrite(&meta, value);
            }
        });
    }

    /// Changes the value of the key's live entry in place for a client. `given` is passed to
    /// `change`, or returned if there is no live entry. If `change` reports a change
    /// ([`Edited::changed`]), the entry loses its [`FillInfo`], and the change counts as a use.
    #[inline]
    pub(super) fn edit_live<G, R>(
        &mut self,
        key: &Key<'_>,
        given: G,
        change: impl FnOnce(&mut Entry, G) -> Edited<R>,
    ) -> Result<R, G> {
        let Keyspace { store, shards, now, changes, rewrites, listing, .. } = self;
        let shard = locked(shards, store, key);
        let settings = store.settings();
        let context = AccessContext { now: *now, settings, seed: shard.counters.changes };
        let edited = shard.edit_live(key, *now, given, |entry, given| {
            let is_written = !entry.is_filled();
            let edited = change(entry, given);
            if edited.changed {
                *rewrites += u64::from(is_written);
                entry.clear_fill();
                entry.set_access(settings.policy().touched(entry.access(), &context));
            }
            edited
        })?;
        if edited.changed {
            *changes += 1;
            listing.note(key);
            shard.changed(key, 1);
        }
        Ok(edited.result)
    }
}

/// The result of the function that [`Keyspace::edit_live`] calls to change an entry.
pub(super) struct Edited<R> {
    pub(super) changed: bool,
    pub(super) result: R,
}

impl<R> Edited<R> {
    #[inline]
    pub(super) fn map<S>(self, map: impl FnOnce(R) -> S) -> Edited<S> {
        Edited { changed: self.changed, result: map(self.result) }
    }
}

impl Expiry {
    /// The new deadline. `kept` returns the old deadline.
    #[inline]
    fn deadline(self, kept: impl FnOnce() -> Option<crate::UnixMillis>) -> Option<crate::UnixMillis> {
        match self {
            Expiry::Keep => kept(),
            Expiry::None => None,
            Expiry::At(deadline) => Some(deadline),
        }
    }
}
