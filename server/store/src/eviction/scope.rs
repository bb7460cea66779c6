//! The kinds of entries that an eviction may remove, and their counts.
//!
//! A *loaded* entry is a copy of the origin's data, so its eviction loses nothing. All other entries
//! are clients' *keys*, which exist only in the store. A *volatile* key has a deadline, so it is meant
//! to go away. The others are *persistent*: jobs and counters, for example.

use std::ops::{AddAssign, SubAssign};

use crate::entry::Entry;
use crate::table::INDEX_BYTES;

/// The entries among which an eviction chooses. No scope has both loaded entries and clients' keys,
/// because each kind makes room only for its own kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionScope {
    /// Entries that were loaded from the origin, and that no client has changed since.
    Loaded,
    /// Clients' keys with a deadline.
    Volatile,
    /// All keys of clients.
    Keys,
}

impl EvictionScope {
    /// All scopes, in the order of their numbers.
    pub const ALL: [EvictionScope; 3] = [EvictionScope::Loaded, EvictionScope::Volatile, EvictionScope::Keys];

    /// The narrowest scope that includes the entry.
    #[inline]
    pub(crate) fn of(entry: &Entry) -> Self {
        if entry.is_filled() {
            EvictionScope::Loaded
        } else if entry.deadline().is_some() {
            EvictionScope::Volatile
        } else {
            EvictionScope::Keys
        }
    }

    /// True if each entry of `other` is in this scope, too.
    #[inline]
    pub(crate) fn includes(self, other: EvictionScope) -> bool {
        self == other || (self, other) == (EvictionScope::Keys, EvictionScope::Volatile)
    }
}

/// The entries of each scope: their number, and their bytes with those of the index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Evictable {
    pub(crate) loaded: usize,
    pub(crate) volatile: usize,
    /// The entries of all scopes.
    pub(crate) all: usize,
    // Signed, because a command that panics may leave a change of its value uncounted.
    pub(crate) loaded_bytes: isize,
    pub(crate) volatile_bytes: isize,
    pub(crate) key_bytes: isize,
}

impl Evictable {
    /// The counts of one entry.
    #[inline]
    pub(crate) fn of(entry: &Entry) -> Self {
        let (bytes, one) = ((entry.allocated() + INDEX_BYTES) as isize, Evictable { all: 1, ..Evictable::default() });
        match EvictionScope::of(entry) {
            EvictionScope::Loaded => Evictable { loaded: 1, loaded_bytes: bytes, ..one },
            EvictionScope::Volatile => Evictable { volatile: 1, volatile_bytes: bytes, key_bytes: bytes, ..one },
            EvictionScope::Keys => Evictable { key_bytes: bytes, ..one },
        }
    }

    #[inline]
    pub(crate) fn within(&self, scope: EvictionScope) -> usize {
        match scope {
            EvictionScope::Loaded => self.loaded,
            EvictionScope::Volatile => self.volatile,
            EvictionScope::Keys => self.all - self.loaded,
        }
    }

    #[inline]
    pub(crate) fn bytes_within(&self, scope: EvictionScope) -> isize {
        match scope {
            EvictionScope::Loaded => self.loaded_bytes,
            EvictionScope::Volatile => self.volatile_bytes,
            EvictionScope::Keys => self.key_bytes,
        }
    }
}

impl AddAssign for Evictable {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        self.loaded += other.loaded;
        self.volatile += other.volatile;
        self.all += other.all;
        self.loaded_bytes += other.loaded_bytes;
        self.volatile_bytes += other.volatile_bytes;
        self.key_bytes += other.key_bytes;
    }
}

impl SubAssign for Evictable {
    #[inline]
    fn sub_assign(&mut self, other: Self) {
        self.loaded -= other.loaded;
        self.volatile -= other.volatile;
        self.all -= other.all;
        self.loaded_bytes -= other.loaded_bytes;
        self.volatile_bytes -= other.volatile_bytes;
        self.key_bytes -= other.key_bytes;
    }
}
