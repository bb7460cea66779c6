//! A locked view of some slots, through which a command reads and changes keys.

mod changed_keys;
mod collections;
mod errors;
mod fills;
mod load_first;
mod replicas;
mod restore;
mod slots;
mod strings;
mod transfer;
mod writes;

use std::ptr::NonNull;

use crate::UnixMillis;
use crate::entry::Entry;
use crate::entry_ref::{EntryRef, ValueRef};
use crate::eviction::AccessContext;
use crate::garbage::Garbage;
use crate::key::Key;
use crate::locking::LockedShards;
use crate::settings::StoreSettings;
use crate::shard::{Lookup, Shard};
use crate::store::Store;
use crate::table::RecordPlace;

pub use changed_keys::ChangedKeys;
use changed_keys::Listing;
pub use errors::{AddError, NotLoaded, UpdateError, WrongType};
pub use fills::{Fill, FillOutcome, FillValue};
use load_first::Loadable;
pub use restore::GrowingCollection;
pub use slots::{SlotCursor, Stamp, VisitedEntry};
pub use transfer::OwnedEntry;

/// A view of one or more slots. Their shards stay locked until the view is dropped. Made by
/// [`Store::lock`], [`Store::lock_slots`] and [`Store::lock_all`].
///
/// Access to a key whose shard is not locked is a bug in the caller, and panics.
pub struct Keyspace<'s> {
    store: &'s Store,
    /// Fields drop in order, so the locks are released before `garbage` is freed.
    shards: LockedShards<'s>,
    garbage: Garbage,
    now: UnixMillis,
    access: ReadOptions,
    /// See [`Self::load_first`].
    is_loadable: Option<&'s Loadable<'s>>,
    changes: u64,
    /// The changes of values that a client had written before.
    rewrites: u64,
    listing: Listing,
    forgot: bool,
    missed: bool,
    refresh_due: bool,
}

/// Options for reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadOptions {
    /// Reads do not change the metadata for eviction.
    pub no_touch: bool,
    /// Reads also return stale values. A value is stale for [`Fill::stale_for_ms`] milliseconds
    /// after its deadline.
    pub allow_stale: bool,
    /// Reads count as hits and misses.
    pub count: bool,
}

impl Default for ReadOptions {
    fn default() -> Self {
        ReadOptions { no_touch: false, allow_stale: false, count: true }
    }
}

/// The store's knowledge about a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// The key has a value.
    Present,
    /// The key is known not to exist at the origin, the SQL database behind the cache.
    Absent,
    /// The key may exist at the origin, but the store has no value for it. A stale value is no
    /// value here, unless [`ReadOptions::allow_stale`] is set.
    Missing,
}

/// The deadline of a key after its value has been replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The old deadline stays.
    Keep,
    /// There is no deadline.
    None,
    /// This is the new deadline.
    At(UnixMillis),
}

impl<'s> Keyspace<'s> {
    #[inline]
    pub(crate) fn new(store: &'s Store, shards: LockedShards<'s>, now: UnixMillis) -> Self {
        Keyspace {
            store,
            shards,
            garbage: Garbage::default(),
            now,
            access: ReadOptions::default(),
            is_loadable: None,
            changes: 0,
            rewrites: 0,
            listing: Listing::default(),
            forgot: false,
            missed: false,
            refresh_due: false,
        }
    }

    /// The time at which the view was created. All deadlines are compared with it.
    pub fn now(&self) -> UnixMillis {
        self.now
    }

    /// As [`Store::key`].
    pub fn key<'k>(&self, db: u16, slot: u16, bytes: &'k [u8]) -> Key<'k> {
        self.store.key(db, slot, bytes)
    }

    /// True if [`Store::lock_all`] has made the view.
    #[inline]
    pub fn holds_all(&self) -> bool {
        self.shards.are_all()
    }

    /// Lets `work` call the store's methods for whole databases, such as [`Store::len`], under this
    /// view's locks. It must not make another view. `None` unless the view [holds
    /// all](Self::holds_all).
    pub fn lend<T>(&mut self, work: impl FnOnce() -> T) -> Option<T> {
        self.shards.lend(work)
    }

    /// Makes [`Self::has_changed`] true, after lent locks were used for a flush.
    pub fn count_flush(&mut self) {
        self.forgot = true;
    }

    /// The settings for reads through this view.
    pub fn access(&self) -> ReadOptions {
        self.access
    }

    /// Sets [`Self::access`].
    pub fn set_access(&mut self, access: ReadOptions) {
        self.access = access;
    }

    /// Values that were removed through this view. They are freed when the view is dropped, after
    /// the locks have been released, unless the caller takes them out here.
    pub fn garbage(&mut self) -> &mut Garbage {
        &mut self.garbage
    }

    /// The number of changes that clients have made through this view. A key that was changed twice
    /// counts twice.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// As [`Self::changes`], without most changes of values that a client had written before. Only
    /// the remaining changes can have taken the place of a loaded value.
    #[inline]
    pub fn first_changes(&self) -> u64 {
        self.changes.wrapping_sub(self.rewrites)
    }

    /// True if a client has changed anything through this view. This includes two changes that
    /// [`Self::changes`] does not count: the removal of a stale value, and the removal of the
    /// record that a key does not exist at the origin.
    #[inline]
    pub fn has_changed(&self) -> bool {
        self.changes > 0 || self.forgot
    }

    /// True if a client has read a [missing](Presence::Missing) key through this view, or a change
    /// was refused as [`NotLoaded`].
    pub fn missed(&self) -> bool {
        self.missed
    }

    /// True if, since the last call of this function, a read has met an entry that is due for a
    /// refresh. Each refresh is reported to one reader only.
    pub fn refresh_due(&mut self) -> bool {
        std::mem::take(&mut self.refresh_due)
    }

    /// The key's value for a client. The read counts as a hit or a miss, and for eviction as a use
    /// of the key. [`ReadOptions`] can switch off both.
    #[inline]
    pub fn read(&mut self, key: &Key<'_>) -> Option<ValueRef<'_>> {
        ValueRef::of(self.find_to_read(key)?.value())
    }

    /// As [`Self::read`], for several keys at once.
    pub fn read_all(&mut self, keys: &[Key<'_>]) -> Vec<Option<ValueRef<'_>>> {
        let found: Vec<bool> = keys.iter().map(|key| self.read(key).is_some()).collect();
        let value = |key| ValueRef::of(self.shard(key).find(key)?.value());
        keys.iter().zip(found).map(|(key, found)| if found { value(key) } else { None }).collect()
    }

    /// The key's entry. This counts neither as a read nor as a use.
    pub fn peek(&mut self, key: &Key<'_>) -> Option<EntryRef<'_>> {
        let place = match self.lookup(key) {
            Lookup::Live(place) => place,
            Lookup::Stale(place) if self.access.allow_stale => place,
            Lookup::Stale(_) | Lookup::Absent(_) | Lookup::Nothing => return None,
        };
        let (settings, now) = (self.store.settings(), self.now);
        let shard = self.shard(key);
        Some(EntryRef::new(shard.entry(key, place), shard.index_share(key), settings, now))
    }

    /// The store's knowledge about the key. This counts neither as a read nor as a use.
    pub fn presence(&mut self, key: &Key<'_>) -> Presence {
        match self.lookup(key) {
            Lookup::Live(_) => Presence::Present,
            Lookup::Stale(_) if self.access.allow_stale => Presence::Present,
            Lookup::Absent(_) => Presence::Absent,
            Lookup::Stale(_) | Lookup::Nothing => Presence::Missing,
        }
    }

    /// Records a use of the key, even with [`ReadOptions::no_touch`]. Returns true if the key
    /// exists.
    pub fn touch(&mut self, key: &Key<'_>) -> bool {
        let found = self.find_live(key);
        if let Some(place) = found {
            self.record_use(key, place);
        }
        found.is_some()
    }

    /// Removes the key for a client. Returns true if the key existed. Otherwise, this still removes
    /// a stale value, or the record that the key does not exist at the origin.
    pub fn remove(&mut self, key: &Key<'_>) -> bool {
        let found = self.remove_any(key);
        let existed = matches!(found, Lookup::Live(_));
        let forgot = !existed && !matches!(found, Lookup::Nothing);
        self.forgot |= forgot;
        self.changed(key, u64::from(existed));
        if forgot {
            self.listing.note(key);
            self.announce(key);
        }
        existed
    }

    /// The key's deadline: `None` if the key does not exist, `Some(None)` if it has no deadline.
    pub fn deadline(&mut self, key: &Key<'_>) -> Option<Option<UnixMillis>> {
        self.peek(key).map(|entry| entry.deadline())
    }

    /// Sets or removes the key's deadline for a client. Returns true if the key exists.
    pub fn set_deadline(&mut self, key: &Key<'_>, deadline: Option<UnixMillis>) -> bool {
        let Some(place) = self.find_live(key) else {
            return false;
        };
        self.shard_mut(key).change(key, place, |entry| entry.set_deadline(deadline));
        self.changed(key, 1);
        true
    }

    /// Looks a key up for a read: counts the read, records the use, and notes a miss or a due
    /// refresh.
    fn find_to_read(&mut self, key: &Key<'_>) -> Option<&Entry> {
        let Keyspace { store, shards, now, access, refresh_due, .. } = self;
        let shard = locked(shards, store, key);
        let context = AccessContext { now: *now, settings: store.settings(), seed: shard.counters.hits };
        if !access.no_touch {
            shard.observe_read(key, &context);
        }
        let Some(mut entry) = shard.live_entry(key, *now).map(NonNull::from) else {
            return self.find_stale_to_read(key);
        };
        shard.counters.hits += u64::from(access.count);
        // SAFETY: the shard returned a unique reference, which is valid as long as the view is
        // borrowed. Since then, only the shard's counters have changed. The pointer is needed
        // because the compiler would extend the reference's borrow to the `else` branch above,
        // which borrows `self` again.
        let entry = unsafe { entry.as_mut() };
        *refresh_due |= note_read(entry, *access, &context);
        if entry.is_big_or_compressed() {
            entry.make_shareable();
            if !access.no_touch && entry.compressed().is_some() {
                return self.find_compressed_to_read(key);
            }
        }
        Some(entry)
    }

    /// The rest of [`Self::find_to_read`] for a compressed entry, which may become plain.
    #[cold]
    fn find_compressed_to_read(&mut self, key: &Key<'_>) -> Option<&Entry> {
        let shard = locked(&mut self.shards, self.store, key);
        shard.note_compressed_read(self.store, key);
        shard.find(key)
    }

    /// Counts that a read of the key is answered with a value that may be outdated.
    pub fn count_stale(&mut self, key: &Key<'_>) {
        locked(&mut self.shards, self.store, key).counters.stale_served += 1;
    }

    /// As [`Self::find_to_read`], for a key without a live entry.
    #[cold]
    fn find_stale_to_read(&mut self, key: &Key<'_>) -> Option<&Entry> {
        let Keyspace { store, shards, garbage, now, access, missed, refresh_due, .. } = self;
        let shard = locked(shards, store, key);
        let counted = u64::from(access.count);
        match shard.lookup(key, *now, garbage) {
            Lookup::Stale(place) if access.allow_stale => {
                shard.counters.hits += counted;
                // A stale entry is read only when a request runs again after its load has failed.
                // That run counts no hits, but this must be counted.
                shard.counters.stale_served += 1;
                let context = AccessContext { now: *now, settings: store.settings(), seed: shard.counters.hits };
                let entry = shard.entry_mut(key, place);
                entry.make_shareable();
                *refresh_due |= note_read(entry, *access, &context);
                return Some(entry);
            }
            Lookup::Absent(_) => shard.counters.absent_hits += counted,
            // `Live` does not occur, because the caller has found no live entry.
            Lookup::Live(_) | Lookup::Stale(_) | Lookup::Nothing => {
                shard.counters.misses += counted;
                *missed = true;
            }
        }
        None
    }

    /// The place of the key's live entry: an entry with a value whose deadline has not passed.
    /// Clients can change only live entries.
    fn find_live(&mut self, key: &Key<'_>) -> Option<RecordPlace> {
        match self.lookup(key) {
            Lookup::Live(place) => Some(place),
            Lookup::Stale(_) | Lookup::Absent(_) | Lookup::Nothing => None,
        }
    }

    /// Removes the key's entry of any kind: a live value, a stale value, or the record that the key
    /// does not exist at the origin. Returns the result of the lookup.
    fn remove_any(&mut self, key: &Key<'_>) -> Lookup {
        let found = self.lookup(key);
        if let Some(place) = found.place() {
            let removed = self.shard_mut(key).remove(key, place);
            self.garbage.add(removed);
        }
        found
    }

    #[inline(never)]
    fn lookup(&mut self, key: &Key<'_>) -> Lookup {
        let Keyspace { store, shards, garbage, now, .. } = self;
        locked(shards, store, key).lookup(key, *now, garbage)
    }

    fn record_use(&mut self, key: &Key<'_>, place: RecordPlace) {
        let (settings, now) = (self.store.settings(), self.now);
        let shard = self.shard_mut(key);
        let context = AccessContext { now, settings, seed: shard.counters.hits };
        let entry = shard.entry_mut(key, place);
        entry.set_access(settings.policy().touched(entry.access(), &context));
    }

    /// Notifies the store's [`KeyWatcher`](crate::KeyWatcher) that the key has changed. For WATCH,
    /// this counts as a write.
    pub fn announce(&mut self, key: &Key<'_>) {
        let shard = self.shard_mut(key);
        shard.watched_keys.written(key);
        shard.watch.changed(key.slot(), key.bytes());
    }

    /// Counts a client's changes of the key, in this view and in the key's shard. Even with 0
    /// `changes`, the key's loads in progress become invalid ([`Shard::changed`]).
    fn changed(&mut self, key: &Key<'_>, changes: u64) {
        self.changes += changes;
        if changes > 0 {
            self.listing.note(key);
        }
        self.shard_mut(key).changed(key, changes);
    }

    fn settings(&self) -> &'s StoreSettings {
        self.store.settings()
    }

    #[inline]
    pub(crate) fn shard(&self, key: &Key<'_>) -> &Shard {
        let number = self.store.placement().shard(key.slot());
        self.shards.get(number).unwrap_or_else(|| not_locked(key))
    }

    #[inline]
    pub(crate) fn shard_mut(&mut self, key: &Key<'_>) -> &mut Shard {
        locked(&mut self.shards, self.store, key)
    }
}

/// Records a read in the entry. Returns true if the caller must report a due refresh.
#[inline(always)]
fn note_read(entry: &mut Entry, access: ReadOptions, context: &AccessContext<'_>) -> bool {
    if !access.no_touch {
        entry.set_access(context.settings.policy().touched(entry.access(), context));
    }
    entry.take_refresh_due(context.now)
}

/// The shard of a key. This function is not a method, so that its caller can borrow other fields of
/// the view at the same time.
#[inline]
fn locked<'k>(shards: &'k mut LockedShards<'_>, store: &Store, key: &Key<'_>) -> &'k mut Shard {
    let number = store.placement().shard(key.slot());
    shards.get_mut(number).unwrap_or_else(|| not_locked(key))
}

#[cold]
fn not_locked(key: &Key<'_>) -> ! {
    not_locked_slot(key.slot())
}

fn not_locked_slot(slot: u16) -> ! {
    panic!("slot {slot} has not been locked")
}

#[cfg(test)]
mod tests;
