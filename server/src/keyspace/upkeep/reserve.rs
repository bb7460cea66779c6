//! The memory for everything but entries: buffers, requests, replies, and results that are being built.
//!
//! **Invariant.** *The allocated bytes stay below a [ceiling], to which a container of the advised size
//! has room. No client's key is evicted or refused for that.*
//!
//! 1. Clients' keys stay within their [limit](crate::core::key_limit). Loaded entries take only the memory
//!    that is free below `maxmemory`.
//! 2. Each of the node's buffers has a [budget](crate::base::budget), and [gives way](super::buffers) above
//!    `maxmemory`.
//! 3. A large request, reply or result gets a [`Reservation`] before it allocates. If the reserve is short,
//!    it [waits](wait_for) while the node drops loaded entries, and then fails by itself. A reply
//!    from another node waits in the same way, but is then read in any case.
//! 4. A save or a transfer can hold values that have left the store. Above the ceiling, writes and replicas
//!    [wait](must_wait) until it has freed them.
//! 5. A client that does not read its replies is disconnected when another one needs their memory.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use forebay_store::{EvictionScope, UnixMillis};
use tokio::time::Instant;
use tracing::warn;

use super::{Upkeep, buffers, eviction};
use crate::base::memory;
use crate::core::key_limit::share_of;
use crate::redis::clients::{Client, Order};

/// Allocations of fewer bytes need no reservation, and a growing result renews its own in such steps.
pub const STEP: usize = 1 << 20;

/// Passing peaks may exceed `maxmemory` by one part in this many, or by [`LEAST_HEADROOM`] bytes. The
/// advised container has twice as much, and needs the rest for the binary and the allocator's holes.
const HEADROOM_PART: u64 = 8;
const LEAST_HEADROOM: u64 = 32 << 20;

/// The longest wait for memory that other requests hold.
const LONGEST_WAIT: Duration = Duration::from_secs(5);

/// The pause between two checks of a wait.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// A client that has left its replies unread for this many milliseconds may be disconnected, if they
/// have at least [`LEAST_UNREAD`] bytes.
const UNREAD_FOR: UnixMillis = 1_000;
const LEAST_UNREAD: usize = 64 << 10;

/// The loaded entries that a wait evicts before it lets other requests run.
const EVICTIONS_IN_A_ROW: usize = 256;

#[derive(Default)]
pub(super) struct Reserve {
    /// The bytes of all reservations.
    promised: AtomicU64,
    /// The requests in [`wait_for`].
    waiting: AtomicUsize,
}

/// Bytes that the holder is about to allocate. Drop it when they are allocated.
pub struct Reservation<'u> {
    reserve: &'u Reserve,
    bytes: u64,
}

/// Counts a request as waiting.
struct Waiting<'u>(&'u Reserve);

/// Reserves `bytes`, if they fit below the ceiling now. Takes no lock.
pub fn take(upkeep: &Upkeep, bytes: usize) -> Option<Reservation<'_>> {
    take_with(upkeep, bytes, 0)
}

/// As [`take`], for a caller that cannot wait. Loaded entries count as free, because the next request
/// evicts them.
pub fn take_from_loaded(upkeep: &Upkeep, bytes: usize) -> Option<Reservation<'_>> {
    take_with(upkeep, bytes, upkeep.core.store.bytes(EvictionScope::Loaded))
}

fn take_with(upkeep: &Upkeep, bytes: usize, droppable: u64) -> Option<Reservation<'_>> {
    let reservation = Reservation { reserve: &upkeep.reserve, bytes: bytes as u64 };
    let promised = upkeep.reserve.promised.fetch_add(reservation.bytes, Relaxed) + reservation.bytes;
    if (memory::used() + promised).saturating_sub(droppable) > ceiling(upkeep) {
        return None;
    }
    // The allocator may not use its empty pages for a block of this size.
    if bytes > STEP && memory::resident() + promised > ceiling(upkeep) {
        memory::give_back(reservation.bytes);
    }
    Some(reservation)
}

/// Makes room for `bytes`, and waits for memory that is about to be freed. Returns true if they fit, or
/// if there is more room than before.
pub async fn wait_for(upkeep: &Upkeep, bytes: usize) -> bool {
    let (_waiting, deadline, mut has_evicted) = (Waiting::begin(upkeep), Instant::now() + LONGEST_WAIT, false);
    while take(upkeep, bytes).is_none() {
        let now = upkeep.core.clock.unix_millis();
        let is_hopeless = upkeep.core.key_bytes() + bytes as u64 > ceiling(upkeep);
        if Instant::now() >= deadline || is_hopeless && !upkeep.core.store.has_loaded_entries() {
            return has_evicted;
        }
        if !crate::base::stall::is_on() && eviction::drop_loaded(upkeep, now, EVICTIONS_IN_A_ROW) {
            has_evicted = true;
            tokio::task::yield_now().await;
        } else {
            buffers::give_way(upkeep, now);
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
    true
}

/// Lets the replies that this node forwards [wait](wait_for) for memory. Their commands have run, so they are
/// never refused.
pub fn pace_forwarded_replies(upkeep: &Arc<Upkeep>) {
    let (Some(cluster), upkeep) = (&upkeep.core.cluster, Arc::downgrade(upkeep)) else { return };
    cluster.peers.pace_large_replies(move |bytes| {
        let upkeep = upkeep.upgrade();
        Box::pin(async move {
            if let Some(upkeep) = upkeep {
                wait_for(&upkeep, bytes).await;
            }
        })
    });
}

/// True if a write or a replica should wait, because memory is above the ceiling and is about to be freed.
/// `is_saving` is true while a save makes progress.
pub fn must_wait(upkeep: &Upkeep, is_saving: bool) -> bool {
    let is_passing = is_saving || upkeep.core.store.has_lent() || upkeep.core.reclaimer.pending() > 0;
    is_passing && is_exhausted(upkeep)
}

/// True if memory is above the ceiling.
pub fn is_exhausted(upkeep: &Upkeep) -> bool {
    memory::used() > ceiling(upkeep)
}

/// True if the node needs more than `maxmemory` even without loaded entries.
pub fn is_short(upkeep: &Upkeep) -> bool {
    let needed = memory::used().saturating_sub(upkeep.core.store.bytes(EvictionScope::Loaded));
    let maxmemory = upkeep.core.settings.maxmemory.load(Relaxed);
    maxmemory > 0 && needed > maxmemory + excess_of_keys(upkeep, maxmemory)
}

/// The periodic check: frees buffers while the reserve is short.
pub(super) fn check(upkeep: &Upkeep) {
    let now = upkeep.core.clock.unix_millis();
    if is_short(upkeep) {
        buffers::give_way(upkeep, now);
    }
    let is_needed = upkeep.reserve.waiting.load(Relaxed) > 0 || is_exhausted(upkeep);
    if is_needed && !upkeep.core.store.has_loaded_entries() {
        close_slow_readers(upkeep, now);
    }
}

/// Closes the connections with the most unread bytes: one, or as many as bring memory below the ceiling.
fn close_slow_readers(upkeep: &Upkeep, now: UnixMillis) {
    let is_slow = |client: &Client| client.unsent.stalled_for(now) >= UNREAD_FOR && client.memory() >= LEAST_UNREAD;
    let mut slow: Vec<_> = upkeep.clients.all().into_iter().filter(|client| is_slow(client)).collect();
    slow.sort_by_cached_key(|client| client.memory());
    let mut excess = memory::used().saturating_sub(ceiling(upkeep)).max(1);
    while let Some(client) = slow.pop().filter(|_| excess > 0) {
        let unread = client.memory();
        warn!(id = client.id, address = %client.peer, unread, "a connection is closed: the client does not read its replies, and memory is short");
        client.order(Order::Kill);
        excess = excess.saturating_sub(unread as u64);
    }
}

/// The most allocated bytes.
fn ceiling(upkeep: &Upkeep) -> u64 {
    match upkeep.core.settings.maxmemory.load(Relaxed) {
        0 => u64::MAX,
        limit => limit.saturating_add(headroom(limit) + excess_of_keys(upkeep, limit)),
    }
}

/// The bytes by which passing peaks may exceed this `maxmemory`.
pub(super) fn headroom(maxmemory: u64) -> u64 {
    (maxmemory / HEADROOM_PART).max(LEAST_HEADROOM)
}

/// Keys above their share take nothing from the reserve, so that they hold up no reads.
fn excess_of_keys(upkeep: &Upkeep, maxmemory: u64) -> u64 {
    upkeep.core.key_bytes().saturating_sub(share_of(maxmemory))
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.reserve.promised.fetch_sub(self.bytes, Relaxed);
    }
}

impl<'u> Waiting<'u> {
    fn begin(upkeep: &'u Upkeep) -> Waiting<'u> {
        upkeep.reserve.waiting.fetch_add(1, Relaxed);
        Waiting(&upkeep.reserve)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
    }
}
