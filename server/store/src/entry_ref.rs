//! The public view of values and entries.

use crate::UnixMillis;
use crate::collection::CollectionView;
use crate::entry::{Entry, FillInfo, ValueView};
use crate::eviction::AccessContext;
use crate::hash::HashRef;
use crate::list::ListRef;
use crate::object_type::{Encoding, ObjectType};
use crate::set::SetRef;
use crate::settings::StoreSettings;
use crate::sorted_set::SortedSetRef;
use crate::stream::Stream;
use crate::string::StringRef;

/// A value in the store.
#[derive(Clone, Copy)]
pub enum ValueRef<'a> {
    /// A string.
    String(StringRef<'a>),
    /// A hash.
    Hash(HashRef<'a>),
    /// A list.
    List(ListRef<'a>),
    /// A set.
    Set(SetRef<'a>),
    /// A sorted set.
    SortedSet(SortedSetRef<'a>),
    /// A stream.
    Stream(&'a Stream),
}

/// Evaluates `$result` for the collection in `$value`, or `$string` for a string.
macro_rules! collection {
    ($value:expr, $each:ident => $result:expr, $text:ident => $string:expr) => {
        match $value {
            ValueRef::String($text) => $string,
            ValueRef::Hash($each) => $result,
            ValueRef::List($each) => $result,
            ValueRef::Set($each) => $result,
            ValueRef::SortedSet($each) => $result,
            ValueRef::Stream($each) => $result,
        }
    };
}

impl<'a> ValueRef<'a> {
    /// `None` for an absent value.
    #[inline]
    pub(crate) fn of(value: ValueView<'a>) -> Option<Self> {
        match value {
            ValueView::Absent => None,
            ValueView::Integer(_) | ValueView::Short { .. } | ValueView::Big(_) | ValueView::Compressed(_) => {
                StringRef::of(value).map(ValueRef::String)
            }
            ValueView::Collection(collection) => Some(ValueRef::of_collection(collection)),
        }
    }

    #[inline]
    pub(crate) fn of_collection(collection: CollectionView<'a>) -> Self {
        let hash = HashRef::of(collection).map(ValueRef::Hash);
        let list = || ListRef::of(collection).map(ValueRef::List);
        let set = || SetRef::of(collection).map(ValueRef::Set);
        let sorted_set = || SortedSetRef::of(collection).map(ValueRef::SortedSet);
        let stream = || Stream::of(collection).map(ValueRef::Stream);
        hash.or_else(list)
            .or_else(set)
            .or_else(sorted_set)
            .or_else(stream)
            .expect("each collection has one of these types")
    }

    /// The value's type.
    pub fn object_type(&self) -> ObjectType {
        match self {
            ValueRef::String(_) => ObjectType::String,
            ValueRef::Hash(_) => ObjectType::Hash,
            ValueRef::List(_) => ObjectType::List,
            ValueRef::Set(_) => ObjectType::Set,
            ValueRef::SortedSet(_) => ObjectType::SortedSet,
            ValueRef::Stream(_) => ObjectType::Stream,
        }
    }

    /// The value's encoding.
    pub fn encoding(&self) -> Encoding {
        collection!(self, collection => collection.encoding(), string => string.encoding())
    }

    /// The number of bytes of a string, or of elements of a collection, such as the fields of a
    /// hash.
    pub fn size(&self) -> usize {
        collection!(self, collection => collection.len(), string => string.len())
    }

    /// As [`Self::size`], without the hash fields that have a deadline. So time does not change it.
    pub fn lasting_size(&self) -> usize {
        match self {
            ValueRef::Hash(hash) => hash.lasting_len(),
            _ => self.size(),
        }
    }

    /// The bytes of the value itself, without overhead. Of a collection, at most `elements` are
    /// read.
    pub fn content_bytes(&self, elements: usize) -> usize {
        match self {
            ValueRef::String(string) => return string.len(),
            ValueRef::Stream(stream) => return stream.allocated(),
            _ => {}
        }
        let (mut left, mut bytes) = (elements, 0);
        self.for_each_element(&mut |parts| {
            let is_counted = left > 0;
            if is_counted {
                left -= 1;
                bytes += parts.iter().map(|part| part.len()).sum::<usize>();
            }
            is_counted
        });
        bytes
    }

    /// Visits the elements of a collection, until `visit` returns false. Lists and sorted sets are
    /// visited in their order. An element consists of one byte string, or of two: a field with its
    /// value, or a member with its score. The score is a floating-point number, little endian.
    /// The elements of a stream are encoded records.
    pub fn for_each_element(&self, visit: &mut dyn FnMut(&[&[u8]]) -> bool) {
        match self {
            ValueRef::String(_) => {}
            ValueRef::Hash(hash) => {
                hash.iter().all(|(field, value)| visit(&[field, value]));
            }
            ValueRef::List(list) => {
                list.iter().all(|element| visit(&[element]));
            }
            ValueRef::Set(set) => {
                let mut scratch = itoa::Buffer::new();
                set.iter().all(|member| visit(&[member.as_bytes(&mut scratch)]));
            }
            ValueRef::Stream(stream) => {
                stream.for_each_record(false, &mut |record| visit(&[record]));
            }
            ValueRef::SortedSet(set) => {
                set.iter().all(|(member, score)| visit(&[member, &score.to_le_bytes()]));
            }
        }
    }
}

/// A read-only view of an entry. Reading through this view does not count as a use of the entry.
#[derive(Clone, Copy)]
pub struct EntryRef<'a> {
    entry: &'a Entry,
    index_share: usize,
    settings: &'a StoreSettings,
    now: UnixMillis,
}

impl<'a> EntryRef<'a> {
    pub(crate) fn new(entry: &'a Entry, index_share: usize, settings: &'a StoreSettings, now: UnixMillis) -> Self {
        EntryRef { entry, index_share, settings, now }
    }

    /// The entry's value.
    pub fn value(&self) -> ValueRef<'a> {
        ValueRef::of(self.entry.value()).expect("an absent entry has no `EntryRef`")
    }

    /// The type of the entry's value.
    pub fn object_type(&self) -> ObjectType {
        self.value().object_type()
    }

    /// The encoding of the entry's value.
    pub fn encoding(&self) -> Encoding {
        self.value().encoding()
    }

    /// The address of the entry's place in the index. It can change when other keys are added or
    /// removed.
    pub fn address(&self) -> usize {
        std::ptr::from_ref(self.entry).addr()
    }

    /// The time at which the entry expires.
    pub fn deadline(&self) -> Option<UnixMillis> {
        self.entry.deadline()
    }

    /// Information about the load, if the value came from the SQL database behind the cache, and no
    /// client has changed it since.
    pub fn fill(&self) -> Option<FillInfo> {
        self.entry.fill()
    }

    /// Whole seconds since the last use, or with `allkeys-fifo` since the first write. `None` under
    /// the LFU policies, which count uses instead.
    pub fn idle_seconds(&self) -> Option<u64> {
        self.settings.policy().idle_seconds(self.entry.access(), self.now)
    }

    /// The logarithmic counter of the entry's uses. `None` under all but the LFU policies.
    pub fn frequency(&self) -> Option<u8> {
        let context = AccessContext { now: self.now, settings: self.settings, seed: 0 };
        self.settings.policy().frequency(self.entry.access(), &context)
    }

    /// Allocated bytes of the entry and its value, and the entry's share of the index.
    pub fn memory_usage(&self) -> usize {
        self.entry.allocated() + self.index_share
    }
}
