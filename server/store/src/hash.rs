//! Hashes: maps of fields to values under one key.

mod compact;
mod deadlines;
mod fields;
mod large;

use std::sync::atomic::Ordering::Relaxed;

use crate::UnixMillis;
use crate::collection::{CollectionView, CompactForm, Edit, FormMut, LargeCollection};
use crate::compact::{Buffer, MAX_ITEMS};
use crate::entry_ref::ValueRef;
use crate::key::Key;
use crate::keyspace::{Keyspace, UpdateError, WrongType};
use crate::object_type::{Encoding, ObjectType};

use compact::CompactHash;
pub(crate) use deadlines::ExpiredFields;
pub use deadlines::LATEST_FIELD_DEADLINE;
pub(crate) use fields::FieldTable;
pub(crate) use large::LargeHash;

/// A hash in the store. A small one is a sequence of fields and values within its entry (compact).
/// A large one is a table, and stays a table even if it becomes small. A hash also becomes a table
/// when a field gets a deadline.
#[derive(Clone, Copy)]
pub struct HashRef<'a> {
    form: Form<'a>,
}

#[derive(Clone, Copy)]
enum Form<'a> {
    Compact(CompactHash<'a>),
    Table(&'a LargeHash),
}

/// Evaluates `$result` for either form of the hash. Both forms have the same methods.
macro_rules! either {
    ($form:expr, $each:ident => $result:expr) => {
        match $form {
            Form::Compact($each) => $result,
            Form::Table($each) => $result,
        }
    };
}

impl<'a> HashRef<'a> {
    /// `None` if the collection is not a hash.
    #[inline]
    pub(crate) fn of(view: CollectionView<'a>) -> Option<Self> {
        let form = match view {
            CollectionView::Compact(CompactForm::Hash, bytes) => Form::Compact(CompactHash::new(bytes)),
            CollectionView::Large(LargeCollection::Hash(table)) => Form::Table(table),
            _ => return None,
        };
        Some(HashRef { form })
    }

    /// The number of fields. A stored hash has at least one.
    #[inline]
    pub fn len(&self) -> usize {
        either!(self.form, hash => hash.len())
    }

    /// True if the hash has no fields.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The field's value.
    #[inline]
    pub fn get(&self, field: &[u8]) -> Option<&'a [u8]> {
        either!(self.form, hash => hash.get(field))
    }

    /// True if the hash has the field.
    pub fn contains(&self, field: &[u8]) -> bool {
        self.get(field).is_some()
    }

    /// All fields with their values. A compact hash has them in the order in which they were first
    /// set, a table in no particular order.
    #[inline]
    pub fn iter(&self) -> Pairs<'a> {
        Pairs(match self.form {
            Form::Compact(hash) => EitherPairs::Compact(hash.iter()),
            Form::Table(table) => EitherPairs::Table(table.iter()),
        })
    }

    /// As [`Self::iter`], with the deadline of each field that has one.
    pub fn iter_with_deadlines(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8], Option<UnixMillis>)> + use<'a> {
        let table = self.table();
        self.iter().map(move |(field, value)| (field, value, table.and_then(|table| table.deadline(field))))
    }

    /// The field's deadline: `None` if there is no such field, `Some(None)` if it has no deadline.
    pub fn deadline(&self, field: &[u8]) -> Option<Option<UnixMillis>> {
        self.contains(field).then(|| self.table()?.deadline(field))
    }

    /// True if a field has a deadline. This takes constant time.
    pub fn has_deadlines(&self) -> bool {
        self.lasting_len() < self.len()
    }

    /// True if a field has a deadline, or once had one.
    #[inline]
    pub fn is_timed(&self) -> bool {
        self.table().is_some_and(LargeHash::is_timed)
    }

    /// The number of fields without a deadline.
    pub fn lasting_len(&self) -> usize {
        self.table().map_or_else(|| self.len(), LargeHash::lasting_len)
    }

    /// True if [`Self::random`] is slow, because most fields have just expired and still take
    /// memory.
    pub fn is_sparse(&self) -> bool {
        self.table().is_some_and(LargeHash::is_sparse)
    }

    /// A random field with its value. `draw` must be 64 random bits. `None` if there are no fields.
    pub fn random(&self, draw: u64) -> Option<(&'a [u8], &'a [u8])> {
        either!(self.form, hash => hash.random(draw))
    }

    /// Visits about `count` fields, and returns the cursor for the next call, or 0 when all have
    /// been visited. A scan starts at 0. A field that exists from the start of a scan to its end is
    /// visited at least once. A compact hash is visited in one call.
    pub fn scan(&self, cursor: u64, count: usize, visit: &mut dyn FnMut(&[u8], &[u8])) -> u64 {
        match self.form {
            Form::Compact(hash) => {
                hash.iter().for_each(|(field, value)| visit(field, value));
                0
            }
            Form::Table(table) => table.scan(cursor, count, visit),
        }
    }

    /// The name for `OBJECT ENCODING`.
    pub fn encoding(&self) -> Encoding {
        match self.form {
            Form::Compact(_) => Encoding::Compact,
            Form::Table(_) => Encoding::Table,
        }
    }

    #[inline]
    fn table(&self) -> Option<&'a LargeHash> {
        match self.form {
            Form::Compact(_) => None,
            Form::Table(table) => Some(table),
        }
    }
}

/// The fields of a hash with their values.
pub struct Pairs<'a>(EitherPairs<'a>);

enum EitherPairs<'a> {
    Compact(compact::Pairs<'a>),
    Table(Box<dyn Iterator<Item = (&'a [u8], &'a [u8])> + 'a>),
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            EitherPairs::Compact(pairs) => pairs.next(),
            EitherPairs::Table(pairs) => pairs.next(),
        }
    }
}

/// A hash that is being changed by [`Keyspace::update_hash`](crate::Keyspace::update_hash).
pub struct HashMut<'e, 'c> {
    edit: &'e mut Edit<'c>,
    /// The earliest deadline that a field has got through this view.
    earliest: Option<UnixMillis>,
}

impl<'e, 'c> HashMut<'e, 'c> {
    /// `edit` must edit a hash.
    #[inline]
    pub(crate) fn new(edit: &'e mut Edit<'c>) -> Self {
        HashMut { edit, earliest: None }
    }

    /// A view for reading.
    #[inline]
    pub fn as_ref(&self) -> HashRef<'_> {
        HashRef::of(self.edit.view()).expect("the collection is a hash")
    }

    /// The number of fields.
    #[inline]
    pub fn len(&self) -> usize {
        self.as_ref().len()
    }

    /// True if the hash has no fields. If it still has none at the end of
    /// [`Keyspace::update_hash`](crate::Keyspace::update_hash), the key is removed.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The field's value.
    #[inline]
    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        self.as_ref().get(field)
    }

    /// True if the hash has the field.
    pub fn contains(&self, field: &[u8]) -> bool {
        self.get(field).is_some()
    }

    /// Sets a field, and removes its deadline. Returns whether the field is new.
    pub fn insert(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.edit.note_change();
        let settings = self.edit.settings();
        let longest = settings.hash_max_compact_value.load(Relaxed);
        if field.len() <= longest && value.len() <= longest {
            let most = settings.hash_max_compact_entries.load(Relaxed).min(MAX_ITEMS / 2);
            let inserted = match self.edit.form() {
                FormMut::Compact(mut buffer) => insert_compact(&mut buffer, field, value, most),
                FormMut::Large(_) => None,
            };
            if let Some(is_new) = inserted {
                return is_new;
            }
        }
        self.table().insert(field, value)
    }

    /// As [`Self::insert`], but an existing field keeps its deadline.
    #[inline]
    pub fn insert_keeping_deadline(&mut self, field: &[u8], value: &[u8]) -> bool {
        if !self.as_ref().is_timed() {
            return self.insert(field, value);
        }
        self.edit.note_change();
        self.table().update(field, value)
    }

    /// Sets or removes a field's deadline. Returns true if the field exists. With a deadline in the
    /// past, the field expires at the next lookup of the key.
    pub fn set_deadline(&mut self, field: &[u8], deadline: Option<UnixMillis>) -> bool {
        let Some(current) = self.as_ref().deadline(field) else { return false };
        if let Some(deadline) = deadline {
            let (deadline, seed) = (deadline.clamp(0, LATEST_FIELD_DEADLINE), self.edit.seed());
            self.table().set_deadline(field, deadline, seed);
            self.edit.note_deadline();
            self.earliest = Some(self.earliest.map_or(deadline, |earliest| earliest.min(deadline)));
        } else if current.is_some() {
            self.table().forget_deadline(field);
            self.edit.note_change();
        }
        true
    }

    /// Removes a field. Returns whether it was there.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        let removed = match self.edit.form() {
            FormMut::Compact(mut buffer) => compact::remove(&mut buffer, field),
            FormMut::Large(_) => self.table().remove(field),
        };
        if removed {
            self.edit.note_removal();
        }
        removed
    }

    /// The hash as a table. A compact hash becomes one.
    fn table(&mut self) -> &mut LargeHash {
        if let Form::Compact(hash) = self.as_ref().form {
            let mut table = LargeHash::new(self.edit.seed());
            for (field, value) in hash.iter() {
                table.insert(field, value);
            }
            self.edit.replace_by_large(LargeCollection::Hash(table));
        }
        match self.edit.form() {
            FormMut::Large(LargeCollection::Hash(table)) => table,
            _ => unreachable!("the hash is a table"),
        }
    }
}

/// Sets a field of a compact hash. Returns whether the field is new. If the hash would have more
/// than `most` fields, changes nothing and returns `None`.
#[inline]
fn insert_compact(buffer: &mut impl Buffer, field: &[u8], value: &[u8], most: usize) -> Option<bool> {
    let hash = CompactHash::new(buffer.bytes());
    let len = hash.len();
    if len > most {
        return None;
    }
    let known = hash.locate(field);
    match &known {
        Some(place) => compact::replace(buffer, place, value),
        None if len == most => return None,
        None => compact::append(buffer, field, value),
    }
    Some(known.is_none())
}

impl Keyspace<'_> {
    /// As [`Keyspace::read`], for a key whose value must be a hash.
    #[inline]
    pub fn read_hash(&mut self, key: &Key<'_>) -> Result<Option<HashRef<'_>>, WrongType> {
        match self.read(key) {
            None => Ok(None),
            Some(ValueRef::Hash(hash)) => Ok(Some(hash)),
            Some(_) => Err(WrongType),
        }
    }

    /// Changes the hash under the key in place. A hash that has no fields afterwards is removed.
    ///
    /// For a missing key, `create` decides: if it is true, `change` gets an empty hash, and the key
    /// is created if `change` adds a field. If it is false, `change` is not called, and the result
    /// is `None`. In both cases, the result is [`UpdateError::NotLoaded`] if the key must be loaded
    /// first.
    pub fn update_hash<R>(
        &mut self,
        key: &Key<'_>,
        create: bool,
        change: impl FnOnce(&mut HashMut<'_, '_>) -> R,
    ) -> Result<Option<R>, UpdateError> {
        let mut earliest = None;
        let result = self.update_collection(key, create, ObjectType::Hash, |edit| {
            let mut hash = HashMut::new(edit);
            let result = change(&mut hash);
            earliest = hash.earliest;
            result
        });
        if earliest.is_some() {
            let shard = self.shard_mut(key);
            shard.note_death(key.db(), shard.index_of(key), earliest);
        }
        result
    }
}

#[cfg(test)]
mod deadline_tests;
#[cfg(test)]
mod tests;
