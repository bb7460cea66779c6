//! Decides which owner evicts when a member of a cluster is short of memory.
//!
//! A member stores the slots of several owners, and only an owner knows which of its entries are in
//! use. If a member always evicted its own entries, their removal would also free the memory of its
//! peers. The peers would then never evict, and the member would end up with no entries of its own.
//!
//! So a member counts the bytes that it stores for each owner. The owners with the most bytes
//! per slot evict: the member itself, or peers, to which it reports its
//! [`MemoryPressure`](crate::replication::MemoryPressure). This keeps the shares of the owners in proportion to
//! their slots, even if the members have different limits.

use forebay_cluster::{SLOT_COUNT, Topology};
use forebay_store::{EvictionScope, UnixMillis};

use super::Shares;
use crate::core::roles::Role;
use crate::keyspace::upkeep::Upkeep;

/// The entries are counted again after this many milliseconds. A count visits every slot.
const LIFETIME: UnixMillis = 20;

/// A count that seems to be this many milliseconds in the future is outdated, too.
const SET_BACK: UnixMillis = 1_000;

/// An owner evicts if it has at least this part of the largest number of bytes per slot. So
/// owners with nearly equal shares evict together.
const NEARLY: f64 = 0.98;

/// The slots of one owner that this node stores, and the bytes of their evictable entries.
#[derive(Clone, Copy, Default)]
struct Share {
    slots: usize,
    bytes: usize,
}

pub(super) fn count(upkeep: &Upkeep, scope: EvictionScope, now: UnixMillis) -> Shares {
    let topology = upkeep.core.topology.load();
    let mut shares = vec![Share::default(); topology.nodes().len()];
    for slot in (0..SLOT_COUNT).filter(|slot| upkeep.core.roles.get(*slot) != Role::Away) {
        if let Some(owner) = topology.owner_index(slot) {
            shares[owner].slots += 1;
        }
    }
    upkeep.core.store.bytes_by_slot(scope, &mut |slot, bytes| {
        if let Some(owner) = topology.owner_index(slot) {
            shares[owner].bytes += bytes;
        }
    });
    of(&topology, &shares, now)
}

/// `shares` is in the order of the topology's nodes.
fn of(topology: &Topology, shares: &[Share], now: UnixMillis) -> Shares {
    let most = shares.iter().map(Share::per_slot).fold(0.0, f64::max);
    let mut result = Shares { counted_at: now, ..Shares::default() };
    for (owner, share) in topology.nodes().iter().zip(shares).filter(|(_, share)| share.bytes > 0) {
        let evicts = share.per_slot() >= most * NEARLY;
        if Some(owner.number) == topology.number_here() {
            (result.is_own_turn, result.has_own) = (evicts, true);
        } else if evicts {
            result.peers.push(owner.number);
        }
    }
    // If no peer can make room, writes must not wait for one.
    result.is_own_turn |= result.peers.is_empty();
    result
}

pub(super) fn is_outdated(shares: &Shares, now: UnixMillis) -> bool {
    // A request's time may be a little older than the count. A clock can also be set back.
    now >= shares.counted_at + LIFETIME || now < shares.counted_at - SET_BACK
}

/// The number of owners that should evict.
pub(super) fn owners(shares: &Shares) -> u64 {
    shares.peers.len() as u64 + u64::from(shares.is_own_turn)
}

impl Share {
    fn per_slot(&self) -> f64 {
        self.bytes as f64 / self.slots.max(1) as f64
    }
}
