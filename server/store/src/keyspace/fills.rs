//! Loads from the origin, and *fills*, which store the loaded values. [`crate::loads`] explains the
//! fence, which keeps a load from replacing a client's write.

use bytes::Bytes;

use super::{Expiry, Keyspace, locked};
use crate::UnixMillis;
use crate::collection::{CompactForm, Edit, NewCollection};
use crate::entry::{FillInfo, Meta, Value};
use crate::hash::HashMut;
use crate::key::Key;
use crate::list::ListMut;
use crate::loads::Fence;
use crate::set::SetMut;
use crate::sorted_set::SortedSetMut;
use crate::string::{compact_shared, compact_value};

/// A value that was loaded from the origin.
pub enum FillValue<'v> {
    /// A string.
    String(&'v [u8]),
    /// A string whose memory the store may share.
    SharedString(&'v Bytes),
    /// The fields of a hash with their values. Without any fields, the key is stored as absent.
    Hash(&'v mut dyn Iterator<Item = (&'v [u8], &'v [u8])>),
    /// The elements of a list, in order. Without any, the key is stored as absent. The same holds
    /// for the members below.
    List(&'v mut dyn Iterator<Item = &'v [u8]>),
    /// The members of a set.
    Set(&'v mut dyn Iterator<Item = &'v [u8]>),
    /// The members of a sorted set with their scores. If a member is repeated, its last score
    /// counts.
    SortedSet(&'v mut dyn Iterator<Item = (&'v [u8], f64)>),
}

/// The deadlines and other properties of a loaded value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fill {
    /// The time at which the value expires. `None` for never.
    pub deadline: Option<UnixMillis>,
    /// For this many milliseconds after its deadline, the value may still be served if the origin
    /// fails.
    pub stale_for_ms: u32,
    /// The time at which the value should be loaded again, before its deadline. The first read from
    /// then on reports that a refresh is due: see [`Keyspace::refresh_due`].
    pub refresh_at: Option<UnixMillis>,
    /// The time at which the origin was read.
    pub filled_at: UnixMillis,
    /// As [`FillInfo::group`].
    pub group: u16,
}

impl Fill {
    fn info(self) -> FillInfo {
        let Fill { stale_for_ms, refresh_at, filled_at, group, .. } = self;
        FillInfo { filled_at, group, stale_for_ms, refresh_at }
    }
}

/// The result of a fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillOutcome {
    /// The value has been stored.
    Stored,
    /// The value has been discarded, because the load had become invalid. The usual reason is that
    /// a client has changed the key since the load began.
    Fenced,
}

impl Keyspace<'_> {
    /// Registers a load of the key. It must be ended by [`Self::fill`] or [`Self::end_load`].
    pub fn begin_load(&mut self, key: &Key<'_>) -> Fence {
        let shard = self.shard_mut(key);
        let seed = shard.seed();
        shard.loads.begin(key, seed)
    }

    /// Ends a load without storing a result. Call it if the load has failed, or if its result must
    /// not be stored. Returns [`FillOutcome::Stored`] if the load was still valid, so that
    /// [`Self::fill`] would have stored its result.
    pub fn end_load(&mut self, key: &Key<'_>, fence: &Fence) -> FillOutcome {
        if self.shard_mut(key).loads.finish(key, fence) { FillOutcome::Stored } else { FillOutcome::Fenced }
    }

    /// Invalidates all loads of the key that are in progress, as a client's change does. Their
    /// results will not be stored.
    pub fn void_loads(&mut self, key: &Key<'_>) {
        self.shard_mut(key).loads.void(key);
    }

    /// Removes the key's entry. Unlike a client's DEL, this is not counted as a change, and loads of
    /// the key stay valid.
    pub fn discard(&mut self, key: &Key<'_>) {
        if self.remove_any(key).place().is_some() {
            self.announce(key);
        }
    }

    /// As [`Self::discard`], for a value that was stored for a single run. WATCH does not count this as
    /// a change, because the next run loads the same value again.
    pub fn take_back(&mut self, key: &Key<'_>) {
        if self.remove_any(key).place().is_some() {
            self.shard(key).watch.changed(key.slot(), key.bytes());
        }
    }

    /// The mark of the group by which the key's entry was loaded ([`FillInfo::group`]). The entry
    /// may also be a stale value or a cached absence. `None` if there is no entry, or a client has
    /// written it.
    pub fn filled_by(&mut self, key: &Key<'_>) -> Option<u16> {
        let place = self.lookup(key).place()?;
        self.shard(key).entry(key, place).fill().map(|fill| fill.group)
    }

    /// Ends a load and stores its result, `None` for an absent key. The result is discarded if the
    /// load has become invalid ([`FillOutcome::Fenced`]).
    pub fn fill(&mut self, key: &Key<'_>, value: Option<FillValue<'_>>, fill: Fill, fence: &Fence) -> FillOutcome {
        let shard = self.shard_mut(key);
        if !shard.loads.finish(key, fence) {
            shard.counters.fenced_fills += 1;
            return FillOutcome::Fenced;
        }
        shard.counters.fills += 1;
        let settings = self.settings();
        let over = |bytes: &[u8]| settings.compress_over_for(key, bytes.len());
        match value {
            None => self.store_filled(key, Value::Absent, fill),
            Some(FillValue::String(bytes)) => self.store_filled(key, compact_value(bytes, over(bytes)), fill),
            Some(FillValue::SharedString(bytes)) => self.store_filled(key, compact_shared(bytes, over(bytes)), fill),
            Some(FillValue::Hash(pairs)) => self.fill_collection(key, CompactForm::Hash, fill, |edit| {
                let mut hash = HashMut::new(edit);
                for (field, value) in pairs {
                    hash.insert(field, value);
                }
            }),
            Some(FillValue::List(elements)) => self.fill_collection(key, CompactForm::List, fill, |edit| {
                let mut list = ListMut::new(edit);
                elements.for_each(|element| list.push_back(element));
            }),
            Some(FillValue::Set(members)) => self.fill_collection(key, CompactForm::IntegerSet, fill, |edit| {
                let mut set = SetMut::new(edit);
                for member in members {
                    set.insert(member);
                }
            }),
            Some(FillValue::SortedSet(members)) => self.fill_collection(key, CompactForm::SortedSet, fill, |edit| {
                let mut set = SortedSetMut::new(edit);
                for (member, score) in members {
                    set.insert(member, score);
                }
            }),
        }
        FillOutcome::Stored
    }

    fn fill_collection(&mut self, key: &Key<'_>, form: CompactForm, fill: Fill, build: impl FnOnce(&mut Edit<'_>)) {
        let collection = NewCollection::build(form, self.settings(), self.store.seed(), build);
        if collection.is_empty() {
            self.store_filled(key, Value::Absent, fill);
        } else {
            collection.with_value(|value| self.store_filled(key, value, fill));
        }
    }

    /// Marks the key's value as loaded, as if [`Self::fill`] had stored it. Returns false if the
    /// key has no value.
    pub fn mark_filled(&mut self, key: &Key<'_>, fill: Fill) -> bool {
        let Some(place) = self.find_live(key) else { return false };
        self.shard_mut(key).change(key, place, |entry| {
            entry.set_meta(&Meta { access: entry.access(), deadline: fill.deadline, fill: Some(fill.info()) });
        });
        true
    }

    fn store_filled(&mut self, key: &Key<'_>, value: Value<'_>, fill: Fill) {
        let found = self.lookup(key);
        if found.place().is_some() {
            self.announce(key);
        }
        self.store_value(key, found, fill.deadline.map_or(Expiry::None, Expiry::At), Some(fill.info()), value);
        locked(&mut self.shards, self.store, key).compress_fill(self.store, key, fill.group);
    }
}
