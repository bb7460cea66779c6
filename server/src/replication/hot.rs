//! Hot keys: other nodes cache the replies to reads that they forward often.
//!
//! When a node forwards many reads of one key, the owner grants it a *key lease* with the reply.
//! The lease allows the node to cache that reply for a fraction of a second at most. Until
//! the lease ends, the node answers the same request from its cache, without asking the owner
//! ([`copies`]). The owner counts the forwarded reads ([`sketch`]). For each hot key it knows which
//! nodes have a lease, and until when ([`grants`]). When the key changes, the owner *revokes* the
//! leases: each of these nodes drops its cached replies.
//!
//! # Why no cached reply is older than an acknowledged write
//!
//! 1. *The owner waits.* Leases are granted under the lock of the key's shard, and a change is
//!    noted in [`Grants`] under the same lock. From then until all leases of the key have ended, no
//!    new one is granted. At the owner, the replies to all writes and reads of the key wait for the
//!    same moment ([`Revocation`]). A lease ends when its node confirms that it has dropped its
//!    cached replies, or when its time is over. So no client learns of the new value while another
//!    may still get the old one.
//! 2. *A lease that arrives after its revocation is void.* When a node is asked to drop its cached
//!    replies for a key, a reply with a lease may still be on its way. So the node notes the time
//!    of the revocation, and does not cache replies that it requested before that time. A reply
//!    that it requests later was made after the change. The node compares only times of its own
//!    clock. Numbered leases would do the same, but their numbers would have to stay unique after
//!    restarts and changes of owners. The noted times take a fixed amount of memory ([`copies`]).
//! 3. *A lease ends at its node before it ends at the owner* ([`crate::replication::copy_lease`]).
//! 4. *No key lease outlives the owner's own lease of its slots.* It ends before that, and before
//!    the key's deadline. So nothing has to be done when an owner dies or is cut off: no other node
//!    becomes the owner before the old owner's lease has ended.
//! 5. *A slot moves without key leases.* Its owner first freezes the slot: from then on, requests
//!    for the slot wait. Then the owner revokes the leases of all keys of the slot. Only after that
//!    does it propose the change of owner (`app/cluster/duties.rs`).
//! 6. *Each client's requests stay in order.* A request of a pipeline is answered from the cache
//!    only if no earlier request of the same client for that key is still unanswered
//!    (`engine/batch/plan.rs`).
//! 7. *Later changes wait, too.* A revocation counts as a suspension of
//!    [read leases](crate::replication::read_leases), so the other changes of its transaction and
//!    the client's later changes inherit it. No client sees one of them, and then the cached reply.
//!
//! Commands about all keys (DBSIZE, SCAN, RANDOMKEY) wait for all revocations. SWAPDB exchanges
//! keys without reporting a change of each key, so it is refused in a cluster of several nodes.
//!
//! Lock order: the shard's lock, then that of [`Grants`].

mod copies;
pub(crate) mod grants;
pub(crate) mod message;
mod sketch;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use copies::{CachedReplies, CopiesAge, Found, Wanted};
pub use grants::{Asker, Grants, Revocation};
pub use message::answer_revocation;

/// The shortest key lease that is granted. A shorter one would save less than it costs.
const SHORTEST: Duration = Duration::from_millis(20);

/// The time after a change of a key in which no lease is granted for it. Without this pause, each
/// write of a key that is written often would wait for a revocation.
const PAUSE: Duration = Duration::from_millis(20);

/// The most keys that an owner grants leases for, and the most keys that a node caches replies for.
const MAX_KEYS: usize = 1024;

/// The longest reply that is cached, in bytes.
pub const MAX_REPLY: usize = 64 << 10;

/// The most cached replies for one key, each to a different request.
const MAX_COPIES_OF_KEY: usize = 8;

/// The most bytes of all cached replies.
const MAX_BYTES: usize = 16 << 20;

/// The hot keys of a node: the leases for its own keys, and its cached replies for other nodes'
/// keys.
#[derive(Default)]
pub struct Hot {
    pub grants: std::sync::Arc<Grants>,
    pub copies: CachedReplies,
}
