//! Sets: different byte strings in no particular order, under one key.

mod integers;

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use crate::collection::{CollectionView, CompactForm, Edit, FormMut, LargeCollection};
use crate::compact::{self, Buffer, EMPTY, Items, items, splice_items};
use crate::entry_ref::ValueRef;
use crate::hash::FieldTable;
use crate::integer::parse_integer;
use crate::key::Key;
use crate::keyspace::{Keyspace, UpdateError, WrongType};
use crate::object_type::{Encoding, ObjectType};
use crate::prefetch::fetch_for_scan;
use crate::same_bytes::same_bytes;

pub(crate) use integers::EMPTY as NO_INTEGERS;
use integers::IntegerSet;

/// A set in the store. A small one is a sorted sequence of integers if all members are integers,
/// and otherwise a sequence of members. A large one is a table, and stays a table even if it
/// becomes small.
#[derive(Clone, Copy)]
pub struct SetRef<'a> {
    form: Form<'a>,
}

#[derive(Clone, Copy)]
enum Form<'a> {
    Integers(IntegerSet<'a>),
    /// A sequence of members in the format of [`compact`].
    Compact(&'a [u8]),
    Table(&'a FieldTable),
}

/// A member of a set, as it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SetMember<'a> {
    /// The member is the decimal text of this number.
    Integer(i64),
    /// The member's bytes.
    Bytes(&'a [u8]),
}

impl<'a> SetMember<'a> {
    /// The form in which equal members compare equal. The same integer can be a number in one set, and
    /// text in another.
    #[inline]
    pub fn canonical(self) -> Self {
        match self {
            SetMember::Bytes(bytes) => crate::parse_integer(bytes).map_or(self, SetMember::Integer),
            SetMember::Integer(_) => self,
        }
    }

    /// The member's bytes. The text of a number is written to `scratch`.
    #[inline]
    pub fn as_bytes<'s>(&self, scratch: &'s mut itoa::Buffer) -> &'s [u8]
    where
        'a: 's,
    {
        match self {
            SetMember::Integer(number) => scratch.format(*number).as_bytes(),
            SetMember::Bytes(bytes) => bytes,
        }
    }
}

impl<'a> SetRef<'a> {
    /// `None` if the collection is not a set.
    #[inline]
    pub(crate) fn of(view: CollectionView<'a>) -> Option<Self> {
        let form = match view {
            CollectionView::Compact(CompactForm::IntegerSet, bytes) => Form::Integers(IntegerSet::new(bytes)),
            CollectionView::Compact(CompactForm::Set, bytes) => Form::Compact(bytes),
            CollectionView::Large(LargeCollection::Set(table)) => Form::Table(table),
            _ => return None,
        };
        Some(SetRef { form })
    }

    /// The number of members. A stored set has at least one.
    #[inline]
    pub fn len(&self) -> usize {
        match self.form {
            Form::Integers(set) => set.len(),
            Form::Compact(sequence) => compact::count(sequence),
            Form::Table(table) => table.len(),
        }
    }

    /// True if the set has no members.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// True if the set has the member.
    #[inline]
    pub fn contains(&self, member: &[u8]) -> bool {
        match self.form {
            Form::Integers(set) => parse_integer(member).is_some_and(|number| set.find(number).is_ok()),
            Form::Compact(sequence) => {
                fetch_for_scan(sequence);
                items(sequence).any(|other| same_bytes(other, member))
            }
            Form::Table(table) => table.get(member).is_some(),
        }
    }

    /// All members. Integers come in ascending order, as in Redis.
    pub fn iter(&self) -> Members<'a> {
        Members(match self.form {
            Form::Integers(set) => EitherMembers::Integers(set, 0..set.len()),
            Form::Compact(sequence) => EitherMembers::Compact(items(sequence)),
            Form::Table(table) => EitherMembers::Table(Box::new(table.iter().map(|(member, _)| member))),
        })
    }

    /// A random member. `draw` must be 64 random bits. `None` if there are no members.
    pub fn random(&self, draw: u64) -> Option<SetMember<'a>> {
        let pick = draw.checked_rem(self.len() as u64)? as usize;
        match self.form {
            Form::Integers(set) => Some(SetMember::Integer(set.get(pick))),
            Form::Compact(sequence) => items(sequence).nth(pick).map(SetMember::Bytes),
            Form::Table(table) => table.random(draw).map(|(member, _)| SetMember::Bytes(member)),
        }
    }

    /// Visits about `count` members, and returns the cursor for the next call, or 0 when all have
    /// been visited. A scan starts at 0. A member that exists from the start of a scan to its end
    /// is visited at least once. A small set is visited in one call.
    pub fn scan(&self, cursor: u64, count: usize, visit: &mut dyn FnMut(&[u8])) -> u64 {
        match self.form {
            Form::Integers(_) | Form::Compact(_) => {
                let mut scratch = itoa::Buffer::new();
                self.iter().for_each(|member| visit(member.as_bytes(&mut scratch)));
                0
            }
            Form::Table(table) => table.scan(cursor, count, &mut |member, _| visit(member)),
        }
    }

    /// The name for `OBJECT ENCODING`.
    pub fn encoding(&self) -> Encoding {
        match self.form {
            Form::Integers(_) => Encoding::IntSet,
            Form::Compact(_) => Encoding::Compact,
            Form::Table(_) => Encoding::Table,
        }
    }
}

/// The members of a set.
pub struct Members<'a>(EitherMembers<'a>);

enum EitherMembers<'a> {
    Integers(IntegerSet<'a>, Range<usize>),
    Compact(Items<'a>),
    Table(Box<dyn Iterator<Item = &'a [u8]> + 'a>),
}

impl<'a> Iterator for Members<'a> {
    type Item = SetMember<'a>;

    #[inline]
    fn next(&mut self) -> Option<SetMember<'a>> {
        match &mut self.0 {
            EitherMembers::Integers(set, places) => places.next().map(|at| SetMember::Integer(set.get(at))),
            EitherMembers::Compact(members) => members.next().map(SetMember::Bytes),
            EitherMembers::Table(members) => members.next().map(SetMember::Bytes),
        }
    }
}

/// A set that is being changed by [`Keyspace::update_set`](crate::Keyspace::update_set).
pub struct SetMut<'e, 'c> {
    edit: &'e mut Edit<'c>,
}

impl<'e, 'c> SetMut<'e, 'c> {
    /// `edit` must edit a set.
    pub(crate) fn new(edit: &'e mut Edit<'c>) -> Self {
        SetMut { edit }
    }

    /// A view for reading.
    pub fn as_ref(&self) -> SetRef<'_> {
        SetRef::of(self.edit.view()).expect("the collection is a set")
    }

    /// Adds a member. Returns whether it is new.
    pub fn insert(&mut self, member: &[u8]) -> bool {
        let is_new = match self.as_ref().form {
            Form::Integers(_) => self.insert_into_integers(member),
            Form::Compact(_) => self.insert_into_compact(member),
            Form::Table(_) => self.insert_into_table(member),
        };
        if is_new {
            self.edit.note_change();
        }
        is_new
    }

    /// Removes a member. Returns whether it was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let has_integers = matches!(self.as_ref().form, Form::Integers(_));
        let removed = match self.edit.form() {
            FormMut::Large(LargeCollection::Set(table)) => table.remove(member),
            FormMut::Compact(mut buffer) if has_integers => {
                parse_integer(member).is_some_and(|number| integers::remove(&mut buffer, number))
            }
            FormMut::Compact(mut buffer) => remove_compact(&mut buffer, member),
            FormMut::Large(_) => unreachable!("the collection is a set"),
        };
        if removed {
            self.edit.note_removal();
        }
        removed
    }

    fn insert_into_integers(&mut self, member: &[u8]) -> bool {
        let Some(number) = parse_integer(member) else {
            self.leave_integers(member);
            return self.insert(member);
        };
        let FormMut::Compact(mut buffer) = self.edit.form() else { unreachable!("the set has only integers") };
        let is_new = integers::insert(&mut buffer, number);
        if self.as_ref().len() > self.edit.settings().set_max_integers.load(Relaxed) {
            self.become_table();
        }
        is_new
    }

    fn insert_into_compact(&mut self, member: &[u8]) -> bool {
        let set = self.as_ref();
        if set.contains(member) {
            return false;
        }
        if !self.has_room(set.len(), member) {
            self.become_table();
            return self.insert_into_table(member);
        }
        let FormMut::Compact(mut buffer) = self.edit.form() else { unreachable!("the set is compact") };
        compact::append(&mut buffer, [member]);
        true
    }

    fn insert_into_table(&mut self, member: &[u8]) -> bool {
        let FormMut::Large(LargeCollection::Set(table)) = self.edit.form() else { unreachable!("the set is a table") };
        table.insert_if_new(member, &[])
    }

    /// True if a compact set of `len` members may get one more.
    fn has_room(&self, len: usize, member: &[u8]) -> bool {
        let settings = self.edit.settings();
        len < settings.set_max_compact_entries.load(Relaxed).min(compact::MAX_ITEMS)
            && member.len() <= settings.set_max_compact_value.load(Relaxed)
    }

    /// Changes a set of integers to another form, because it will get `member`, which is no
    /// integer.
    fn leave_integers(&mut self, member: &[u8]) {
        let set = self.as_ref();
        if !self.has_room(set.len(), member) {
            return self.become_table();
        }
        let (mut bytes, mut scratch) = (EMPTY.to_vec(), itoa::Buffer::new());
        set.iter().for_each(|member| compact::append(&mut bytes, [member.as_bytes(&mut scratch)]));
        self.edit.replace_by_compact(CompactForm::Set, &bytes);
    }

    fn become_table(&mut self) {
        let (mut table, mut scratch) = (FieldTable::new(self.edit.seed()), itoa::Buffer::new());
        for member in self.as_ref().iter() {
            table.insert(member.as_bytes(&mut scratch), &[]);
        }
        self.edit.replace_by_large(LargeCollection::Set(table));
    }
}

/// Removes a member of a compact set. Returns whether it was there.
fn remove_compact(buffer: &mut impl Buffer, member: &[u8]) -> bool {
    let end = buffer.bytes().len();
    let mut members = items(buffer.bytes());
    let found = loop {
        let start = end - members.left();
        match members.next() {
            None => return false,
            Some(other) if same_bytes(other, member) => break start..end - members.left(),
            Some(_) => {}
        }
    };
    splice_items(buffer, found, 1, []);
    true
}

impl Keyspace<'_> {
    /// As [`Keyspace::read`], for a key whose value must be a set.
    #[inline]
    pub fn read_set(&mut self, key: &Key<'_>) -> Result<Option<SetRef<'_>>, WrongType> {
        match self.read(key) {
            None => Ok(None),
            Some(ValueRef::Set(set)) => Ok(Some(set)),
            Some(_) => Err(WrongType),
        }
    }

    /// As [`Keyspace::update_hash`], for a set.
    pub fn update_set<R>(
        &mut self,
        key: &Key<'_>,
        create: bool,
        change: impl FnOnce(&mut SetMut<'_, '_>) -> R,
    ) -> Result<Option<R>, UpdateError> {
        self.update_collection(key, create, ObjectType::Set, |edit| change(&mut SetMut::new(edit)))
    }
}

#[cfg(test)]
mod tests;
