//! This node's role in each slot, and the slots whose entries need revalidation, because the groups
//! ([`crate::cache::groups`]) have changed.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, fence};

use forebay_cluster::SLOT_COUNT;
use forebay_store::Keyspace;

/// A node's role in a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Role {
    /// The owner, on a node without a cluster or in a cluster of one node.
    Owned = 0,
    /// The owner while its lease lasts. It sends every change to the replicas.
    Shared = 1,
    /// The owner, while the slot is being handed over. No request may use the slot.
    Frozen = 2,
    /// The node has a replica, or is receiving one.
    Replica = 3,
    /// The node neither owns the slot nor has a replica of it.
    Away = 4,
}

/// The node's role in each slot.
///
/// **Invariant.** *A role changes only while the slot's shard is locked.* So a role that is read
/// under the lock stays valid until the lock is released, and nothing is written to a slot after it
/// was handed over. A role that is read without the lock only hints at where to send a request.
///
/// A slot may also *need revalidation*: it may have entries that were loaded by groups which have
/// been replaced since ([`crate::cache::groups`]). The invariant holds for this flag, too. The flag
/// is in the same byte as the role, so an ordinary slot costs requests nothing more.
pub struct Roles {
    by_slot: Box<[AtomicU8]>,
    /// See [`Self::searched`].
    searched: Box<[AtomicU8]>,
    /// The number of slots that this node does not serve.
    unserved: AtomicUsize,
    /// How often slots have been marked for revalidation.
    revalidations: AtomicU64,
    /// See [`Self::moved_after`].
    moved_at: AtomicU64,
}

/// The flag of a slot that needs revalidation.
const NEEDS_REVALIDATION: u8 = 0x80;

impl Roles {
    /// The same role in every slot.
    pub fn all(role: Role) -> Roles {
        Roles {
            by_slot: (0..SLOT_COUNT).map(|_| AtomicU8::new(role as u8)).collect(),
            searched: (0..SLOT_COUNT / 8).map(|_| AtomicU8::new(if role.serves() { u8::MAX } else { 0 })).collect(),
            unserved: AtomicUsize::new(if role.serves() { 0 } else { SLOT_COUNT.into() }),
            revalidations: AtomicU64::new(0),
            moved_at: AtomicU64::new(0),
        }
    }

    /// # Panics
    /// When there is no such slot.
    #[inline]
    pub fn get(&self, slot: u16) -> Role {
        match self.by_slot[usize::from(slot)].load(Relaxed) & !NEEDS_REVALIDATION {
            0 => Role::Owned,
            1 => Role::Shared,
            2 => Role::Frozen,
            3 => Role::Replica,
            _ => Role::Away,
        }
    }

    /// True if the role is [`Role::Owned`], and the slot needs no revalidation. Then a request
    /// needs no other check.
    #[inline]
    pub fn is_owned_alone(&self, slot: u16) -> bool {
        self.by_slot[usize::from(slot)].load(Relaxed) == Role::Owned as u8
    }

    /// As [`Self::is_owned_alone`], for [`Role::Shared`].
    #[inline]
    pub fn is_shared(&self, slot: u16) -> bool {
        self.by_slot[usize::from(slot)].load(Relaxed) == Role::Shared as u8
    }

    /// True if this node serves every slot. That stays valid while all shards are locked.
    pub fn serves_all(&self) -> bool {
        self.unserved.load(Relaxed) == 0
    }

    /// The number of slots that this node serves.
    pub fn served(&self) -> usize {
        usize::from(SLOT_COUNT) - self.unserved.load(Relaxed)
    }

    pub fn serves_none(&self) -> bool {
        self.unserved.load(Relaxed) == usize::from(SLOT_COUNT)
    }

    /// True if this node has at most replicas.
    pub fn owns_none(&self) -> bool {
        self.serves_none() && (0..SLOT_COUNT).all(|slot| self.get(slot) != Role::Frozen)
    }

    /// The epoch at which this node last got or lost a slot, if that was after `epoch`. Roles change
    /// before the topology does, so only this tells whether the roles that the caller has read were
    /// those of `epoch`.
    pub fn moved_after(&self, epoch: u64) -> Option<u64> {
        fence(Acquire);
        Some(self.moved_at.load(Relaxed)).filter(|moved_at| *moved_at > epoch)
    }

    /// Sets the role that the cluster's state of `epoch` gives this node. `locked` holds the lock of
    /// the slot's shard.
    ///
    /// # Panics
    /// When there is no such slot.
    pub fn assign(&self, locked: &mut Keyspace<'_>, slot: u16, role: Role, epoch: u64) {
        if self.get(slot).owns() != role.owns() {
            self.moved_at.fetch_max(epoch, Relaxed);
            // A thread that reads the new role without the lock must also see the epoch.
            fence(Release);
        }
        self.set(locked, slot, role);
    }

    /// Stops serving the slot before its handover. False if this node does not serve it. `locked` as
    /// with [`Self::assign`].
    pub fn freeze(&self, locked: &mut Keyspace<'_>, slot: u16) -> bool {
        let serves = self.get(slot).serves();
        if serves {
            self.set(locked, slot, Role::Frozen);
        }
        serves
    }

    fn set(&self, locked: &mut Keyspace<'_>, slot: u16, role: Role) {
        match (self.get(slot).serves(), role.serves()) {
            (true, false) => drop(self.unserved.fetch_add(1, Relaxed)),
            (false, true) => {
                self.unserved.fetch_sub(1, Relaxed);
                // A flush drops the mark of a slot that this node does not serve.
                locked.mark_for_flush(slot);
            }
            _ => {}
        }
        if !role.serves() {
            self.searched[usize::from(slot / 8)].fetch_and(!(1 << (slot % 8)), Relaxed);
        }
        let byte = &self.by_slot[usize::from(slot)];
        byte.store(role as u8 | byte.load(Relaxed) & NEEDS_REVALIDATION, Relaxed);
    }

    /// True if the slot may have entries that were loaded by groups which have been replaced since.
    #[inline]
    pub fn needs_revalidation(&self, slot: u16) -> bool {
        self.by_slot[usize::from(slot)].load(Relaxed) & NEEDS_REVALIDATION != 0
    }

    /// Marks the slot as needing revalidation. `_locked` as with [`Self::assign`].
    pub fn mark_for_revalidation(&self, _locked: &mut Keyspace<'_>, slot: u16) {
        self.revalidations.fetch_add(1, Relaxed);
        self.by_slot[usize::from(slot)].fetch_or(NEEDS_REVALIDATION, Relaxed);
    }

    /// Notes that the slot was revalidated. `_locked` as with [`Self::assign`].
    pub fn clear(&self, _locked: &mut Keyspace<'_>, slot: u16) {
        self.by_slot[usize::from(slot)].fetch_and(!NEEDS_REVALIDATION, Relaxed);
        self.searched[usize::from(slot / 8)].fetch_or(u8::from(self.get(slot).serves()) << (slot % 8), Relaxed);
    }

    /// A bitmap of the served slots that were revalidated since this node began to serve them, or were
    /// empty then.
    pub fn searched(&self) -> Vec<u8> {
        self.searched.iter().map(|slots| slots.load(Relaxed)).collect()
    }

    /// How often slots have been marked. If the number is the same under two successive locks of a
    /// slot, the slot was not marked in between.
    pub fn revalidations(&self) -> u64 {
        self.revalidations.load(Relaxed)
    }
}

impl Role {
    /// True if the slot belongs to this node, even while it is being handed over.
    pub fn owns(self) -> bool {
        self.serves() || self == Role::Frozen
    }

    /// True if this node answers requests for the slot's keys as the slot's owner.
    pub fn serves(self) -> bool {
        matches!(self, Role::Owned | Role::Shared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use forebay_store::{Store, StoreConfig};

    #[test]
    fn a_role_stays_as_it_was_set() {
        let (store, roles) = (Store::new(StoreConfig::default()), Roles::all(Role::Owned));
        for role in [Role::Away, Role::Replica, Role::Frozen, Role::Shared, Role::Owned] {
            roles.set(&mut store.lock(7, 0), 7, role);
            assert_eq!(roles.get(7), role);
            assert_eq!(roles.is_owned_alone(7), role == Role::Owned);
            assert!(roles.is_owned_alone(8));
        }
    }

    #[test]
    fn a_flush_visits_a_slot_whose_handover_was_given_up() {
        let (store, roles) = (Store::new(StoreConfig::default()), Roles::all(Role::Shared));
        assert!(roles.freeze(&mut store.lock(7, 0), 7));
        assert_eq!(roles.served(), usize::from(SLOT_COUNT) - 1);
        roles.assign(&mut store.lock(7, 0), 7, Role::Shared, 2);
        let mut visited = Vec::new();
        drop(store.flush_slots(None, &mut |slot, _| {
            visited.push(slot);
            false
        }));
        assert_eq!(visited, [7]);
    }

    #[test]
    fn only_getting_or_losing_a_slot_counts_as_a_move() {
        let (store, roles) = (Store::new(StoreConfig::default()), Roles::all(Role::Away));
        let assign = |role, epoch| roles.assign(&mut store.lock(7, 0), 7, role, epoch);
        assign(Role::Replica, 2);
        assert_eq!(roles.moved_after(1), None);
        assign(Role::Shared, 3);
        assert_eq!((roles.moved_after(2), roles.moved_after(3)), (Some(3), None));
        assert!(roles.freeze(&mut store.lock(7, 0), 7));
        assign(Role::Shared, 4);
        assert_eq!(roles.moved_after(3), None, "the handover was given up");
        assign(Role::Replica, 5);
        assert_eq!(roles.moved_after(4), Some(5));
        assert!(!roles.freeze(&mut store.lock(7, 0), 7));
    }

    #[test]
    fn a_slot_needs_revalidation_in_every_role_until_the_flag_is_cleared() {
        let (store, roles) = (Store::new(StoreConfig::default()), Roles::all(Role::Owned));
        roles.mark_for_revalidation(&mut store.lock(7, 0), 7);
        assert!(roles.needs_revalidation(7) && !roles.needs_revalidation(8) && !roles.is_owned_alone(7));
        for role in [Role::Shared, Role::Frozen, Role::Away, Role::Owned] {
            roles.set(&mut store.lock(7, 0), 7, role);
            assert_eq!((roles.get(7), roles.needs_revalidation(7)), (role, true));
        }
        roles.clear(&mut store.lock(7, 0), 7);
        assert!(roles.is_owned_alone(7) && roles.revalidations() == 1);
    }
}
