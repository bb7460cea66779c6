//! The values of entries: [`Value`] to store one, [`ValueView`] to read it, and [`ValueMut`] to
//! change it in place.

use super::{CompressedEntry, Embedded};
use crate::collection::{CollectionView, CompactForm, LargeCollection, LargeObject};
use crate::string::BigString;

/// Size of a number or pointer within an entry.
const WORD: usize = 8;

/// The type of a stored value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The key is known not to exist at the origin.
    Absent,
    Integer,
    /// A short string that was set as a whole.
    Embedded,
    /// A short string that is the result of a change, such as APPEND.
    Raw,
    /// A pointer to a long string.
    Big,
    /// A pointer to a dictionary, and a string that is compressed with it.
    Compressed,
    /// A pointer to a large collection.
    Large,
    /// As `Large`, for a hash whose fields can have deadlines.
    Timed,
    /// A small collection. Its number is [`COMPACT`] plus the number of its form.
    Compact(CompactForm),
}

/// The number of the first [`Kind::Compact`].
const COMPACT: u8 = 8;

impl Kind {
    #[inline]
    pub(super) fn from_number(number: u8) -> Kind {
        match number {
            0 => Kind::Absent,
            1 => Kind::Timed,
            2 => Kind::Large,
            3 => Kind::Big,
            4 => Kind::Compressed,
            5 => Kind::Integer,
            6 => Kind::Embedded,
            7 => Kind::Raw,
            number => Kind::Compact(CompactForm::ALL[usize::from(number - COMPACT)]),
        }
    }

    /// `Absent` and `Timed` are neighbours, as are `Big` and `Compressed`, and the kinds with an
    /// object. So one comparison tests for each of these sets.
    #[inline]
    pub(super) fn number(self) -> u8 {
        match self {
            Kind::Absent => 0,
            Kind::Timed => 1,
            Kind::Large => 2,
            Kind::Big => 3,
            Kind::Compressed => 4,
            Kind::Integer => 5,
            Kind::Embedded => 6,
            Kind::Raw => 7,
            Kind::Compact(form) => COMPACT + form as u8,
        }
    }

    /// True if the value begins with a pointer to an object that the entry owns or shares.
    #[inline]
    pub(super) fn is_object(self) -> bool {
        matches!(self, Kind::Big | Kind::Compressed | Kind::Large | Kind::Timed)
    }
}

/// A value to store.
pub(crate) enum Value<'v> {
    /// The key is known not to exist at the origin.
    Absent,
    Integer(i64),
    /// A short string, stored within the entry. `raw` is true if it is the result of a change, such
    /// as APPEND.
    Short {
        bytes: &'v [u8],
        raw: bool,
    },
    Big(Box<BigString>),
    /// A small collection, stored within the entry.
    Compact(CompactForm, &'v [u8]),
    Large(Box<LargeObject>),
}

/// A stored value, to read.
#[derive(Clone, Copy)]
pub(crate) enum ValueView<'e> {
    Absent,
    Integer(i64),
    Short { bytes: &'e [u8], raw: bool },
    Big(&'e BigString),
    Compressed(CompressedEntry<'e>),
    Collection(CollectionView<'e>),
}

/// A stored value, to change in place.
pub(crate) enum ValueMut<'e> {
    /// An absent value, an integer, or a short or compressed string. It can only be replaced as a whole.
    Plain,
    Big(&'e mut BigString),
    /// The bytes of a compact collection.
    Compact(Embedded<'e>),
    Large(&'e mut LargeCollection),
}

impl Value<'_> {
    #[inline]
    pub(super) fn kind(&self) -> Kind {
        match self {
            Value::Absent => Kind::Absent,
            Value::Integer(_) => Kind::Integer,
            Value::Short { raw: false, .. } => Kind::Embedded,
            Value::Short { raw: true, .. } => Kind::Raw,
            Value::Big(_) => Kind::Big,
            Value::Compact(form, _) => Kind::Compact(*form),
            Value::Large(object) => match object.collection() {
                LargeCollection::Hash(hash) if hash.is_timed() => Kind::Timed,
                _ => Kind::Large,
            },
        }
    }

    /// The number of bytes that the value takes within the entry.
    #[inline]
    pub(super) fn len(&self) -> usize {
        match self {
            Value::Absent => 0,
            Value::Integer(_) | Value::Big(_) | Value::Large(_) => WORD,
            Value::Short { bytes, .. } | Value::Compact(_, bytes) => bytes.len(),
        }
    }
}
