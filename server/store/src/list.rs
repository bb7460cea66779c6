//! Lists: byte strings in an order, under one key.

mod chunk;
mod chunks;
mod listpack;

use std::ops::Range;

use crate::collection::{CollectionView, CompactForm, Edit, FormMut, LargeCollection};
use crate::compact::{self, Buffer, COUNT_LEN};
use crate::entry_ref::ValueRef;
use crate::key::Key;
use crate::keyspace::{Keyspace, UpdateError, WrongType};
use crate::object_type::{Encoding, ObjectType};
use crate::packed::{self, Boundary, Packed, packed_len};
use crate::settings::StoreSettings;

use chunks::ChunkedElements;
pub(crate) use chunks::Chunks;

/// A list of up to this many bytes is stored within its entry.
const COMPACT_MAX: usize = 1024;

/// A list in the store. A small one is a packed sequence within its entry (compact). A large one is
/// a sequence of chunks.
#[derive(Clone, Copy)]
pub struct ListRef<'a> {
    form: Form<'a>,
}

#[derive(Clone, Copy)]
enum Form<'a> {
    /// The packed elements, and their number.
    Compact(&'a [u8], usize),
    Chunks(&'a Chunks),
}

impl<'a> ListRef<'a> {
    /// `None` if the collection is not a list.
    #[inline]
    pub(crate) fn of(view: CollectionView<'a>) -> Option<Self> {
        let form = match view {
            CollectionView::Compact(CompactForm::List, bytes) => {
                Form::Compact(&bytes[COUNT_LEN..], compact::count(bytes))
            }
            CollectionView::Large(LargeCollection::List(chunks)) => Form::Chunks(chunks),
            _ => return None,
        };
        Some(ListRef { form })
    }

    /// The number of elements. A stored list has at least one.
    #[inline]
    pub fn len(&self) -> usize {
        match self.form {
            Form::Compact(_, len) => len,
            Form::Chunks(chunks) => chunks.len(),
        }
    }

    /// True if the list has no elements.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Element `at`, counted from 0.
    #[inline]
    pub fn get(&self, at: usize) -> Option<&'a [u8]> {
        if at + 1 == self.len() { self.iter().next_back() } else { self.iter_from(at).next() }
    }

    /// All elements, in order.
    pub fn iter(&self) -> Elements<'a> {
        self.iter_from(0)
    }

    /// The elements from number `at` on, in order.
    pub fn iter_from(&self, at: usize) -> Elements<'a> {
        let at = at.min(self.len());
        Elements(match self.form {
            Form::Compact(packed, len) => {
                EitherElements::Compact(Packed::behind(packed, Boundary::at(packed, len, at)))
            }
            Form::Chunks(chunks) => EitherElements::Chunks(chunks.elements_from(at)),
        })
    }

    /// The name for `OBJECT ENCODING`.
    pub fn encoding(&self) -> Encoding {
        match self.form {
            Form::Chunks(chunks) if chunks.is_quicklist() => Encoding::QuickList,
            Form::Compact(..) | Form::Chunks(_) => Encoding::Compact,
        }
    }
}

/// The elements of a list. They can be read from both ends.
#[derive(Clone)]
pub struct Elements<'a>(EitherElements<'a>);

#[derive(Clone)]
enum EitherElements<'a> {
    Compact(Packed<'a>),
    Chunks(ChunkedElements<'a>),
}

impl<'a> Iterator for Elements<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        match &mut self.0 {
            EitherElements::Compact(elements) => elements.next(),
            EitherElements::Chunks(elements) => elements.next(),
        }
    }
}

impl DoubleEndedIterator for Elements<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            EitherElements::Compact(elements) => elements.next_back(),
            EitherElements::Chunks(elements) => elements.next_back(),
        }
    }
}

/// The limits up to which a list has the encoding `listpack`. Each chunk of a longer list has the
/// same limits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListLimits {
    bytes: usize,
    elements: usize,
}

impl ListLimits {
    /// The limit in bytes if the setting limits the number of elements.
    const SAFE_BYTES: usize = 8 * 1024;

    /// A positive `list-max-listpack-size` is a number of elements. The numbers from -1 to -5 stand
    /// for 4, 8, 16, 32 and 64 KiB.
    pub(crate) fn from_settings(settings: &StoreSettings) -> Self {
        match settings.list_max_compact_size() {
            elements @ 0.. => ListLimits { bytes: Self::SAFE_BYTES, elements: elements.max(1) as usize },
            level => ListLimits { bytes: 4096 << (level.max(-5).unsigned_abs() - 1), elements: usize::MAX },
        }
    }

    fn allow(self, bytes: usize, elements: usize) -> bool {
        bytes <= self.bytes && elements <= self.elements
    }
}

/// A list that is being changed by [`Keyspace::update_list`](crate::Keyspace::update_list).
pub struct ListMut<'e, 'c> {
    edit: &'e mut Edit<'c>,
}

impl<'e, 'c> ListMut<'e, 'c> {
    /// `edit` must edit a list.
    pub(crate) fn new(edit: &'e mut Edit<'c>) -> Self {
        ListMut { edit }
    }

    /// A view for reading.
    pub fn as_ref(&self) -> ListRef<'_> {
        ListRef::of(self.edit.view()).expect("the collection is a list")
    }

    /// The number of elements.
    pub fn len(&self) -> usize {
        self.as_ref().len()
    }

    /// True if the list has no elements. If it still has none at the end of
    /// [`Keyspace::update_list`](crate::Keyspace::update_list), the key is removed.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds an element in front of the first one.
    pub fn push_front(&mut self, element: &[u8]) {
        self.insert(0, element);
    }

    /// Adds an element behind the last one.
    pub fn push_back(&mut self, element: &[u8]) {
        self.insert(self.len(), element);
    }

    /// Inserts an element before element `at`, or at the end if there are `at` elements.
    pub fn insert(&mut self, at: usize, element: &[u8]) {
        self.edit.note_change();
        let limits = ListLimits::from_settings(self.edit.settings());
        self.leave_entry_unless(|bytes, len| {
            let bytes = bytes + packed_len(element);
            bytes <= COMPACT_MAX && limits.allow(bytes, len + 1)
        });
        match self.edit.form() {
            FormMut::Large(LargeCollection::List(chunks)) => chunks.insert(at, element, limits),
            FormMut::Compact(mut buffer) => splice(&mut buffer, at..at, Some(element)),
            FormMut::Large(_) => unreachable!("the collection is a list"),
        }
    }

    /// Replaces element `at`, which must exist.
    pub fn replace(&mut self, at: usize, element: &[u8]) {
        // The old element is removed last, so that the list is never empty.
        self.insert(at, element);
        self.remove(at + 1..at + 2);
    }

    /// Removes the elements with these numbers, which must exist.
    pub fn remove(&mut self, range: Range<usize>) {
        if range.is_empty() {
            return;
        }
        self.edit.note_removal();
        let limits = ListLimits::from_settings(self.edit.settings());
        match self.edit.form() {
            FormMut::Large(LargeCollection::List(chunks)) => chunks.remove(range, limits),
            FormMut::Compact(mut buffer) => return splice(&mut buffer, range, None),
            FormMut::Large(_) => unreachable!("the collection is a list"),
        }
        self.return_to_entry();
    }

    /// Moves the elements from the entry into chunks, unless `fits` returns true for the list's
    /// bytes and its number of elements.
    fn leave_entry_unless(&mut self, fits: impl FnOnce(usize, usize) -> bool) {
        if let Form::Compact(packed, len) = self.as_ref().form
            && !fits(packed.len(), len)
        {
            self.edit.replace_by_large(LargeCollection::List(Chunks::new(packed, len)));
        }
    }

    /// Stores the list within its entry again if it has become small.
    fn return_to_entry(&mut self) {
        let Form::Chunks(chunks) = self.as_ref().form else { return };
        let Some(packed) = chunks.only_chunk().filter(|packed| packed.len() <= COMPACT_MAX / 2) else { return };
        if !chunks.is_quicklist() {
            let bytes = compact_list(packed, chunks.len());
            self.edit.replace_by_compact(CompactForm::List, &bytes);
        }
    }
}

/// A compact list: the number of its elements, then the packed elements.
fn compact_list(packed: &[u8], len: usize) -> Vec<u8> {
    let len = u16::try_from(len).expect("a compact list has few elements");
    [&len.to_le_bytes(), packed].concat()
}

/// Removes elements of a compact list, and puts `added` in their place.
fn splice(buffer: &mut impl Buffer, range: Range<usize>, added: Option<&[u8]>) {
    let len = compact::count(buffer.bytes());
    let between = Boundary::around(&buffer.bytes()[COUNT_LEN..], len, range.clone());
    match added {
        Some(element) => packed::put(buffer, COUNT_LEN, between, [element, &[]]),
        None => packed::remove(buffer, COUNT_LEN, between),
    }
    compact::set_count(buffer, len - range.len() + usize::from(added.is_some()));
}

impl Keyspace<'_> {
    /// As [`Keyspace::read`], for a key whose value must be a list.
    #[inline]
    pub fn read_list(&mut self, key: &Key<'_>) -> Result<Option<ListRef<'_>>, WrongType> {
        match self.read(key) {
            None => Ok(None),
            Some(ValueRef::List(list)) => Ok(Some(list)),
            Some(_) => Err(WrongType),
        }
    }

    /// As [`Keyspace::update_hash`], for a list.
    pub fn update_list<R>(
        &mut self,
        key: &Key<'_>,
        create: bool,
        change: impl FnOnce(&mut ListMut<'_, '_>) -> R,
    ) -> Result<Option<R>, UpdateError> {
        self.update_collection(key, create, ObjectType::List, |edit| change(&mut ListMut::new(edit)))
    }
}

#[cfg(test)]
mod tests;
