//! Loads in progress, and the fence that their results must pass. A load reads a key's value from
//! the SQL database behind the cache, to store it here.
//!
//! **Invariant.** *If a client writes, deletes or renames a key during a load of the key, the
//! loaded value is not stored. The same applies if the key's database is flushed or swapped, or if
//! this node takes over the key's slot from another node.* The invariant holds, because
//!
//! 1. each load registers a ticket under its key when it begins ([`Loads::begin`]),
//! 2. when a client changes a key, all tickets of the key are removed before the shard is unlocked,
//!    even if the key did not exist ([`Loads::void`]),
//! 3. a flush or a swap removes all tickets of its databases ([`Loads::void_databases`]),
//! 4. a takeover removes all tickets of the slot, because a client may have changed the key at the
//!    former owner ([`Loads::void_slot`]), and
//! 5. a loaded value is stored only if its ticket is still registered ([`Loads::finish`]).
//!
//! Expiry and eviction remove no tickets, because they do not make the loaded value outdated.

use smallvec::SmallVec;

use crate::key::{HashSeed, Key};
use crate::table::{RecordPlace, Table};

/// The ticket of a load, from [`Keyspace::begin_load`](crate::Keyspace::begin_load). The caller
/// must pass it to [`Keyspace::fill`](crate::Keyspace::fill) with the loaded value, or to
/// [`Keyspace::end_load`](crate::Keyspace::end_load).
#[derive(Debug)]
#[must_use = "a load that is not ended stays registered"]
pub struct Fence {
    ticket: u64,
}

/// The loads in progress in one shard.
pub(crate) struct Loads {
    by_key: Table<Box<KeyLoads>>,
    last_ticket: u64,
}

struct KeyLoads {
    db: u16,
    slot: u16,
    key: Box<[u8]>,
    /// One ticket for each load. Nearly always there is only one.
    tickets: SmallVec<u64, 1>,
}

impl Loads {
    pub(crate) fn new() -> Self {
        Loads { by_key: Table::new(), last_ticket: 0 }
    }

    pub(crate) fn begin(&mut self, key: &Key<'_>, seed: HashSeed) -> Fence {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        let known = self.find(key).and_then(|place| self.by_key.at_mut(place));
        match known {
            Some(loads) => loads.tickets.push(ticket),
            None => self.register(key, ticket, seed),
        }
        Fence { ticket }
    }

    /// Ends a load. Returns true if its result may be stored.
    pub(crate) fn finish(&mut self, key: &Key<'_>, fence: &Fence) -> bool {
        let Some(place) = self.find(key) else {
            return false;
        };
        let Some(loads) = self.by_key.at_mut(place) else {
            return false;
        };
        let Some(index) = loads.tickets.iter().position(|ticket| *ticket == fence.ticket) else {
            return false;
        };
        loads.tickets.swap_remove(index);
        if loads.tickets.is_empty() {
            self.by_key.remove(place);
        }
        true
    }

    /// Invalidates all loads of the key, so that their results will not be stored.
    #[inline]
    pub(crate) fn void(&mut self, key: &Key<'_>) {
        if !self.by_key.is_empty() {
            self.void_found(key);
        }
    }

    /// Invalidates all loads of the databases for which `voided` returns true.
    pub(crate) fn void_databases(&mut self, voided: impl Fn(u16) -> bool, seed: HashSeed) {
        self.void_if(|loads| voided(loads.db), seed);
    }

    /// Invalidates all loads of the slot's keys.
    pub(crate) fn void_slot(&mut self, slot: u16, seed: HashSeed) {
        if self.by_key.iter().any(|loads| loads.slot == slot) {
            self.void_if(|loads| loads.slot == slot, seed);
        }
    }

    /// The number of keys that have a valid load in progress.
    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    fn void_if(&mut self, voided: impl Fn(&KeyLoads) -> bool, seed: HashSeed) {
        let loads = std::mem::replace(&mut self.by_key, Table::new()).into_records();
        for kept in loads.into_iter().filter(|loads| !voided(loads)) {
            self.insert(kept, seed);
        }
    }

    #[cold]
    fn void_found(&mut self, key: &Key<'_>) {
        if let Some(place) = self.find(key) {
            self.by_key.remove(place);
        }
    }

    fn register(&mut self, key: &Key<'_>, ticket: u64, seed: HashSeed) {
        let tickets = SmallVec::from([ticket]);
        self.insert(Box::new(KeyLoads { db: key.db(), slot: key.slot(), key: key.bytes().into(), tickets }), seed);
    }

    fn insert(&mut self, loads: Box<KeyLoads>, seed: HashSeed) {
        self.by_key.insert(seed.hash(&loads.key), loads, |other| seed.hash(&other.key));
    }

    fn find(&self, key: &Key<'_>) -> Option<RecordPlace> {
        self.by_key.find(key.hash(), |loads| loads.db == key.db() && *loads.key == *key.bytes())
    }
}

#[cfg(test)]
mod tests;
