//! Moves a huge value in pieces, so that neither side needs memory for a second copy. The pieces are
//! the encoded entry, cut between elements. A string is one piece, whose memory the store keeps.

use std::sync::Arc;

use bytes::Bytes;

use super::{Decoded, EntryReader, Kind, Malformed, add_field, encode_head, encode_value, uncopied};
use crate::UnixMillis;
use crate::collection::{CompactForm, Edit, NewCollection};
use crate::entry::{Entry, Meta};
use crate::entry_ref::ValueRef;
use crate::hash::HashMut;
use crate::object_type::ObjectType;
use crate::store::Store;
use crate::stream::Stream;

/// An entry as it was at one moment, which is read without a lock. It shares its value with the store.
/// A write would have to copy a collection, so callers ask
/// [`should_wait_for_snapshot`](crate::Keyspace::should_wait_for_snapshot) first.
pub struct LentEntry {
    pub(crate) entry: Entry,
    /// See [`Store::has_lent`].
    pub(crate) _counted: Arc<()>,
}

/// An entry that is being put together from the pieces of [`LentEntry::encode`].
pub struct ArrivingEntry {
    meta: Meta,
    kind: Kind,
    content: Content,
}

enum Content {
    Elements {
        collection: NewCollection,
        missing: usize,
    },
    /// `rest` has the records after the entries.
    Stream {
        stream: Box<Stream>,
        rest: Vec<u8>,
    },
    /// The whole encoded entry.
    String(Bytes),
}

/// An entry whose pieces are complete.
pub(crate) enum Arrived {
    Collection(Meta, NewCollection),
    String(Bytes),
}

impl LentEntry {
    /// Values from about this many bytes on are worth moving in pieces.
    pub const HUGE: usize = 1 << 20;

    /// `None` for a key that is cached as absent.
    pub fn value(&self) -> Option<ValueRef<'_>> {
        ValueRef::of(self.entry.value())
    }

    /// The time at which the key expires.
    pub fn deadline(&self) -> Option<UnixMillis> {
        self.entry.meta().deadline
    }

    /// The two parts of the encoded entry, if its value is a string that needs no copy.
    pub fn string_parts(&self) -> Option<(Vec<u8>, Bytes)> {
        let (string, mut head) = (uncopied(&self.entry)?, Vec::new());
        encode_head(&self.entry, &mut head);
        Some((head, string))
    }

    /// Appends the encoded entry. `goes_on` is called after each element, and may take the bytes so
    /// far as a piece.
    pub fn encode(&self, out: &mut Vec<u8>, mut goes_on: &mut dyn FnMut(&mut Vec<u8>) -> bool) {
        encode_head(&self.entry, out);
        encode_value(self.entry.value(), out, &mut goes_on);
    }
}

impl ArrivingEntry {
    /// Reads the first piece.
    ///
    /// # Errors
    /// If it is not the beginning of an encoded entry.
    pub fn begin(store: &Store, piece: &Bytes) -> Result<ArrivingEntry, Malformed> {
        let Decoded { meta, kind, value, .. } = Decoded::of_head(piece)?;
        let mut reader = EntryReader { rest: value };
        let mut elements = |form| {
            reader
                .length()
                .map(|missing| Content::Elements { collection: NewCollection::empty(form, Vec::new()), missing })
        };
        let content = match kind {
            Kind::Collection(ObjectType::Stream) => Content::Stream { stream: Box::default(), rest: Vec::new() },
            Kind::Collection(object_type) => elements(object_type.empty_form())?,
            Kind::HashWithDeadlines => elements(CompactForm::Hash)?,
            Kind::Text => return Ok(ArrivingEntry { meta, kind, content: Content::String(piece.clone()) }),
            Kind::Absent | Kind::Integer | Kind::Changed => return Err(Malformed),
        };
        let mut arriving = ArrivingEntry { meta, kind, content };
        arriving.add(store, reader.rest).map(|()| arriving)
    }

    /// Reads the next piece.
    ///
    /// # Errors
    /// If it does not continue the collection.
    pub fn add(&mut self, store: &Store, mut piece: &[u8]) -> Result<(), Malformed> {
        match &mut self.content {
            Content::String(_) if piece.is_empty() => {}
            Content::String(_) => return Err(Malformed),
            Content::Stream { stream, rest } => {
                if rest.is_empty() {
                    stream.take_entries(&mut piece, store.settings().stream_blocks()).ok_or(Malformed)?;
                }
                rest.extend_from_slice(piece);
            }
            Content::Elements { collection, missing } => {
                let (edit, mut reader) =
                    (&mut Edit::of_new(collection, store.settings(), store.seed()), EntryReader { rest: piece });
                while !reader.rest.is_empty() {
                    *missing = missing.checked_sub(1).ok_or(Malformed)?;
                    match self.kind {
                        Kind::Collection(object_type) => object_type.add(edit, reader.element(object_type)?),
                        _ => add_field(&mut HashMut::new(edit), reader.field_with_deadline()?),
                    }
                }
            }
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<Arrived, Malformed> {
        match self.content {
            Content::String(encoded) => Ok(Arrived::String(encoded)),
            Content::Elements { collection, missing: 0 } if !collection.is_empty() => {
                Ok(Arrived::Collection(self.meta, collection))
            }
            Content::Elements { .. } => Err(Malformed),
            Content::Stream { mut stream, rest } => {
                stream.take_rest(&mut &rest[..]).ok_or(Malformed)?;
                Ok(Arrived::Collection(self.meta, NewCollection::of_stream(*stream)))
            }
        }
    }
}
