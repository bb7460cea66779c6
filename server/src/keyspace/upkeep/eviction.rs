//! Evicts entries when they use more memory than they may.
//!
//! Requests that need memory evict entries themselves (`engine/gates.rs`). A background task is
//! needed if no client writes: after `CONFIG SET maxmemory` with a lower limit, or if resident
//! memory exceeds `maxmemory` ([`resident`](super::resident)). The housekeeping thread notices that
//! memory is short, and the first worker evicts entries between requests.
//!
//! In a cluster, the owner of a slot chooses the entries, and sends their removal to the replicas.
//! [`shares`] decides which owner's turn it is.
//!
//! [`shares`]: mod@shares

mod shares;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use forebay_cluster::NodeNumber;
use forebay_store::{EvictStep, EvictionObserver, EvictionScope, UnixMillis};
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;
use tokio::sync::Notify;
use tracing::warn;

use super::{Upkeep, buffers};
use crate::base::events::Classes;
use crate::base::log_limit::LogLimit;
use crate::base::{budget, memory, stall};
use crate::core::turns::{FIRST_WORKER, Pauses, TIME_SLICE};
use crate::replication::{MemoryPressure, Replication};

/// The state of a node's evictions.
#[derive(Default)]
pub struct Evictions {
    /// Notified when memory is short.
    needed: Notify,
    /// Lock order: this lock, then a shard's.
    shares: Mutex<Shares>,
    /// True if the last request that has evicted could not make room.
    pub(super) has_failed: AtomicBool,
    losses: LogLimit<1>,
    /// The last time at which clients' keys left no room for a loaded value.
    pub crowded_out_at: Mutex<Option<Instant>>,
    pub(super) crowding: LogLimit<1>,
}

/// The owners that should evict, according to their shares of this node's memory.
#[derive(Default)]
pub(crate) struct Shares {
    counted_at: UnixMillis,
    /// The peers that should evict.
    pub(crate) peers: SmallVec<NodeNumber, 4>,
    /// True if this node should evict its own entries.
    is_own_turn: bool,
    /// True if this node owns entries that it may evict.
    has_own: bool,
}

/// Entries that are evicted between two checks of the clock.
const STEP: usize = 16;

/// While a node waits for the evictions of other owners, it may exceed its budget by one part in
/// this many. Beyond that, it evicts its own entries, and then those of its replicas.
const SLACK: u64 = 32;

/// The most entries that an owner evicts for one report of a replica. The replica reports again.
const MOST_FOR_A_PEER: usize = 1024;

/// Wakes the first worker if more memory is allocated than allowed.
pub fn notify_if_short(upkeep: &Upkeep) {
    if is_short(upkeep) {
        upkeep.evictions.needed.notify_one();
    }
}

/// Evicts entries whenever memory is short.
pub async fn evict(upkeep: &Upkeep) -> ! {
    let mut pauses = Pauses::new(&upkeep.core, FIRST_WORKER);
    loop {
        upkeep.evictions.needed.notified().await;
        while turn(upkeep) {
            pauses.pause().await;
        }
    }
}

/// Evicts for one turn. Returns true if there is more to do.
fn turn(upkeep: &Upkeep) -> bool {
    let now = upkeep.core.clock.unix_millis();
    if upkeep.core.is_upkeep_paused(now) {
        return false;
    }
    let began = upkeep.core.clock.instant();
    while is_short(upkeep) {
        let step = step(upkeep, now, STEP, EvictionScope::All);
        if step.evicted == 0 {
            return false;
        }
        if upkeep.core.clock.between(began, upkeep.core.clock.instant()) >= TIME_SLICE {
            return true;
        }
    }
    false
}

/// The allocated bytes, without those that a save or a transfer is about to free. An entry that is
/// evicted during a save stays in memory until it is written.
pub(super) fn used(upkeep: &Upkeep) -> u64 {
    memory::used()
        .saturating_sub((upkeep.core.store.snapshot_bytes() + budget::for_transfers()) as u64 + superseded(upkeep))
}

/// The bytes of the values that full syncs are about to replace.
pub fn superseded(upkeep: &Upkeep) -> u64 {
    upkeep.core.member().map_or(0, |member| member.replication.superseded_bytes())
}

fn is_short(upkeep: &Upkeep) -> bool {
    let now = upkeep.core.clock.unix_millis();
    upkeep
        .core
        .settings
        .memory_budget()
        .is_some_and(|budget| used(upkeep) > budget && used(upkeep) > mark(upkeep, budget, now))
}

/// The allocated bytes above which this node evicts entries itself. Call it only if they exceed
/// `budget`, because it asks other owners to evict.
pub fn mark(upkeep: &Upkeep, budget: u64, now: UnixMillis) -> u64 {
    match shares(upkeep, now) {
        Some(shares) if !shares.is_own_turn => budget + budget / SLACK,
        _ => budget,
    }
}

/// Evicts up to `entries` entries, to make room on this node. They are also within `widest`.
pub fn step(upkeep: &Upkeep, now: UnixMillis, entries: usize, widest: EvictionScope) -> EvictStep {
    let (scope, widest) = (scope(upkeep).min(widest), upkeep.core.eviction_limit().min(widest));
    if buffers_make_room(upkeep, scope, now) {
        return EvictStep::default();
    }
    let has_own = shares(upkeep, now).is_none_or(|shares| shares.has_own || shares.peers.is_empty());
    let serves = |slot| upkeep.core.roles.get(slot).serves();
    let mut step = if has_own { evict_from(upkeep, serves, scope, now, entries) } else { EvictStep::default() };
    let has_waited_enough =
        || upkeep.core.settings.memory_budget().is_some_and(|budget| used(upkeep) > budget + budget / SLACK);
    if step.evicted == 0 && !step.exhausted && has_waited_enough() {
        // The owners are too slow.
        step = evict_from(upkeep, |_| true, scope, now, entries);
    }
    if step.evicted == 0 && scope == EvictionScope::Loaded && scope < widest && (step.exhausted || has_waited_enough())
    {
        // Another thread has evicted the last loaded entry, or a save holds it.
        step = evict_from(upkeep, serves, widest, now, entries);
    }
    step
}

/// The memory that `owner` should free on this node by evicting its entries.
pub fn shortage(upkeep: &Upkeep, owner: NodeNumber) -> Option<MemoryPressure> {
    let excess = used(upkeep).checked_sub(upkeep.core.settings.memory_budget()?)?;
    let now = upkeep.core.clock.unix_millis();
    if upkeep.core.is_upkeep_paused(now) || buffers_make_room(upkeep, scope(upkeep), now) {
        return None;
    }
    // The changes of other owners fill this node's memory even if it has no clients.
    notify_if_short(upkeep);
    let shares = shares(upkeep, now).filter(|shares| shares.peers.contains(&owner))?;
    Some(MemoryPressure { bytes: excess / shares::owners(&shares), scope: scope(upkeep) })
}

/// Evicts entries of this node's slots of which `peer` has replicas, to end the peer's shortage.
pub fn relieve(upkeep: &Upkeep, peer: NodeNumber, shortage: MemoryPressure) {
    let (topology, now) = (upkeep.core.topology.load(), upkeep.core.clock.unix_millis());
    let is_stored_there =
        |slot| topology.replicas(slot).chain(topology.syncing(slot)).any(|other| other.number == peer);
    let may_evict = |slot| upkeep.core.roles.get(slot).serves() && is_stored_there(slot);
    let (mut entries, mut bytes) = (0, 0);
    while bytes < shortage.bytes && entries < MOST_FOR_A_PEER {
        // The entries may be large, so the steps begin small.
        let step = evict_from(upkeep, may_evict, shortage.scope, now, entries.clamp(1, STEP));
        if step.evicted == 0 {
            return;
        }
        entries += step.evicted;
        bytes += step.bytes as u64;
    }
}

/// Cuts the node's own buffers down, unless loaded entries can go first. True if there is room then.
fn buffers_make_room(upkeep: &Upkeep, scope: EvictionScope, now: UnixMillis) -> bool {
    if scope != EvictionScope::All && upkeep.core.store.has_loaded_entries() {
        return false;
    }
    buffers::give_way(upkeep, now);
    upkeep.core.settings.memory_budget().is_none_or(|budget| used(upkeep) <= budget)
}

fn scope(upkeep: &Upkeep) -> EvictionScope {
    let index = if upkeep.cache.has_parts() { upkeep.cache.freshness.parts.bytes() } else { 0 };
    let of_policy = upkeep.core.store.eviction_scope(upkeep.core.settings.maxmemory.load(Relaxed), index);
    of_policy.min(upkeep.core.eviction_limit())
}

/// The owners' recent shares of this node's memory. `None` if the node has no peers.
fn shares(upkeep: &Upkeep, now: UnixMillis) -> Option<MutexGuard<'_, Shares>> {
    let member = upkeep.core.member().filter(|_| !upkeep.core.topology.load().is_alone())?;
    // Its holder may be waiting for the locks of a long script.
    let mut shares = loop {
        match upkeep.evictions.shares.try_lock_for(TIME_SLICE) {
            Some(shares) => break shares,
            None => stall::serve_others(),
        }
    };
    if shares::is_outdated(&shares, now) {
        *shares = shares::count(upkeep, scope(upkeep), upkeep.core.clock.unix_millis());
        if !shares.peers.is_empty() {
            member.replication.report_shortage();
        }
    }
    Some(shares)
}

fn evict_from(
    upkeep: &Upkeep,
    may_evict: impl Fn(u16) -> bool,
    scope: EvictionScope,
    now: UnixMillis,
    entries: usize,
) -> EvictStep {
    let mut observer =
        Observer { may_evict, upkeep, replication: upkeep.core.member().map(|member| &*member.replication) };
    let step = upkeep.core.store.evict_step_with(scope, now, entries, &mut rand::random::<u64>, &mut observer);
    if step.persistent > 0 && upkeep.evictions.losses.allows(Instant::now()) {
        warn!(
            policy = %upkeep.core.store.settings().policy(),
            "memory is short, so keys are evicted that have no ttl and cannot be loaded again, such as jobs or counters. \
             To keep them, raise --maxmemory, or set --maxmemory-policy to volatile-lrfu"
        );
    }
    step
}

/// Limits evictions to some slots, and sends them to the replicas and to subscribers.
struct Observer<'n, F> {
    may_evict: F,
    upkeep: &'n Upkeep,
    replication: Option<&'n Replication>,
}

impl<F: Fn(u16) -> bool> EvictionObserver for Observer<'_, F> {
    fn may_evict(&self, slot: u16) -> bool {
        (self.may_evict)(slot)
    }

    fn evicted(&mut self, slot: u16, db: u16, key: &[u8]) {
        if let Some(replication) = self.replication {
            replication.record_eviction(slot, db, key);
        }
        if self.upkeep.pubsub.channels.classes().contains(Classes::EVICTED) && self.upkeep.core.roles.get(slot).owns() {
            self.upkeep.pubsub.channels.notify(Classes::EVICTED, "evicted", db, key);
        }
    }
}
