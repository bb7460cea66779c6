//! Sets whole collections and their metadata, for RESTORE and for snapshots.

use super::{Expiry, Keyspace};
use crate::collection::{Edit, NewCollection};
use crate::eviction::AccessContext;
use crate::key::Key;
use crate::object_type::ObjectType;
use crate::store::Store;
use crate::stream::Stream;

/// A hash, list, set or sorted set that is built without a lock, a few elements at a time.
pub struct GrowingCollection(ObjectType, NewCollection);

impl GrowingCollection {
    /// An empty collection of this type.
    pub fn new(object_type: ObjectType) -> Self {
        GrowingCollection(object_type, NewCollection::empty(object_type.empty_form(), Vec::new()))
    }

    /// Adds elements, as [`Keyspace::set_collection`] takes them.
    pub fn extend(&mut self, store: &Store, elements: &mut dyn Iterator<Item = [&[u8]; 2]>) {
        let mut edit = Edit::of_new(&mut self.1, store.settings(), store.seed());
        for element in elements {
            self.0.add(&mut edit, element);
        }
    }
}

impl Keyspace<'_> {
    /// Sets the key to a hash, list, set or sorted set, and replaces any old value. An element has
    /// the parts of [`ValueRef::for_each_element`](crate::ValueRef::for_each_element), and an empty
    /// second part if it has only one. Without elements, the key is removed.
    ///
    /// # Panics
    /// For another type, and for a score that is not a number of eight bytes.
    pub fn set_collection(
        &mut self,
        key: &Key<'_>,
        object_type: ObjectType,
        elements: &mut dyn Iterator<Item = [&[u8]; 2]>,
        expiry: Expiry,
    ) {
        let new = NewCollection::empty(object_type.empty_form(), std::mem::take(&mut self.shard_mut(key).scratch));
        self.complete_collection(key, GrowingCollection(object_type, new), elements, expiry);
    }

    /// As [`Self::set_collection`], for the last elements of a collection.
    pub fn complete_collection(
        &mut self,
        key: &Key<'_>,
        mut begun: GrowingCollection,
        elements: &mut dyn Iterator<Item = [&[u8]; 2]>,
        expiry: Expiry,
    ) {
        begun.extend(self.store, elements);
        let new = begun.1;
        if new.is_empty() {
            self.remove(key);
        } else {
            self.shard_mut(key).scratch = new.with_value(|value| self.write(key, value, expiry)).1;
        }
    }

    /// Sets the key to a stream, and replaces any old value.
    pub fn set_stream(&mut self, key: &Key<'_>, stream: Stream, expiry: Expiry) {
        NewCollection::of_stream(stream).with_value(|value| self.write(key, value, expiry));
    }

    /// Sets the time since the key's last use, or under an LFU policy its counter of uses. The
    /// number that the policy does not use is ignored.
    pub fn set_usage(&mut self, key: &Key<'_>, idle_seconds: Option<u64>, frequency: Option<u8>) {
        let Some(place) = self.find_live(key) else { return };
        let context = AccessContext { now: self.now, settings: self.settings(), seed: 0 };
        if let Some(access) = context.settings.policy().restored(idle_seconds, frequency, &context) {
            self.shard_mut(key).entry_mut(key, place).set_access(access);
        }
    }
}
