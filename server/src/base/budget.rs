//! The shares of `maxmemory` that the node's own buffers may take.
//! Like the used memory, the limit belongs to the whole process.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

static MAXMEMORY: AtomicUsize = AtomicUsize::new(0);

/// When memory is short, a buffer keeps one part in this many of its share.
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

impl Budget {
    /// The budget in bytes, but no more than `most`.
    #[inline]
    pub fn up_to(self, most: usize) -> usize {
        match MAXMEMORY.load(Relaxed) {
            0 => most,
            limit => limit.div_ceil(self.0).min(most),
        }
    }

    /// The budget of a buffer while memory is short.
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
