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
//!    it waits for its [`MemoryTurn`] while the node drops loaded entries, and then fails by itself. A reply
//!    from another node waits in the same way, but is then read in any case.
//! 4. A save or a transfer can hold values that have left the store, and large replies can hold the keys'
//!    unused share. Above the ceiling, writes and replicas [wait](must_wait) until this memory is freed.
//! 5. A client that does not read its replies is disconnected when another one needs their memory.
//! 6. The allocator's holes lower the ceiling, and it returns its empty pages before resident memory passes it.

mod queue;

pub use queue::MemoryTicket;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::time::Duration;

use forebay_store::{EvictionScope, UnixMillis};
use tokio::time::Instant;
use tracing::warn;

use self::queue::Queue;
use super::{Upkeep, buffers, eviction};
use crate::base::log_limit::LogLimit;
use crate::base::memory::{self, Resident};
use crate::core::key_limit::share_of;
use crate::redis::clients::{Client, Order};

/// Allocations of fewer bytes need no reservation, and a growing result renews its own in such steps.
pub const STEP: usize = 1 << 20;

/// Passing peaks may exceed `maxmemory` by one part in this many, or by [`LEAST_HEADROOM`] bytes. The
/// advised container has twice as much, and needs the rest for the binary and the allocator's holes.
const HEADROOM_PART: u64 = 8;
const LEAST_HEADROOM: u64 = 32 << 20;

/// A request that cannot wait may exceed the ceiling by one part in this many of the headroom.
const URGENT_PART: u64 = 4;

/// The longest wait during which no earlier request gets its memory.
const LONGEST_WAIT: Duration = Duration::from_secs(5);

/// The longest wait of a forwarded reply. It is shorter, because a request at the owner may be waiting for the
/// memory that the reply holds there.
const LONGEST_LINK_WAIT: Duration = Duration::from_secs(2);

/// The pause between two checks of a wait.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// A client that has left its replies unread for this many milliseconds may be disconnected, if they
/// have at least [`LEAST_UNREAD`] bytes.
const UNREAD_FOR: UnixMillis = 1_000;
const LEAST_UNREAD: usize = 64 << 10;

/// If writes have waited during this many periodic checks, a large reply costs its connection, even if the
/// client reads a little of it now and then.
const MOST_EXHAUSTED_CHECKS: u32 = 20;

/// The loaded entries that a wait evicts before it lets other requests run.
const EVICTIONS_IN_A_ROW: usize = 256;

#[derive(Default)]
pub(super) struct Reserve {
    /// The bytes of all reservations.
    promised: AtomicU64,
    /// The resident bytes that are not allocated, and that neither the allocator nor the system can take back.
    holes: AtomicU64,
    /// True while memory is short, and a large reply waits for its client.
    has_large_replies: AtomicBool,
    /// The number of periodic checks in a row that have found memory above the ceiling.
    exhausted_checks: AtomicU32,
    queue: Queue,
    warnings: LogLimit<4>,
}

/// Bytes that the holder is about to allocate. Drop it when they are allocated.
pub struct Reservation<'u> {
    reserve: &'u Reserve,
    bytes: u64,
}

/// A request's place among those that wait for memory. Keep it until the request has allocated.
pub struct MemoryTurn<'u> {
    upkeep: &'u Upkeep,
    ticket: MemoryTicket,
    /// True while the request keeps the order of arrival, and has got all that it has waited for.
    is_regular: bool,
}

/// Reserves `bytes` of the `total` that a request needs so far, if they fit below the ceiling now. They must
/// leave room for an earlier request, and for the keys that a sync may bring.
pub fn take(upkeep: &Upkeep, bytes: usize, total: usize, ticket: Option<MemoryTicket>) -> Option<Reservation<'_>> {
    if ticket == Some(MemoryTicket::LAST_TRY) {
        return take_below(upkeep, bytes, urgent_ceiling(upkeep));
    }
    let (core, mut kept) = (&upkeep.core, upkeep.reserve.queue.kept_from(ticket, total as u64));
    if core.settings.key_limit.is_syncing() {
        kept += share_of(core.settings.maxmemory.load(Relaxed)).saturating_sub(core.key_bytes());
    }
    take_below(upkeep, bytes, ceiling(upkeep).saturating_sub(kept))
}

/// As [`take`], for a caller that cannot wait. Loaded entries count as free, because the next request
/// evicts them.
pub fn take_from_loaded(upkeep: &Upkeep, bytes: usize) -> Option<Reservation<'_>> {
    take_below(upkeep, bytes, urgent_ceiling(upkeep).saturating_add(upkeep.core.store.bytes(EvictionScope::Loaded)))
}

fn take_below(upkeep: &Upkeep, bytes: usize, limit: u64) -> Option<Reservation<'_>> {
    let reservation = Reservation { reserve: &upkeep.reserve, bytes: bytes as u64 };
    let promised = upkeep.reserve.promised.fetch_add(reservation.bytes, Relaxed) + reservation.bytes;
    (memory::used() + promised <= limit).then_some(reservation)
}

impl<'u> MemoryTurn<'u> {
    pub fn last(upkeep: &'u Upkeep) -> MemoryTurn<'u> {
        MemoryTurn { upkeep, ticket: upkeep.reserve.queue.join_back(), is_regular: true }
    }

    fn first(upkeep: &'u Upkeep) -> MemoryTurn<'u> {
        MemoryTurn { upkeep, ticket: upkeep.reserve.queue.join_front(), is_regular: false }
    }

    /// Lets [`take`] recognize the request.
    pub fn ticket(&self) -> MemoryTicket {
        if self.is_regular { self.ticket } else { MemoryTicket::LAST_TRY }
    }

    /// Makes room for `bytes`, and waits for memory that is about to be freed.
    pub async fn wait_for(&mut self, bytes: usize) -> Option<Reservation<'u>> {
        let (upkeep, queue) = (self.upkeep, &self.upkeep.reserve.queue);
        let longest = if self.is_regular { LONGEST_WAIT } else { LONGEST_LINK_WAIT };
        let (mut progress, mut deadline) = (queue.progress(), Instant::now() + longest);
        queue.set_need(self.ticket, bytes as u64);
        loop {
            if let Some(reservation) = take(upkeep, bytes, bytes, Some(self.ticket)) {
                return Some(reservation);
            }
            if std::mem::replace(&mut progress, queue.progress()) != progress && self.is_regular {
                deadline = Instant::now() + LONGEST_WAIT;
            }
            let is_hopeless = upkeep.core.key_bytes() + bytes as u64 > ceiling_without_holes(upkeep);
            if Instant::now() >= deadline || is_hopeless && !upkeep.core.store.has_loaded_entries() {
                self.is_regular = false;
                if upkeep.reserve.warnings.allows(std::time::Instant::now()) {
                    let (used, holes) = (memory::used(), upkeep.reserve.holes.load(Relaxed));
                    warn!(bytes, used, holes, "a large request or reply has waited in vain for memory");
                }
                return take(upkeep, bytes, bytes, Some(MemoryTicket::LAST_TRY));
            }
            free_some(upkeep).await;
        }
    }
}

/// Drops some loaded entries, or else shrinks the buffers and pauses.
async fn free_some(upkeep: &Upkeep) {
    let now = upkeep.core.clock.unix_millis();
    if !crate::base::stall::is_on() && eviction::drop_loaded(upkeep, now, EVICTIONS_IN_A_ROW) {
        tokio::task::yield_now().await;
    } else {
        buffers::give_way(upkeep, now);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Lets the replies that this node forwards wait for memory. Their commands have run, so they are never
/// refused. They go first, because they hold up the link's other replies.
pub fn pace_forwarded_replies(upkeep: &Arc<Upkeep>) {
    let (Some(cluster), upkeep) = (&upkeep.core.cluster, Arc::downgrade(upkeep)) else { return };
    cluster.peers.pace_large_replies(move |bytes| {
        let upkeep = upkeep.upgrade();
        Box::pin(async move {
            if let Some(upkeep) = upkeep {
                MemoryTurn::first(&upkeep).wait_for(bytes).await;
            }
        })
    });
}

/// True if a write or a replica should wait, because memory is above the ceiling and is about to be freed.
/// `is_saving` is true while a save makes progress.
pub fn must_wait(upkeep: &Upkeep, is_saving: bool) -> bool {
    let is_passing = is_saving || upkeep.core.store.has_lent() || upkeep.core.reclaimer.pending() > 0;
    (is_passing || upkeep.reserve.has_large_replies.load(Relaxed)) && is_exhausted(upkeep)
}

/// True if memory is above the ceiling.
pub fn is_exhausted(upkeep: &Upkeep) -> bool {
    memory::used() > ceiling(upkeep)
}

/// True if the node needs more than `maxmemory` even without loaded entries.
pub fn is_short(upkeep: &Upkeep) -> bool {
    let needed = memory::used().saturating_sub(upkeep.core.store.bytes(EvictionScope::Loaded));
    let maxmemory = upkeep.core.settings.maxmemory.load(Relaxed);
    // Keys above their share don't shrink the buffers.
    maxmemory > 0 && needed > maxmemory + upkeep.core.key_bytes().saturating_sub(share_of(maxmemory))
}

/// Takes note of a periodic measurement.
pub(super) fn note_resident(upkeep: &Upkeep, resident: &Resident) {
    upkeep.reserve.holes.store(resident.program - resident.code + resident.holes, Relaxed);
    let mark = ceiling_without_holes(upkeep);
    memory::return_empty_pages_above(Some(mark).filter(|mark| resident.total > mark / 2));
}

/// The periodic check: frees buffers while the reserve is short.
pub(super) fn check(upkeep: &Upkeep) {
    let (now, reserve, is_short) = (upkeep.core.clock.unix_millis(), &upkeep.reserve, is_short(upkeep));
    if is_short {
        buffers::give_way(upkeep, now);
    }
    let has_large_replies = is_short && upkeep.clients.all().iter().any(|client| has_large_reply(client));
    reserve.has_large_replies.store(has_large_replies, Relaxed);
    let checks = if is_exhausted(upkeep) { reserve.exhausted_checks.load(Relaxed).saturating_add(1) } else { 0 };
    reserve.exhausted_checks.store(checks, Relaxed);
    if (checks > 0 || !reserve.queue.is_empty()) && !upkeep.core.store.has_loaded_entries() {
        let has_stalled =
            |client: &Client| client.unsent.stalled_for(now) >= UNREAD_FOR && client.memory() >= LEAST_UNREAD;
        close_slow_readers(upkeep, |client| {
            has_stalled(client) || checks > MOST_EXHAUSTED_CHECKS && has_large_reply(client)
        });
    }
}

fn has_large_reply(client: &Client) -> bool {
    client.unsent.bytes() >= STEP
}

/// Closes the connections with the most unread bytes: one, or as many as bring memory below the ceiling.
fn close_slow_readers(upkeep: &Upkeep, is_slow: impl Fn(&Client) -> bool) {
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

/// The most allocated bytes. Holes beyond half of the headroom count against it, but it stays at or above
/// `maxmemory`, because some holes never close.
fn ceiling(upkeep: &Upkeep) -> u64 {
    let headroom = headroom(upkeep.core.settings.maxmemory.load(Relaxed));
    let holes = upkeep.reserve.holes.load(Relaxed).saturating_sub(headroom / 2);
    ceiling_without_holes(upkeep).saturating_sub(holes.min(headroom))
}

/// The ceiling for scripts and transactions, and for a request that has waited in vain. Clients that do not
/// read can fill the ordinary one for a second.
fn urgent_ceiling(upkeep: &Upkeep) -> u64 {
    ceiling(upkeep).saturating_add(headroom(upkeep.core.settings.maxmemory.load(Relaxed)) / URGENT_PART)
}

fn ceiling_without_holes(upkeep: &Upkeep) -> u64 {
    match upkeep.core.settings.maxmemory.load(Relaxed) {
        0 => u64::MAX,
        limit => limit.max(upkeep.core.key_bytes()).saturating_add(headroom(limit)),
    }
}

/// The bytes by which passing peaks may exceed this `maxmemory`.
pub(super) fn headroom(maxmemory: u64) -> u64 {
    (maxmemory / HEADROOM_PART).max(LEAST_HEADROOM)
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.reserve.promised.fetch_sub(self.bytes, Relaxed);
    }
}

impl Drop for MemoryTurn<'_> {
    fn drop(&mut self) {
        self.upkeep.reserve.queue.leave(self.ticket, self.is_regular);
    }
}
