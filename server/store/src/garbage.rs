//! Values that have been removed from the store and must still be freed.

use crate::database::Database;
use crate::entry::Entry;
use crate::table::Table;

/// Values that were removed under a lock. They are freed when the `Garbage` is dropped, which takes
/// long for large values. So drop it after the locks have been released, or on another thread.
#[derive(Default)]
#[must_use = "dropping it frees memory, which may take long"]
pub struct Garbage {
    /// `None` if there is nothing to free, as after nearly every command. A command uses the store
    /// through a [`Keyspace`](crate::Keyspace), which owns a `Garbage`. When the keyspace is
    /// dropped, only this pointer is checked.
    removed: Option<Box<RemovedValues>>,
}

#[derive(Default)]
struct RemovedValues {
    removed: Vec<Removed>,
}

enum Removed {
    Entry(Entry),
    Database(Box<Database>),
    Slot(Box<Table<Entry>>),
}

/// Freeing this many bytes returns their pages to the system, which takes a tenth of a millisecond
/// or more.
const HEAVY: usize = 1024 * 1024;

/// Freeing this many entries takes about as long as freeing [`HEAVY`] bytes.
const MANY: usize = 1024;

/// Freeing this many small entries takes less time than waking another thread.
const FEW: usize = 16;

impl RemovedValues {
    #[cold]
    fn is_heavy(&self) -> bool {
        self.removed.iter().any(|removed| match removed {
            Removed::Entry(entry) => entry.allocated() >= HEAVY,
            Removed::Database(_) => true,
            Removed::Slot(table) => table.len() >= MANY,
        })
    }
}

impl Garbage {
    /// Keeps a large entry for later. A small one is freed at once, which is cheaper than keeping
    /// it.
    pub(crate) fn add(&mut self, entry: Entry) {
        if entry.is_large() {
            self.push(Removed::Entry(entry));
        }
    }

    pub(crate) fn add_database(&mut self, database: Database) {
        self.push(Removed::Database(Box::new(database)));
    }

    pub(crate) fn add_table(&mut self, table: Table<Entry>) {
        self.push(Removed::Slot(Box::new(table)));
    }

    /// The number of values to free. Small values count only if their whole slot or database was
    /// removed. Otherwise they were freed at once.
    pub fn len(&self) -> usize {
        self.removed.iter().flat_map(|values| &values.removed).map(Removed::len).sum()
    }

    /// True if there is nothing to free.
    pub fn is_empty(&self) -> bool {
        self.removed.is_none()
    }

    /// False if there is nothing to free but a few small entries of flushed slots.
    #[inline]
    pub fn is_worth_a_thread(&self) -> bool {
        self.removed.iter().flat_map(|values| &values.removed).any(|removed| match removed {
            Removed::Slot(table) => table.len() > FEW || table.iter().any(Entry::is_large),
            Removed::Entry(_) | Removed::Database(_) => true,
        })
    }

    /// True if one of the removed values, slots or databases is so large that no client should wait
    /// until it is freed.
    #[inline]
    pub fn is_heavy(&self) -> bool {
        self.removed.as_ref().is_some_and(|values| values.is_heavy())
    }

    #[cold]
    fn push(&mut self, removed: Removed) {
        self.removed.get_or_insert_default().removed.push(removed);
    }
}

impl Drop for Garbage {
    #[inline]
    fn drop(&mut self) {
        if let Some(values) = self.removed.take() {
            free(values);
        }
    }
}

#[cold]
fn free(values: Box<RemovedValues>) {
    drop(values);
}

impl Removed {
    fn len(&self) -> usize {
        match self {
            Removed::Entry { .. } => 1,
            Removed::Database(database) => database.counts().keys,
            Removed::Slot(table) => table.len(),
        }
    }
}
