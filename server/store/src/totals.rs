//! The bytes of the entries in each [`EvictionScope`], by which the server decides about evictions.
//!
//! **Invariant.** *A shard's count is the sum of [`Entry::allocated`](crate::entry::Entry::allocated) and
//! the index's bytes over its entries.* Each insertion, change and removal passes through the
//! [`Shard`](crate::shard::Shard), which counts the difference. The size of an entry depends on nothing else.
//!
//! A shard adds its count to the store's total in steps, so that most writes touch no cache line
//! that threads share. A total is off by less than [`STEP`] for each shard, and is 0 only if its
//! scope is empty.

use std::sync::Arc;
use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::database::INTERNAL_DB;
use crate::eviction::{Evictable, EvictionScope};
use crate::store::Store;

/// In bytes.
const STEP: usize = 2048;

/// The totals of a store, by the numbers of the scopes. They have a cache line of their own.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Totals([AtomicIsize; 3]);

/// The bytes that one shard has added to the [`Totals`].
pub(crate) struct PartOfTotals {
    added: [isize; 3],
    totals: Arc<Totals>,
}

impl PartOfTotals {
    pub(crate) fn new(totals: Arc<Totals>) -> PartOfTotals {
        PartOfTotals { added: [0; 3], totals }
    }

    /// Call it after the shard's counts have changed.
    #[inline]
    pub(crate) fn follow(&mut self, counts: &Evictable) {
        for scope in EvictionScope::ALL {
            self.follow_in(scope, counts.bytes_within(scope));
        }
    }

    /// As [`Self::follow`], if only the bytes of one scope have changed.
    #[inline]
    pub(crate) fn follow_in(&mut self, scope: EvictionScope, bytes: isize) {
        let added = &mut self.added[scope as usize];
        if bytes != *added && (bytes.abs_diff(*added) >= STEP || bytes == 0 || *added == 0) {
            self.totals.0[scope as usize].fetch_add(bytes - *added, Relaxed);
            *added = bytes;
        }
    }
}

impl Store {
    /// The bytes of the entries in a scope. The entries of [`INTERNAL_DB`] are in none.
    #[inline]
    pub fn bytes(&self, scope: EvictionScope) -> u64 {
        self.totals.0[scope as usize].load(Relaxed).max(0) as u64
    }

    /// Calls `visit` with a slot and the bytes of its entries in the scope, once for each database in
    /// which the slot has such entries.
    pub fn bytes_by_slot(&self, scope: EvictionScope, visit: &mut dyn FnMut(u16, usize)) {
        for cell in self.cells().iter().filter(|cell| cell.evictable(scope) > 0) {
            let shard = cell.lock();
            for (_, database) in shard.databases().filter(|(db, _)| *db != INTERNAL_DB) {
                for slot in (0..database.slots()).filter(|slot| database.evictable(*slot, scope) > 0) {
                    visit(shard.slot(slot), database.bytes(slot, scope).max(1) as usize);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
