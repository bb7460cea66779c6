//! The forms in which collections (hashes, lists, sets, sorted sets and streams) are stored.
//!
//! A small collection is *compact*: a sequence of bytes within its entry. A large one is an object
//! with an allocation of its own. Each type has a module that reads and changes both forms, and
//! decides when a collection leaves one form for the other. All other code of the store needs only
//! this module.

mod branch;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::allocation::allocated_size;
use crate::compact::{self, Buffer};
use crate::compaction::Visit;
use crate::entry::{Embedded, Entry, Value, ValueMut, ValueView};
use crate::entry_ref::ValueRef;
use crate::hash::{FieldTable, HashMut, LargeHash};
use crate::key::HashSeed;
use crate::list::{Chunks, ListMut};
use crate::object_type::ObjectType;
use crate::prefetch::fetch_line;
use crate::set::{self, SetMut};
use crate::settings::StoreSettings;
use crate::sorted_set::{RankedMembers, SortedSetMut};
use crate::stream::Stream;
pub use branch::BranchJob;
use branch::SharedCollection;
pub(crate) use branch::{ElementBytes, Keeping};

/// The format of a compact collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum CompactForm {
    Hash,
    List,
    /// A set whose members are all integers.
    IntegerSet,
    Set,
    SortedSet,
}

impl CompactForm {
    /// All forms, in the order of their numbers.
    pub(crate) const ALL: [CompactForm; 5] =
        [CompactForm::Hash, CompactForm::List, CompactForm::IntegerSet, CompactForm::Set, CompactForm::SortedSet];

    pub(crate) fn object_type(self) -> ObjectType {
        match self {
            CompactForm::Hash => ObjectType::Hash,
            CompactForm::List => ObjectType::List,
            CompactForm::IntegerSet | CompactForm::Set => ObjectType::Set,
            CompactForm::SortedSet => ObjectType::SortedSet,
        }
    }

    /// The bytes of an empty collection.
    fn empty(self) -> &'static [u8] {
        match self {
            CompactForm::IntegerSet => &set::NO_INTEGERS,
            CompactForm::Hash | CompactForm::List | CompactForm::Set | CompactForm::SortedSet => &compact::EMPTY,
        }
    }
}

/// Encoded collections consist of elements, and an element of one or two parts.
impl ObjectType {
    /// The types of collections.
    pub(crate) const COLLECTIONS: [ObjectType; 5] =
        [ObjectType::Hash, ObjectType::List, ObjectType::Set, ObjectType::SortedSet, ObjectType::Stream];

    /// The form of an empty collection.
    pub(crate) fn empty_form(self) -> CompactForm {
        match self {
            ObjectType::Hash => CompactForm::Hash,
            ObjectType::List => CompactForm::List,
            ObjectType::Set => CompactForm::IntegerSet,
            ObjectType::SortedSet => CompactForm::SortedSet,
            ObjectType::String | ObjectType::Stream => unreachable!("the type has no compact form"),
        }
    }

    /// The number of parts of an element.
    pub(crate) fn parts(self) -> usize {
        if matches!(self, ObjectType::Hash | ObjectType::SortedSet) { 2 } else { 1 }
    }

    /// True if these parts are an element.
    pub(crate) fn allows(self, parts: [&[u8]; 2]) -> bool {
        self != ObjectType::SortedSet || encoded_score(parts[1]).is_some()
    }

    /// Adds an element to a collection.
    pub(crate) fn add(self, edit: &mut Edit<'_>, [first, second]: [&[u8]; 2]) {
        match self {
            ObjectType::Hash => drop(HashMut::new(edit).insert(first, second)),
            ObjectType::List => ListMut::new(edit).push_back(first),
            ObjectType::Set => drop(SetMut::new(edit).insert(first)),
            ObjectType::SortedSet => {
                let score = encoded_score(second).expect("the score has been checked");
                SortedSetMut::new(edit).insert(first, score);
            }
            ObjectType::String | ObjectType::Stream => unreachable!("the type is not encoded as elements"),
        }
    }
}

fn encoded_score(bytes: &[u8]) -> Option<f64> {
    bytes.try_into().ok().map(f64::from_le_bytes).filter(|score| !score.is_nan())
}

/// A large collection.
pub(crate) enum LargeCollection {
    Hash(LargeHash),
    List(Chunks),
    /// The members are the table's fields. All values are empty.
    Set(FieldTable),
    SortedSet(RankedMembers),
    Stream(Box<Stream>),
}

impl LargeCollection {
    pub(crate) fn object_type(&self) -> ObjectType {
        match self {
            LargeCollection::Hash(_) => ObjectType::Hash,
            LargeCollection::List(_) => ObjectType::List,
            LargeCollection::Set(_) => ObjectType::Set,
            LargeCollection::SortedSet(_) => ObjectType::SortedSet,
            LargeCollection::Stream(_) => ObjectType::Stream,
        }
    }

    pub(crate) fn duplicate(&self) -> LargeCollection {
        match self {
            LargeCollection::Hash(hash) => LargeCollection::Hash(hash.duplicate()),
            LargeCollection::List(chunks) => LargeCollection::List(chunks.duplicate()),
            LargeCollection::Set(table) => LargeCollection::Set(table.duplicate()),
            LargeCollection::SortedSet(members) => LargeCollection::SortedSet(members.duplicate()),
            LargeCollection::Stream(stream) => LargeCollection::Stream(stream.clone()),
        }
    }

    /// A [branch] of this collection.
    ///
    /// # Safety
    /// `self` must have no other branch, must not change any more, and must [forget](Self::forget_elements)
    /// its elements before it is dropped. `keeping` must be on until then.
    unsafe fn branch(&self, keeping: &Keeping) -> LargeCollection {
        // SAFETY: the caller's promise.
        unsafe {
            match self {
                LargeCollection::Hash(hash) => LargeCollection::Hash(hash.branch(keeping)),
                LargeCollection::List(chunks) => LargeCollection::List(chunks.branch(keeping)),
                LargeCollection::Set(table) => LargeCollection::Set(table.branch(keeping)),
                LargeCollection::SortedSet(members) => LargeCollection::SortedSet(members.branch(keeping)),
                LargeCollection::Stream(stream) => {
                    let (log, groups) = (stream.log.branch(keeping), stream.groups.clone());
                    LargeCollection::Stream(Box::new(Stream { log, groups }))
                }
            }
        }
    }

    /// Gives up the elements without freeing them. The collection may only be dropped afterwards.
    fn forget_elements(&mut self) {
        match self {
            LargeCollection::Hash(hash) => hash.forget_elements(),
            LargeCollection::List(chunks) => chunks.forget_elements(),
            LargeCollection::Set(table) => table.forget_elements(),
            LargeCollection::SortedSet(members) => members.forget_elements(),
            LargeCollection::Stream(stream) => stream.log.forget_elements(),
        }
    }

    /// The bytes of all but the elements.
    fn branch_bytes(&self) -> usize {
        match self {
            LargeCollection::Hash(hash) => hash.index_bytes(),
            LargeCollection::List(chunks) => chunks.index_bytes(),
            LargeCollection::Set(table) => table.index_bytes(),
            LargeCollection::SortedSet(members) => members.index_bytes(),
            LargeCollection::Stream(stream) => stream.allocated() - stream.log.allocated() + stream.log.index_bytes(),
        }
    }

    fn empty() -> LargeCollection {
        LargeCollection::Stream(Box::default())
    }

    /// Allocated bytes, including those of the [`LargeObject`].
    #[inline]
    pub(crate) fn allocated(&self) -> usize {
        let elements = match self {
            LargeCollection::Hash(hash) => hash.allocated(),
            LargeCollection::Set(table) => table.allocated(),
            LargeCollection::List(chunks) => chunks.allocated(),
            LargeCollection::SortedSet(members) => members.allocated(),
            LargeCollection::Stream(stream) => stream.allocated(),
        };
        allocated_size(size_of::<LargeObject>()) + elements
    }

    /// As [`Entry::prefetch_collection`]. In a table, the memory that a command reads depends on
    /// its arguments.
    #[inline]
    pub(crate) fn prefetch(&self, depth: usize) -> bool {
        if depth == 0 {
            fetch_line(self);
            fetch_line(std::ptr::from_ref(self).wrapping_byte_add(size_of::<Self>() - 1));
            return true;
        }
        matches!(self, LargeCollection::List(chunks) if chunks.prefetch_ends(depth))
    }

    /// Moves each memory block of one part that the store's compaction has chosen ([`crate::compaction`]). A
    /// part is a bucket or a block. Returns the position of the next one, or 0 at the end.
    pub(crate) fn compact(&mut self, cursor: u64, visit: &mut Visit<'_>) -> u64 {
        match self {
            LargeCollection::Hash(hash) => hash.compact(cursor, visit),
            LargeCollection::Set(table) => table.compact(cursor, visit),
            LargeCollection::List(chunks) => chunks.compact(cursor, visit),
            LargeCollection::SortedSet(members) => members.compact(cursor, visit),
            LargeCollection::Stream(stream) => stream.log.compact(cursor, visit),
        }
    }
}

/// A large collection, as an entry owns it.
pub(crate) struct LargeObject {
    /// Differs from the versions of all other objects, and changes with the collection. So it shows
    /// whether the collection has changed, without reading its elements.
    version: u64,
    collection: Holding,
    /// On if the collection is a [branch] whose original still exists.
    keeping: Keeping,
}

/// The ownership of a large collection.
enum Holding {
    Own(LargeCollection),
    /// A snapshot reads the collection without a lock, or has done so since the last change.
    Shared(Arc<SharedCollection>),
}

/// The first version of the next new object. First versions are 2³² apart, so two objects never
/// have the same version unless one of them changes so many times.
static NEXT_VERSION: AtomicU64 = AtomicU64::new(1 << 32);

impl LargeObject {
    pub(crate) fn new(collection: LargeCollection) -> Self {
        let version = NEXT_VERSION.fetch_add(1 << 32, Relaxed);
        LargeObject { version, collection: Holding::Own(collection), keeping: Keeping::default() }
    }

    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    #[inline]
    pub(crate) fn collection(&self) -> &LargeCollection {
        match &self.collection {
            Holding::Own(collection) => collection,
            Holding::Shared(shared) => &shared.collection,
        }
    }

    /// A second object with the same collection. The first change of either one makes a [branch].
    pub(crate) fn share(&mut self) -> LargeObject {
        let shared = match self.take() {
            Holding::Own(collection) => Arc::new(SharedCollection::new(collection, std::mem::take(&mut self.keeping))),
            Holding::Shared(shared) => shared,
        };
        self.collection = Holding::Shared(Arc::clone(&shared));
        LargeObject { version: self.version, collection: Holding::Shared(shared), keeping: Keeping::default() }
    }

    /// True if a reader has the same collection.
    pub(crate) fn is_shared(&self) -> bool {
        matches!(&self.collection, Holding::Shared(shared) if Arc::strong_count(shared) > 1)
    }

    /// True if a reader has some of the same elements, so that moving or freeing them returns no memory.
    pub(crate) fn is_held(&self) -> bool {
        self.is_shared() || self.keeping.is_on()
    }

    /// True if a change would have to build a [branch] first.
    pub(crate) fn needs_branch(&self) -> bool {
        matches!(&self.collection, Holding::Shared(shared) if self.is_shared() && !shared.has_branch())
    }

    /// `None` if no branch is needed, or if another job builds it.
    pub(crate) fn branch_job(&self) -> Option<BranchJob> {
        match &self.collection {
            Holding::Shared(shared) if self.needs_branch() => shared.job(),
            Holding::Shared(_) | Holding::Own(_) => None,
        }
    }

    fn take(&mut self) -> Holding {
        std::mem::replace(&mut self.collection, Holding::Own(LargeCollection::empty()))
    }

    #[cold]
    fn end_sharing(&mut self) {
        if let Holding::Shared(shared) = self.take() {
            let (collection, keeping) = shared.into_own();
            (self.collection, self.keeping) = (Holding::Own(collection), keeping);
        }
    }

    /// The collection, to change it.
    #[inline]
    pub(crate) fn collection_mut(&mut self) -> &mut LargeCollection {
        self.version = self.version.wrapping_add(1);
        self.own()
    }

    #[inline]
    fn own(&mut self) -> &mut LargeCollection {
        if matches!(self.collection, Holding::Shared(_)) {
            self.end_sharing();
        }
        match &mut self.collection {
            Holding::Own(collection) => collection,
            Holding::Shared(_) => unreachable!("the sharing has ended"),
        }
    }

    /// As [`LargeHash::remove_hidden`]. The version stays, because no reader sees a difference.
    pub(crate) fn remove_hidden_fields(&mut self, most: usize) {
        if let LargeCollection::Hash(hash) = self.own() {
            hash.remove_hidden(most);
        }
    }
}

/// A collection to read.
#[derive(Clone, Copy)]
pub(crate) enum CollectionView<'a> {
    Compact(CompactForm, &'a [u8]),
    Large(&'a LargeCollection),
}

impl CollectionView<'_> {
    pub(crate) fn object_type(self) -> ObjectType {
        match self {
            CollectionView::Compact(form, _) => form.object_type(),
            CollectionView::Large(collection) => collection.object_type(),
        }
    }
}

/// A collection that is not stored in an entry yet.
pub(crate) enum NewCollection {
    Compact(CompactForm, Vec<u8>),
    Large(Box<LargeObject>),
}

impl NewCollection {
    /// An empty collection that reuses the memory of `buffer`.
    pub(crate) fn empty(form: CompactForm, mut buffer: Vec<u8>) -> Self {
        buffer.clear();
        buffer.extend_from_slice(form.empty());
        NewCollection::Compact(form, buffer)
    }

    pub(crate) fn of_stream(stream: Stream) -> Self {
        NewCollection::Large(Box::new(LargeObject::new(LargeCollection::Stream(Box::new(stream)))))
    }

    /// The collection that `fill` makes of an empty one.
    pub(crate) fn build(
        form: CompactForm,
        settings: &StoreSettings,
        seed: HashSeed,
        fill: impl FnOnce(&mut Edit<'_>),
    ) -> Self {
        let mut new = NewCollection::empty(form, Vec::new());
        fill(&mut Edit::of_new(&mut new, settings, seed));
        new
    }

    pub(crate) fn is_empty(&self) -> bool {
        ValueRef::of_collection(self.view()).size() == 0
    }

    pub(crate) fn view(&self) -> CollectionView<'_> {
        match self {
            NewCollection::Compact(form, bytes) => CollectionView::Compact(*form, bytes),
            NewCollection::Large(object) => CollectionView::Large(object.collection()),
        }
    }

    /// Calls `store` with the collection. Returns the result of `store`, and a buffer for the next
    /// [`Self::empty`].
    pub(crate) fn with_value<R>(self, store: impl FnOnce(Value<'_>) -> R) -> (R, Vec<u8>) {
        match self {
            NewCollection::Compact(form, bytes) => (store(Value::Compact(form, &bytes)), bytes),
            NewCollection::Large(object) => (store(Value::Large(object)), Vec::new()),
        }
    }
}

/// A collection that is being changed. The types' modules change it through [`Self::form`], and
/// report what they have done.
pub(crate) struct Edit<'a> {
    place: Place<'a>,
    settings: &'a StoreSettings,
    seed: HashSeed,
    is_changed: bool,
    /// True if an element has been removed.
    has_shrunk: bool,
}

/// The place where the collection is stored.
enum Place<'a> {
    /// The entry's value is a collection.
    Entry(&'a mut Entry),
    New(&'a mut NewCollection),
}

/// A collection's present form, to change it.
pub(crate) enum FormMut<'e> {
    Compact(CompactBuffer<'e>),
    Large(&'e mut LargeCollection),
}

/// The bytes of a compact collection.
pub(crate) enum CompactBuffer<'e> {
    Entry(Embedded<'e>),
    New(&'e mut Vec<u8>),
}

impl<'a> Edit<'a> {
    /// The entry's value must be a collection.
    #[inline]
    pub(crate) fn of_entry(entry: &'a mut Entry, settings: &'a StoreSettings, seed: HashSeed) -> Self {
        Edit { place: Place::Entry(entry), settings, seed, is_changed: false, has_shrunk: false }
    }

    pub(crate) fn of_new(new: &'a mut NewCollection, settings: &'a StoreSettings, seed: HashSeed) -> Self {
        Edit { place: Place::New(new), settings, seed, is_changed: false, has_shrunk: false }
    }

    pub(crate) fn settings(&self) -> &'a StoreSettings {
        self.settings
    }

    pub(crate) fn seed(&self) -> HashSeed {
        self.seed
    }

    pub(crate) fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// True if all elements have been removed.
    #[inline]
    pub(crate) fn is_emptied(&self) -> bool {
        self.has_shrunk && ValueRef::of_collection(self.view()).size() == 0
    }

    pub(crate) fn note_change(&mut self) {
        self.is_changed = true;
    }

    pub(crate) fn note_removal(&mut self) {
        self.is_changed = true;
        self.has_shrunk = true;
    }

    #[inline]
    pub(crate) fn view(&self) -> CollectionView<'_> {
        match &self.place {
            Place::New(new) => new.view(),
            Place::Entry(entry) => match entry.value() {
                ValueView::Collection(collection) => collection,
                _ => unreachable!("the entry holds a collection"),
            },
        }
    }

    #[inline]
    pub(crate) fn form(&mut self) -> FormMut<'_> {
        match &mut self.place {
            Place::New(NewCollection::Compact(_, bytes)) => FormMut::Compact(CompactBuffer::New(bytes)),
            Place::New(NewCollection::Large(object)) => FormMut::Large(object.collection_mut()),
            Place::Entry(entry) => match entry.value_mut() {
                ValueMut::Compact(embedded) => FormMut::Compact(CompactBuffer::Entry(embedded)),
                ValueMut::Large(collection) => FormMut::Large(collection),
                ValueMut::Plain | ValueMut::Big(_) => unreachable!("the entry holds a collection"),
            },
        }
    }

    #[cold]
    pub(crate) fn replace_by_large(&mut self, collection: LargeCollection) {
        let object = Box::new(LargeObject::new(collection));
        match &mut self.place {
            Place::New(new) => **new = NewCollection::Large(object),
            Place::Entry(entry) => entry.overwrite(&entry.meta(), Value::Large(object)),
        }
    }

    /// Call it when a field of a large hash has got a deadline.
    pub(crate) fn note_deadline(&mut self) {
        self.is_changed = true;
        if let Place::Entry(entry) = &mut self.place {
            entry.mark_timed();
        }
    }

    #[cold]
    pub(crate) fn replace_by_compact(&mut self, form: CompactForm, bytes: &[u8]) {
        match &mut self.place {
            Place::New(new) => **new = NewCollection::Compact(form, bytes.to_vec()),
            Place::Entry(entry) => entry.overwrite(&entry.meta(), Value::Compact(form, bytes)),
        }
    }
}

impl Buffer for CompactBuffer<'_> {
    #[inline]
    fn bytes(&self) -> &[u8] {
        match self {
            CompactBuffer::Entry(embedded) => embedded.bytes(),
            CompactBuffer::New(bytes) => bytes,
        }
    }

    #[inline]
    fn write(&mut self, at: usize, bytes: &[u8]) {
        match self {
            CompactBuffer::Entry(embedded) => embedded.write(at, bytes),
            CompactBuffer::New(buffer) => buffer.write(at, bytes),
        }
    }

    fn splice(&mut self, range: Range<usize>, parts: &[&[u8]]) {
        match self {
            CompactBuffer::Entry(embedded) => embedded.splice(range, parts),
            CompactBuffer::New(buffer) => Buffer::splice(*buffer, range, parts),
        }
    }
}

#[cfg(test)]
pub(crate) mod testing;
