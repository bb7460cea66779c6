//! The kinds of entries that an eviction may remove, and their counts.
//!
//! A *loaded* entry is a copy of the origin's data, so its eviction loses nothing. A key with a
//! deadline is meant to go away. Both kinds are *expendable*. All other keys are *persistent*: jobs
//! and counters, for example, which exist only in the store.

use std::ops::{AddAssign, SubAssign};

use crate::entry::Entry;

/// The entries among which an eviction chooses. Each scope includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EvictionScope {
    /// Entries that were loaded from the origin, and that no client has changed since.
    Loaded,
    /// Loaded entries, and keys with a deadline.
    Expendable,
    /// All entries.
    All,
}

impl EvictionScope {
    /// The narrowest scope that includes the entry.
    #[inline]
    pub(crate) fn of(entry: &Entry) -> Self {
        if entry.is_filled() {
            EvictionScope::Loaded
        } else if entry.deadline().is_some() {
            EvictionScope::Expendable
        } else {
            EvictionScope::All
        }
    }
}

/// The number of entries in each scope.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Evictable {
    pub(crate) loaded: usize,
    pub(crate) expendable: usize,
    pub(crate) all: usize,
    /// The sum of [`Entry::weight`] over the expendable entries. It can be slightly off, and even
    /// negative, because a compaction may change the weight of a large collection.
    pub(crate) expendable_bytes: isize,
}

impl Evictable {
    /// The counts of one entry.
    #[inline]
    pub(crate) fn of(entry: &Entry) -> Self {
        match EvictionScope::of(entry) {
            EvictionScope::All => Evictable { all: 1, ..Evictable::default() },
            scope => Evictable {
                loaded: usize::from(scope == EvictionScope::Loaded),
                expendable: 1,
                all: 1,
                expendable_bytes: entry.weight() as isize,
            },
        }
    }

    #[inline]
    pub(crate) fn within(&self, scope: EvictionScope) -> usize {
        match scope {
            EvictionScope::Loaded => self.loaded,
            EvictionScope::Expendable => self.expendable,
            EvictionScope::All => self.all,
        }
    }
}

impl AddAssign for Evictable {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        self.loaded += other.loaded;
        self.expendable += other.expendable;
        self.all += other.all;
        self.expendable_bytes += other.expendable_bytes;
    }
}

impl SubAssign for Evictable {
    #[inline]
    fn sub_assign(&mut self, other: Self) {
        self.loaded -= other.loaded;
        self.expendable -= other.expendable;
        self.all -= other.all;
        self.expendable_bytes -= other.expendable_bytes;
    }
}
