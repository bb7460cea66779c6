//! Changes collections. The modules of the types have the methods for hashes, lists and so on.

use super::writes::Edited;
use super::{Expiry, Keyspace, NotLoaded, UpdateError};
use crate::collection::{Edit, NewCollection};
use crate::entry::ValueView;
use crate::key::Key;
use crate::object_type::ObjectType;
use crate::stream::Stream;

impl Keyspace<'_> {
    /// Changes a collection in place.
    pub(crate) fn update_collection<R>(
        &mut self,
        key: &Key<'_>,
        create: bool,
        object_type: ObjectType,
        change: impl FnOnce(&mut Edit<'_>) -> R,
    ) -> Result<Option<R>, UpdateError> {
        let (settings, seed) = (self.settings(), self.store.seed());
        let mut is_emptied = false;
        let edited = self.edit_live(key, change, |entry, change| {
            let ValueView::Collection(collection) = entry.value() else {
                return Edited { changed: false, result: Err(UpdateError::WrongType) };
            };
            if collection.object_type() != object_type {
                return Edited { changed: false, result: Err(UpdateError::WrongType) };
            }
            let mut edit = Edit::of_entry(entry, settings, seed);
            let result = Ok(Some(change(&mut edit)));
            is_emptied = edit.is_emptied();
            Edited { changed: edit.is_changed(), result }
        });
        if is_emptied {
            self.remove_any(key);
        }
        match edited {
            Ok(result) => result,
            Err(_) if !create => self.expect_known(key).map(|()| None).map_err(UpdateError::from),
            Err(change) => self.create_collection(key, object_type, change).map(Some).map_err(UpdateError::from),
        }
    }

    /// Creates the collection, for a key without a live entry.
    fn create_collection<R>(
        &mut self,
        key: &Key<'_>,
        object_type: ObjectType,
        change: impl FnOnce(&mut Edit<'_>) -> R,
    ) -> Result<R, NotLoaded> {
        let found = self.find_to_create(key)?;
        let (settings, seed) = (self.settings(), self.store.seed());
        let is_stream = object_type == ObjectType::Stream;
        let mut new = if is_stream {
            NewCollection::of_stream(Stream::default())
        } else {
            NewCollection::empty(object_type.empty_form(), std::mem::take(&mut self.shard_mut(key).scratch))
        };
        let mut edit = Edit::of_new(&mut new, settings, seed);
        let result = change(&mut edit);
        let exists = if is_stream { edit.is_changed() } else { !new.is_empty() };
        let ((), scratch) = new.with_value(|value| {
            if exists {
                self.store_value(key, found, Expiry::None, None, value);
            }
        });
        self.shard_mut(key).scratch = scratch;
        if exists {
            self.changed(key, 1);
        }
        Ok(result)
    }
}
