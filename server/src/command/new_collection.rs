//! The result of a `STORE` command. It is built in its final form, so that no other copy of it exists.

use forebay_store::{Expiry, GrowingCollection, Key, Keyspace, ObjectType};

use crate::base::error::CommandError;
use crate::command::call::Call;
use crate::command::call::room::Room;

/// About the bytes that a collection needs for an element, besides the element itself.
pub(super) const ELEMENT_BYTES: usize = 48;

/// A collection that is not stored yet.
pub(super) struct NewCollection<'c> {
    collection: GrowingCollection,
    store: &'c forebay_store::Store,
    room: Room<'c>,
    len: usize,
}

impl<'c> NewCollection<'c> {
    pub(super) fn new(call: &Call<'c>, object_type: ObjectType) -> Self {
        NewCollection {
            collection: GrowingCollection::new(object_type),
            store: &call.node.store,
            room: call.room(),
            len: 0,
        }
    }

    /// Adds an element that the collection lacks, in the form of [`Keyspace::set_collection`].
    pub(super) fn add(&mut self, element: [&[u8]; 2]) -> Result<(), CommandError> {
        self.room.take(ELEMENT_BYTES + element[0].len())?;
        self.collection.extend(self.store, &mut std::iter::once(element));
        self.len += 1;
        Ok(())
    }

    /// Replaces the value of `destination`, and replies with the number of elements. Without any, the key
    /// is removed.
    pub(super) fn store(self, call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, destination: &Key<'_>) {
        keyspace.remove(destination);
        keyspace.complete_collection(destination, self.collection, &mut std::iter::empty(), Expiry::None);
        call.reply.integer(self.len as i64);
    }
}
