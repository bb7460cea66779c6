//! Full syncs to a replica that was complete before: the replica notes the entries that have
//! arrived.
//!
//! **Invariant.** *A replica's data is never older than its
//! [`Position`](forebay_cluster::state::Position).* A complete replica needs another full sync
//! after an interrupted connection to the owner, for example, or if a digest has shown that it has
//! diverged. Meanwhile the cluster still counts it as in sync, and can promote it. There may be no
//! better candidate, because all other replicas may be getting a full sync at the same time. So the
//! replica keeps its position, and keeps each old entry until the new one arrives. Entries that the
//! owner does not have are removed at the end. During the full sync, no entry is older than the
//! position. No entry mixes old and new data, because commands run only on entries that have
//! arrived.

use std::collections::HashSet;
use std::hash::BuildHasher;

use forebay_store::{Key, Keyspace, SlotCursor, Store};

/// The keys that have arrived. For a slot of a million keys this takes about 16 MB during the full
/// sync.
#[derive(Default)]
pub(in crate::replication) struct Resync {
    hasher: foldhash::quality::RandomState,
    /// For each entry, a hash of its database and key. If two entries have the same hash, an entry
    /// that the owner does not have may stay. Even with a million keys in the slot, this happens in
    /// fewer than one of ten million full syncs. Digests find such an entry, unless the slot is too
    /// large for them.
    received: HashSet<u64, foldhash::fast::RandomState>,
    /// The entries for which a command was skipped, and which have not arrived since. Each has the
    /// number of its database and the same hash as above.
    skipped: HashSet<(u16, u64), foldhash::fast::RandomState>,
    /// The databases that were flushed during the full sync. There, the replica has the owner's
    /// entries, because both began with none.
    flushed: HashSet<u16>,
}

impl Resync {
    /// Notes that the replica now has the owner's entry of this key, or has none because the owner
    /// has none.
    pub(in crate::replication) fn add(&mut self, key: &Key<'_>) {
        let hash = self.hash(key);
        self.received.insert(hash);
        self.skipped.remove(&(key.db(), hash));
    }

    /// Notes that the owner and the replica have removed all entries of the database.
    pub(in crate::replication) fn flush(&mut self, db: u16) {
        self.skipped.retain(|(other, _)| *other != db);
        self.flushed.insert(db);
    }

    /// Notes that a command on this key was skipped, because the key's entry has not arrived.
    pub(in crate::replication) fn skip(&mut self, key: &Key<'_>) {
        self.skipped.insert((key.db(), self.hash(key)));
    }

    /// False if a command on a key was skipped, and the key's entry has not arrived since. The
    /// command may have created the entry after the owner had sent this part of the slot.
    pub(in crate::replication) fn is_complete(&self) -> bool {
        self.skipped.is_empty()
    }

    /// True if the key's entry has arrived, or its database was flushed. If neither is the case,
    /// and the owner has had the entry since the full sync began, it will arrive with all changes
    /// made so far.
    pub(in crate::replication) fn contains(&self, key: &Key<'_>) -> bool {
        self.flushed.contains(&key.db()) || self.received.contains(&self.hash(key))
    }

    fn hash(&self, key: &Key<'_>) -> u64 {
        self.hasher.hash_one((key.db(), key.bytes()))
    }

    /// Ends the full sync: removes the entries that the owner does not have.
    pub(in crate::replication) fn finish(self, store: &Store, keyspace: &mut Keyspace<'_>, slot: u16) {
        let mut left = Vec::new();
        let _end = keyspace.visit_slot(slot, SlotCursor::default(), &mut |stored| {
            if !self.contains(&store.key(stored.db(), slot, stored.key())) {
                left.push((stored.db(), stored.key().to_vec()));
            }
            true
        });
        left.iter().for_each(|(db, key)| keyspace.uninstall(&store.key(*db, slot, key)));
    }
}
