//! Streams: entries in the order of their ids, and the consumer groups that read them.
//!
//! Unlike other collections, a stream has no compact form, and stays when its last entry is
//! removed.

mod block;
mod group;
mod id;
mod log;
mod records;

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use crate::collection::{CollectionView, Edit, FormMut, LargeCollection};
use crate::entry_ref::ValueRef;
use crate::key::Key;
use crate::keyspace::{Keyspace, UpdateError, WrongType};
use crate::object_type::{Encoding, ObjectType};

pub use block::{BlockLimits, StreamEntry};
pub use group::{Consumer, ConsumerGroup, Delivery, SeenAt};
pub use id::StreamId;
pub use log::{EntryLog, Trim, TrimTo};

/// The memory of all groups is estimated from the first ones, because each write counts it.
const SAMPLED_GROUPS: usize = 16;

/// A stream.
#[derive(Clone, Default)]
pub struct Stream {
    /// The entries.
    pub log: EntryLog,
    /// The consumer groups, by name.
    pub groups: BTreeMap<Box<[u8]>, ConsumerGroup>,
}

impl Stream {
    /// `None` if the collection is not a stream.
    #[inline]
    pub(crate) fn of(view: CollectionView<'_>) -> Option<&Stream> {
        match view {
            CollectionView::Large(LargeCollection::Stream(stream)) => Some(stream),
            _ => None,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.log.len()
    }

    pub(crate) fn encoding(&self) -> Encoding {
        Encoding::Stream
    }

    /// About how many bytes the entries and groups take.
    pub(crate) fn allocated(&self) -> usize {
        let read = self.groups.len().clamp(1, SAMPLED_GROUPS);
        let sampled: usize = self.groups.iter().take(read).map(|(name, group)| name.len() + group.allocated()).sum();
        size_of::<Stream>() + self.log.allocated() + sampled * self.groups.len() / read
    }
}

/// A stream in [`Keyspace::update_stream`]. Any mutable access counts as a change of the key.
pub struct StreamMut<'e, 'c> {
    edit: &'e mut Edit<'c>,
}

impl Deref for StreamMut<'_, '_> {
    type Target = Stream;

    #[inline]
    fn deref(&self) -> &Stream {
        Stream::of(self.edit.view()).expect("the collection is a stream")
    }
}

impl DerefMut for StreamMut<'_, '_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Stream {
        self.edit.note_change();
        match self.edit.form() {
            FormMut::Large(LargeCollection::Stream(stream)) => stream,
            _ => unreachable!("the collection is a stream"),
        }
    }
}

impl Keyspace<'_> {
    /// As [`Keyspace::read`], for a key whose value must be a stream.
    #[inline]
    pub fn read_stream(&mut self, key: &Key<'_>) -> Result<Option<&Stream>, WrongType> {
        match self.read(key) {
            None => Ok(None),
            Some(ValueRef::Stream(stream)) => Ok(Some(stream)),
            Some(_) => Err(WrongType),
        }
    }

    /// As [`Keyspace::update_hash`], for a stream. A new stream is stored only if `change` changes
    /// it.
    pub fn update_stream<R>(
        &mut self,
        key: &Key<'_>,
        create: bool,
        change: impl FnOnce(&mut StreamMut<'_, '_>) -> R,
    ) -> Result<Option<R>, UpdateError> {
        self.update_collection(key, create, ObjectType::Stream, |edit| change(&mut StreamMut { edit }))
    }
}

#[cfg(test)]
mod tests;
