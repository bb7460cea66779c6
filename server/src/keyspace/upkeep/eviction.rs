//! Evicts entries when their [`Pool`] is full.
//!
//! Requests that need memory evict entries themselves ([`room`](super::room)). A background task is
//! needed if no client writes: after `CONFIG SET maxmemory` with a lower limit, or if resident
//! memory exceeds `maxmemory` ([`resident`](super::resident)). The housekeeping thread notices that
//! memory is short, and the first worker evicts entries between requests.
//!
//! In a cluster, the owner of a slot chooses the entries, and sends their removal to the replicas.
//! [`shares`] decides which owner's turn it is. A node that restores keys or gets a sync asks no
//! other owner to evict.
//!
//! [`shares`]: mod@shares

mod shares;

use std::sync::atomic::AtomicBool;
use std::time::Instant;

use forebay_cluster::{NodeNumber, levels};
use forebay_store::{EvictStep, EvictionObserver, EvictionScope, UnixMillis};
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;
use tokio::sync::Notify;
use tracing::warn;

use super::{Upkeep, reserve};
use crate::base::events::Classes;
use crate::base::log_limit::LogLimit;
use crate::base::{memory, stall};
use crate::core::turns::{FIRST_WORKER, Pauses, TIME_SLICE};
use crate::replication::{MemoryPressure, Replication};

/// The two kinds of entries. Each has a limit of its own, and makes room only for its own kind.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pool {
    /// Clients' keys. Only their own bytes count for their [limit](crate::core::key_limit).
    Keys,
    /// Loaded entries. They get the memory that is free, so all allocated bytes count.
    Loaded,
}

/// The state of a node's evictions.
#[derive(Default)]
pub struct Evictions {
    /// Notified when memory is short.
    needed: Notify,
    /// For each pool. Lock order: this lock, then a shard's.
    shares: [Mutex<Shares>; 2],
    /// True if the last request that has evicted keys could not make room.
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

/// While a node waits for the evictions of other owners, it may exceed a limit by one part in
/// this many. Beyond that, it evicts its own entries, and then those of its replicas.
const SLACK: u64 = 32;

/// The most entries that an owner evicts for one report of a replica. The replica reports again.
const MOST_FOR_A_PEER: usize = 1024;

impl Pool {
    const ALL: [Pool; 2] = [Pool::Keys, Pool::Loaded];

    /// The bytes that count for the limit.
    pub(super) fn used(self, upkeep: &Upkeep) -> u64 {
        match self {
            Pool::Keys => upkeep.core.key_bytes(),
            Pool::Loaded => memory::used(),
        }
    }

    pub(super) fn limit(self, upkeep: &Upkeep) -> u64 {
        let settings = &upkeep.core.settings;
        match self {
            Pool::Keys => settings.key_limit.bytes(),
            Pool::Loaded => settings.memory_budget().unwrap_or(u64::MAX),
        }
    }

    /// The entries among which an eviction chooses at present. `None` if there are none.
    fn scope(self, upkeep: &Upkeep) -> Option<EvictionScope> {
        let scope = match self {
            Pool::Keys => upkeep.core.key_scope(),
            Pool::Loaded => Some(EvictionScope::Loaded),
        };
        scope.filter(|scope| upkeep.core.store.bytes(*scope) > 0)
    }

    /// True if the pool exceeds its limit, and has entries to evict.
    fn is_full(self, upkeep: &Upkeep) -> bool {
        self.used(upkeep) > self.limit(upkeep) && self.scope(upkeep).is_some()
    }

    /// The used bytes up to which this node waits for the evictions of other owners.
    fn tolerated(self, upkeep: &Upkeep) -> u64 {
        let limit = self.limit(upkeep);
        // The buffers of a sync would otherwise cost the entries that it brings.
        let is_syncing = self == Pool::Loaded && upkeep.core.settings.key_limit.is_syncing();
        limit.saturating_add(if is_syncing { reserve::headroom(limit) / 2 } else { limit / SLACK })
    }
}

/// Wakes the first worker if a pool is full.
pub fn notify_if_short(upkeep: &Upkeep) {
    if Pool::ALL.into_iter().any(|pool| is_short(upkeep, pool)) {
        upkeep.evictions.needed.notify_one();
    }
}

/// Evicts entries whenever memory is short.
pub async fn evict(upkeep: &Upkeep) -> ! {
    let mut pauses = Pauses::new(&upkeep.core, FIRST_WORKER);
    loop {
        upkeep.evictions.needed.notified().await;
        while Pool::ALL.map(|pool| turn(upkeep, pool)).contains(&true) {
            pauses.pause().await;
        }
    }
}

/// Evicts for one turn. Returns true if there is more to do.
fn turn(upkeep: &Upkeep, pool: Pool) -> bool {
    let now = upkeep.core.clock.unix_millis();
    if upkeep.core.is_upkeep_paused(now) {
        return false;
    }
    let began = upkeep.core.clock.instant();
    while is_short(upkeep, pool) {
        let step = step(upkeep, pool, now, STEP);
        if step.evicted == 0 {
            return false;
        }
        if upkeep.core.clock.between(began, upkeep.core.clock.instant()) >= TIME_SLICE {
            return true;
        }
    }
    false
}

fn is_short(upkeep: &Upkeep, pool: Pool) -> bool {
    pool.is_full(upkeep) && pool.used(upkeep) > mark(upkeep, pool, upkeep.core.clock.unix_millis())
}

/// The used bytes above which this node evicts entries itself. Call it only if they exceed the
/// pool's limit, because it asks other owners to evict.
pub(super) fn mark(upkeep: &Upkeep, pool: Pool, now: UnixMillis) -> u64 {
    match shares(upkeep, pool, now) {
        Some(shares) if !shares.is_own_turn || upkeep.core.settings.key_limit.is_syncing() => pool.tolerated(upkeep),
        _ => pool.limit(upkeep),
    }
}

/// Evicts up to `entries` entries of the pool, to make room on this node.
pub(super) fn step(upkeep: &Upkeep, pool: Pool, now: UnixMillis, entries: usize) -> EvictStep {
    let Some(scope) = pool.scope(upkeep) else { return EvictStep { exhausted: true, ..EvictStep::default() } };
    let has_own = shares(upkeep, pool, now).is_none_or(|shares| shares.has_own || shares.peers.is_empty());
    let serves = |slot| upkeep.core.roles.get(slot).serves();
    let step = if has_own { evict_from(upkeep, serves, scope, now, entries) } else { EvictStep::default() };
    if step.evicted == 0 && !step.exhausted && pool.used(upkeep) > pool.tolerated(upkeep) {
        // The owners are too slow.
        return evict_from(upkeep, |_| true, scope, now, entries);
    }
    step
}

/// Evicts up to `entries` loaded entries without waiting for their owners. False if it has found none.
pub(super) fn drop_loaded(upkeep: &Upkeep, now: UnixMillis, entries: usize) -> bool {
    let serves = |slot| upkeep.core.roles.get(slot).serves();
    let evicts = |may_evict: &dyn Fn(u16) -> bool| {
        evict_from(upkeep, may_evict, EvictionScope::Loaded, now, entries).evicted > 0
    };
    evicts(&serves) || evicts(&|_| true)
}

/// The memory that `owner` should free on this node by evicting its entries.
pub fn shortage(upkeep: &Upkeep, owner: NodeNumber) -> Option<MemoryPressure> {
    Pool::ALL.into_iter().filter(|pool| pool.is_full(upkeep)).find_map(|pool| {
        let now = upkeep.core.clock.unix_millis();
        if upkeep.core.is_upkeep_paused(now) {
            return None;
        }
        // The changes of other owners fill this node's memory even if it has no clients.
        notify_if_short(upkeep);
        let is_asked = |shares: &MutexGuard<'_, Shares>| shares.peers.contains(&owner);
        let shares =
            shares(upkeep, pool, now).filter(is_asked).filter(|_| !upkeep.core.settings.key_limit.is_syncing())?;
        let excess = pool.used(upkeep).checked_sub(pool.limit(upkeep))?;
        Some(MemoryPressure { bytes: excess / shares::owners(&shares), scope: pool.scope(upkeep)? })
    })
}

/// Evicts entries of this node's slots of which `peer` has replicas, to end the peer's shortage.
pub fn relieve(upkeep: &Upkeep, peer: NodeNumber, shortage: MemoryPressure) {
    let (topology, now) = (upkeep.core.topology.load(), upkeep.core.clock.unix_millis());
    let is_stored_there =
        |slot| topology.replicas(slot).chain(topology.syncing(slot)).any(|other| other.number == peer);
    let may_evict = |slot| upkeep.core.roles.get(slot).serves() && is_stored_there(slot);
    let has_pools = upkeep.core.member().is_some_and(|member| member.has_level(levels::KEY_SHARE));
    let scope =
        if has_pools || !upkeep.core.store.has_loaded_entries() { shortage.scope } else { EvictionScope::Loaded };
    let (mut entries, mut bytes) = (0, 0);
    while bytes < shortage.bytes && entries < MOST_FOR_A_PEER {
        // The entries may be large, so the steps begin small.
        let step = evict_from(upkeep, may_evict, scope, now, entries.clamp(1, STEP));
        if step.evicted == 0 {
            return;
        }
        entries += step.evicted;
        bytes += step.bytes as u64;
    }
}

/// The owners' recent shares of the pool. `None` if the node has no peers, or nothing to evict.
fn shares(upkeep: &Upkeep, pool: Pool, now: UnixMillis) -> Option<MutexGuard<'_, Shares>> {
    let scope = pool.scope(upkeep)?;
    let member = upkeep.core.member().filter(|_| !upkeep.core.topology.load().is_alone())?;
    // Its holder may be waiting for the locks of a long script.
    let mut shares = loop {
        match upkeep.evictions.shares[pool as usize].try_lock_for(TIME_SLICE) {
            Some(shares) => break shares,
            None => stall::serve_others(),
        }
    };
    if shares::is_outdated(&shares, now) {
        *shares = shares::count(upkeep, scope, upkeep.core.clock.unix_millis());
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
    if scope != EvictionScope::Loaded && step.evicted > 0 {
        upkeep.core.settings.key_limit.note_eviction(step.bytes as u64);
    }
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
