//! Writes of keys whose group has a write strategy: the database gets the client's writes too. (A
//! group is a part of the configuration: a pattern of keys, and the statements that load and write
//! them.)
//!
//! With the strategies `through` and `around`, the database is written before the client gets its
//! reply. With `through`, the cache then stores the new value. With `around`, it only removes the
//! old one. The strategy `behind` has a module of its own ([`behind`]). For `through` and `around`,
//! the following must hold:
//!
//! 1. *Writes of one key happen one after the other.* At the key's owner, each write waits for its
//!    turn ([`Turns`]) before it reads the present value. It keeps the turn until the cache has
//!    been changed. A slot is handed over only when no write of its keys is under way
//!    ([`Turns::quiet`]).
//! 2. *No client sees a value that the database refuses.* The command runs on a copy of the entry
//!    ([`scratch`]). Commands such as ZADD and SREM depend only on the members that they name. For
//!    them, only these members are copied ([`fields`]), so the time does not depend on the size.
//!    The resulting change ([`change`]) goes to the database first. The cache is changed after the
//!    commit, under the lock of the key's shard.
//! 3. *No outdated value stays in the cache.* Loads under way become invalid. The owner remembers
//!    the write's transaction, and later stores a loaded value only if its load saw this
//!    transaction. The written value is stored with a snapshot ([`store`]), which shows the
//!    transactions that the value includes. When another writer changes the row later, the entry is
//!    removed, like a loaded entry. If such a change is known already, or cannot be excluded, the
//!    written value is not stored. A value that was written as a whole gets a snapshot from right
//!    before the write. If only some fields of a hash, or some members of a set, were written, the
//!    entry keeps its former snapshot. In both cases, the write's own transaction is added to the
//!    snapshot.
//! 4. *A client that disconnects leaves nothing half done.* The statement and all later steps run
//!    in a task of their own, which continues when the client's connection ends.
//!
//! [`Turns`]: crate::writes::turns::Turns
//! [`Turns::quiet`]: crate::writes::turns::Turns::quiet

pub mod behind;
pub mod change;
pub mod fields;
pub mod scratch;
pub mod store;
mod turns;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use forebay_store::{Key, Keyspace, OwnedEntry};

use crate::cache::{Cache, UnfinishedWrites};
use crate::core::Core;
use crate::keyspace::upkeep::Upkeep;
use behind::state::Behind;
use turns::Turns;

/// The state of this node's writes to the origin.
pub struct Writes {
    core: Arc<Core>,
    cache: Arc<Cache>,
    upkeep: Arc<Upkeep>,
    pub turns: Turns,
    pub behind: Arc<Behind>,
    pub counts: WriteCounts,
}

/// The part of [`Writes`] that exists before the cache, because the cache asks it.
#[derive(Clone)]
pub struct OpenWrites {
    turns: Turns,
    behind: Arc<Behind>,
}

impl Writes {
    pub fn new(
        core: Arc<Core>,
        cache: Arc<Cache>,
        upkeep: Arc<Upkeep>,
        OpenWrites { turns, behind }: OpenWrites,
    ) -> Writes {
        Writes { core, cache, upkeep, turns, behind, counts: WriteCounts::default() }
    }
}

impl From<Behind> for OpenWrites {
    fn from(behind: Behind) -> OpenWrites {
        OpenWrites { turns: Turns::default(), behind: Arc::new(behind) }
    }
}

impl UnfinishedWrites for OpenWrites {
    fn is_pending(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool {
        self.behind.is_pending(keyspace, key)
    }

    fn offer_entry(&self, key: &[u8], take: &mut dyn FnMut() -> Option<OwnedEntry>) {
        self.turns.offer_entry(key, take);
    }
}

/// Counters of the writes with `through` and `around` that this node has made as the keys' owner,
/// since its start.
#[derive(Debug, Default)]
pub struct WriteCounts {
    /// Writes that the database accepted.
    pub written: AtomicU64,
    /// Writes that the database refused.
    pub refused: AtomicU64,
    /// Writes that were not made, for example because the database was not available.
    pub failed: AtomicU64,
    /// Writes that may or may not have been made.
    pub unsure: AtomicU64,
}
