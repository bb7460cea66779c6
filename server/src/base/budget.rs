//! The shares of `maxmemory` that the node's own buffers may take, so that they evict no client's key.
//! Like the used memory, the limit belongs to the whole process.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

static MAXMEMORY: AtomicUsize = AtomicUsize::new(0);

/// The rounds of housekeeping for which the buffers of the last transfer may still exist.
static TRANSFER_ROUNDS: AtomicUsize = AtomicUsize::new(0);
const ROUNDS_AFTER_TRANSFER: usize = 10;

/// The most bytes by which transfers may exceed the limit.
const MOST_FOR_TRANSFERS: usize = 16 << 20;

/// A buffer that gives way to clients' keys keeps one part in this many of its share.
pub const GIVING_WAY: usize = 4;

/// One part in this many of `maxmemory`.
#[derive(Clone, Copy)]
pub struct Budget(usize);

/// The index of keys by their parts.
pub const INDEX: Budget = Budget(4);

/// Writes that the database does not have yet. A record has its value twice: as the change, and
/// as the entry that reads get.
pub const PENDING_WRITES: Budget = Budget(16);

/// Each queue of changes or messages, and the table of tracked keys.
pub const QUEUE: Budget = Budget(16);

/// The latest changes of the node's own slots, and those of its replicas, for partial syncs.
pub const BACKLOG: Budget = Budget(128);

/// The replies to one pipeline that another node has forwarded.
pub const FORWARDED_REPLIES: Budget = Budget(256);

/// The texts of learned queries, and those of their candidates. A node holds a learned text a dozen times.
pub const QUERIES: Budget = Budget(256);

/// Sets the limit, or 0 for none.
pub fn set_maxmemory(bytes: u64) {
    MAXMEMORY.store(usize::try_from(bytes).unwrap_or(usize::MAX), Relaxed);
}

/// Notes a step of an export, a full sync, or the load of a snapshot.
pub fn note_transfer() {
    TRANSFER_ROUNDS.store(ROUNDS_AFTER_TRANSFER, Relaxed);
}

/// Counts a round of housekeeping.
pub fn end_round() {
    let _none_left = TRANSFER_ROUNDS.try_update(Relaxed, Relaxed, |rounds| rounds.checked_sub(1));
}

/// The bytes above the limit that cause no eviction now, so that a full node can be copied.
pub fn for_transfers() -> usize {
    if TRANSFER_ROUNDS.load(Relaxed) > 0 { QUEUE.up_to(MOST_FOR_TRANSFERS) } else { 0 }
}

impl Budget {
    /// The budget in bytes, but no more than `most`.
    #[inline]
    pub fn up_to(self, most: usize) -> usize {
        match MAXMEMORY.load(Relaxed) {
            0 => most,
            limit => limit.div_ceil(self.0).min(most),
        }
    }

    /// The budget of a buffer that gives way to clients' keys.
    pub fn reduced(self) -> Budget {
        Budget(self.0 * GIVING_WAY)
    }
}

/// The bytes, in an allocation of about their size. A vector that has grown may take twice as much,
/// and the allocator does not move a block that shrinks by less than half.
pub fn exact(bytes: Vec<u8>) -> Bytes {
    if bytes.capacity() > bytes.len() + bytes.len() / 16 { Bytes::copy_from_slice(&bytes) } else { bytes.into() }
}

/// Frees the memory of a map that a burst has left nearly empty.
pub fn shrink<K: Eq + Hash, V, S: BuildHasher>(map: &mut HashMap<K, V, S>) {
    /// A map for so few keys stays, so that a steady load does not allocate it again and again.
    const KEPT: usize = 32;
    if map.capacity() > KEPT.max(8 * map.len()) {
        map.shrink_to(2 * map.len());
    }
}
