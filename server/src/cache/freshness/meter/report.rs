//! A node's report on a key: the entry that the node would serve, and the load that it came from.

use std::time::Instant;

use forebay_origin::Xid;
use forebay_store::{DigestLimits, Key, Keyspace, Presence};

use crate::cache::Cache;
use crate::core::roles::Role;

/// Larger values are not compared between nodes, because the whole value is read under a lock.
const COMPARED: DigestLimits = DigestLimits { items: 4096, bytes: 256 * 1024 };

/// Values that expire within this time are not compared, because two nodes' clocks do not expire
/// them at the same moment. In milliseconds.
const ENDS_SOON: i64 = 1000;

/// A node's report on a key that a transaction has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyReport {
    pub(super) role: KeyRole,
    /// `None` if the node would serve no entry.
    pub(super) entry: Option<EntryReport>,
    /// When the owner applied the transaction, in Unix milliseconds. `None` on other nodes. Also
    /// `None` if the owner does not remember the transaction, or remembers a later change of the
    /// key.
    pub(super) changed: Option<i64>,
}

/// A node's role for a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum KeyRole {
    #[default]
    Neither = 0,
    Owner = 1,
    Replica = 2,
}

/// An entry. This can also be the cached absence of a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct EntryReport {
    /// True if the entry's load could see the transaction. `None` if this node does not know.
    pub(super) sees: Option<bool>,
    /// Equal on all nodes with the same entry. `None` if the entry cannot be compared.
    pub(super) identity: Option<u64>,
    /// When the entry was loaded, in milliseconds of Unix time by its owner's clock.
    pub(super) filled_at: Option<i64>,
}

impl KeyReport {
    /// Creates this node's report on a key of database 0.
    pub(super) fn of(cache: &Cache, key: &[u8], xid: Xid) -> KeyReport {
        let slot = forebay_cluster::slot_of(key);
        let mut keyspace = cache.core.lock_slot(slot);
        let role = match cache.core.roles.get(slot) {
            Role::Owned | Role::Shared if cache.core.has_lease() => KeyRole::Owner,
            Role::Replica => KeyRole::Replica,
            _ => return KeyReport::default(),
        };
        let entry = held(cache, &mut keyspace, &cache.core.store.key(0, slot, key), role, xid);
        let changed = applied(cache, &keyspace, slot, key, xid).filter(|_| role == KeyRole::Owner);
        KeyReport { role, entry, changed }
    }
}

fn held(cache: &Cache, keyspace: &mut Keyspace<'_>, key: &Key<'_>, role: KeyRole, xid: Xid) -> Option<EntryReport> {
    let (slot, name) = (key.slot(), key.bytes());
    let is_served = keyspace.presence(key) != Presence::Missing
        // A value with a pending write is not reported, because it is newer than the database's.
        && !cache.unfinished.is_pending(keyspace, key)
        && !is_former(cache, name, keyspace.filled_by(key));
    if !is_served {
        return None;
    }
    let now = keyspace.now();
    let stamp = keyspace.stamp(key, COMPARED);
    let ends_soon = stamp.deadline.is_some_and(|deadline| deadline - now < ENDS_SOON);
    let mut held = EntryReport {
        identity: stamp.digest.filter(|_| !ends_soon),
        filled_at: stamp.filled_at,
        ..EntryReport::default()
    };
    // Only the node that loaded the entry knows the snapshot, and only if the entry was not
    // overwritten.
    if let (KeyRole::Owner, Some(_)) = (role, stamp.filled_at)
        && let Some(snapshot) = cache.freshness.recent.load_of_entry(slot, name)
    {
        held.sees = Some(snapshot.sees(xid));
    }
    Some(held)
}

/// True if the group that loaded the entry was changed or removed since. Such an entry is not
/// served.
fn is_former(cache: &Cache, key: &[u8], filled_by: Option<u16>) -> bool {
    let Some(origin) = &cache.origin else { return false };
    filled_by.is_some_and(|by| origin.groups().rules_of(key).is_none_or(|rules| rules.definition != by))
}

fn applied(cache: &Cache, keyspace: &Keyspace<'_>, slot: u16, key: &[u8], xid: Xid) -> Option<i64> {
    let (xids, ago) = cache.freshness.recent.history(slot, key, Instant::now()).changed?;
    (xids.last() == Some(&xid)).then(|| keyspace.now() - ago.as_millis() as i64)
}
