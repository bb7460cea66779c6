//! The replication states of all slots, each behind its own lock.
//!
//! With `--min-acks` above 1, each read asks whether enough replicas hold its slot's changes. A
//! slot's state is rarely in the CPU's cache, so the last answer is cached in a small table.
//!
//! **Invariant.** *A cached answer is newer than the slot's last change.* It is written under the
//! slot's lock, and each other use of that lock erases it. The end of a replica's stream does not
//! erase it: the changes were as safe as an acknowledged write, and stay so.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::{Mutex, MutexGuard};

use super::state::SlotState;
use crate::base::slot_array::SlotArray;

#[derive(Default)]
pub(in crate::replication) struct SlotStates {
    states: SlotArray<Mutex<SlotState>>,
    /// For each slot, a number of replicas that are known to hold all its changes.
    holders: SlotArray<AtomicU8>,
}

/// The lock of one slot's state.
#[derive(Clone, Copy)]
pub(in crate::replication) struct SlotLock<'l> {
    local: &'l Mutex<SlotState>,
    holders: &'l AtomicU8,
}

impl SlotStates {
    #[inline]
    pub(in crate::replication) fn get(&self, slot: u16) -> SlotLock<'_> {
        SlotLock { local: &self.states[usize::from(slot)], holders: &self.holders[usize::from(slot)] }
    }
}

impl<'l> SlotLock<'l> {
    #[inline]
    pub(in crate::replication) fn lock(self) -> MutexGuard<'l, SlotState> {
        let local = self.local.lock();
        // An unconditional write would take the table's cache line away from other workers.
        if self.holders.load(Relaxed) != 0 {
            self.holders.store(0, Relaxed);
        }
        local
    }

    /// Locks the slot's state, unless `needed` in-sync replicas hold all its changes. The caller
    /// has read the slot under its shard's lock, which orders this call after those changes.
    #[inline]
    pub(in crate::replication) fn lock_unless_held_by(self, needed: usize) -> Option<MutexGuard<'l, SlotState>> {
        if usize::from(self.holders.load(Relaxed)) >= needed {
            return None;
        }
        let local = self.local.lock();
        if local.replicas.iter().filter(|replica| replica.in_sync && replica.has_all()).count() < needed {
            return Some(local);
        }
        self.holders.store(needed as u8, Relaxed);
        None
    }

    #[inline]
    pub(in crate::replication) fn prefetch(self) {
        forebay_store::prefetch_value(self.local);
    }
}
