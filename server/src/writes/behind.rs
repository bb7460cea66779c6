//! Write-behind: the client gets its reply when the write is in the journal, in the cache and in
//! the replicas. The database gets the write later.
//!
//! Each key with such a write has a *record* ([`record`]). The record has all changes that the
//! database still needs, merged into one, and the entry that reads get. The store treats the record
//! like any other entry: it is replicated, moves with its slot, and a promoted replica has it. But
//! eviction, FLUSHDB and FLUSHALL do not remove it. Clients cannot reach it, because it is in a
//! Redis database that `SELECT` refuses ([`KEPT`]).
//!
//! # What must hold
//!
//! 1. *Every acknowledged write reaches the database.* Before the client gets its reply, the record
//!    is synced to the owner's journal ([`journal`]), and stored by every replica that can be
//!    promoted. The record is pending until the database has its changes. Changes that can never
//!    reach the database go to the file of dead letters instead ([`dead_letters`]). After either,
//!    the record is *done* and leaves the journal. So a pending record survives the loss of the
//!    owner (the promoted replica has it), a restart of all nodes (the owner's journal has it), and
//!    an outage of the database.
//! 2. *The order of writes is kept.* Writes of one key take turns, as with write-through. A record
//!    contains everything that is not written yet. So a later record replaces an earlier one, and
//!    writing a record twice does no harm. Each record has a version: the owner's epoch and an
//!    increasing number. When the database has a record, the record is marked as done only if no
//!    later one has replaced it meanwhile. This is checked under the lock of the key's shard. Under
//!    the same lock, the key is removed from the [`schedule`], so that a later write is planned
//!    again. Journals of former owners may have records that the database received long ago.
//!    [`claims`] ensures that these are never written again. If a journal has another record than
//!    the pending one, the two are merged in the order of versions. A new owner of a
//!    slot writes nothing to the database until the former owner's last statement has surely ended.
//!    This holds for inherited and for new writes.
//! 3. *Reads return the pending value.* While a record is pending, its key is not loaded. If the
//!    entry is missing because it was evicted, has expired or was invalidated, it is restored from
//!    the record ([`recall`]).
//! 4. *There are limits.* A write of a further key is refused unless it fits within [`MAX_KEYS`]
//!    keys and the configured number of bytes. Pending keys may grow until twice this number of
//!    bytes is pending, and may always shrink. While the journal cannot be written, all writes are
//!    refused.
//! 5. *No loss is silent.* A start reports damage of the journal and of the dead letters, and keeps
//!    the damaged bytes.
//! 6. *A key holds up only itself.* A locked row, a slow write or a failing group does not delay
//!    other keys ([`lanes`]).
//!
//! Once the database has a value, a string may stay in the cache like a loaded one. Other values
//! are removed, because other clients of the database may have changed other fields or members.
//!
//! [`record`]: mod@forebay_journal::record
//! [`KEPT`]: forebay_store::KEPT
//! [`journal`]: forebay_journal
//! [`dead_letters`]: forebay_journal::dead_letters
//! [`schedule`]: crate::writes::behind::schedule
//! [`claims`]: crate::writes::behind::claims
//! [`MAX_KEYS`]: crate::writes::behind::state::MAX_KEYS

mod adoption;
mod claims;
mod flush;
mod lanes;
mod pending;
mod replay;
mod schedule;
pub mod state;
mod write;

use std::time::Duration;

use forebay_journal::record::KeyRecord;
use forebay_store::{Fill, Key, Keyspace, Presence, UnixMillis};

use super::{Writes, scratch};
use crate::replication::SlotRole;

pub use adoption::{CLUSTER_SUFFIX, adopt, save_all_pending};
pub use lanes::{flush_before_the_end, start};
pub use replay::{inherit, take_from_a_journal};
pub use write::write;

/// The time for which a record that is done is kept. During this time, an older record from a
/// journal is recognized as obsolete, even if the slot could not be claimed
/// ([`crate::writes::behind::claims`]).
const REMEMBERED: UnixMillis = 3_600_000;

/// The lifetime of a pending key's cached entry, if the key was removed or its value has expired.
/// After this time, the next read restores the entry from the record.
const ABSENT: UnixMillis = 1_000;

/// The time for which the first write of a key waits for later writes, so that they are written
/// together.
const LINGER_TIME: Duration = Duration::from_millis(300);

/// True if the key has a pending record, so that the database's value is outdated and must not
/// be loaded. A missing entry is restored from the record. Called with the key's shard locked.
pub fn recall(writes: &Writes, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool {
    let Some(KeyRecord::Pending { entry, .. }) = writes.behind.record(keyspace, key) else { return false };
    if keyspace.presence(key) != Presence::Missing {
        return true;
    }
    match entry {
        Some(entry) => {
            let put = keyspace.install(key, &entry);
            debug_assert!(put.is_ok(), "the store can decode an entry that it has encoded");
            if keyspace.presence(key) == Presence::Missing {
                // The value has expired, but must stay readable until the database has it.
                let entry = scratch::until(&entry, keyspace.now() + ABSENT);
                let _put = entry.map(|entry| keyspace.install(key, &entry));
            }
        }
        // The client has removed the key, or the last field of the hash.
        None => put_absent(keyspace, key),
    }
    true
}

/// The epoch at which this node took the slot over. Later owners have a higher one, so the versions
/// of their records are higher, too.
fn owner_since(writes: &Writes, slot: u16) -> u64 {
    match writes.core.member().map(|member| member.replication.status(slot).0) {
        Some(SlotRole::Owner { since }) => since,
        _ => writes.core.topology.load().epoch(),
    }
}

/// Caches the key as absent for a moment.
fn put_absent(keyspace: &mut Keyspace<'_>, key: &Key<'_>) {
    let fence = keyspace.begin_load(key);
    let now = keyspace.now();
    keyspace.fill(key, None, Fill { deadline: Some(now + ABSENT), filled_at: now, ..Fill::default() }, &fence);
}
