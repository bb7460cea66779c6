//! Eviction by a request or a load that needs memory now.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use forebay_store::{EvictionPolicy, EvictionScope, UnixMillis};
use tracing::warn;

use super::{Upkeep, eviction, resident};
use crate::base::memory;

/// Entries that are evicted between two checks of memory. With fewer, more time would go into
/// choosing shards of this node's store and taking their locks.
const EVICTIONS_IN_A_ROW: usize = 16;

/// The most entries that one request evicts to make room for itself, which takes about a
/// millisecond. Later requests and the first worker ([`crate::keyspace::upkeep::eviction`]) evict
/// the rest.
const EVICTIONS_PER_REQUEST: usize = 1024;

/// While eviction is under way, memory may exceed `maxmemory` by one sixteenth of it before writes
/// are refused. Eviction itself needs memory at first, because it remembers evicted keys with some
/// two bytes each. Also, after a large value was stored, the entries that one request evicts may be
/// too small to make enough room.
const OVERSHOOT: u64 = 16;

/// Evicts entries until memory is below `maxmemory`, but at most [`EVICTIONS_PER_REQUEST`]. Returns
/// true if there is room.
#[inline]
pub(crate) fn make_room(upkeep: &Upkeep, now: UnixMillis) -> bool {
    match upkeep.core.settings.memory_budget() {
        None => true,
        Some(budget) => memory::used() <= budget || evict(upkeep, budget, now),
    }
}

/// As [`make_room`], for a loaded value, which is not stored if there is no room. It displaces
/// clients' keys only under a policy that treats both kinds alike.
#[inline]
pub(crate) fn make_room_for_load(upkeep: &Upkeep, now: UnixMillis) -> bool {
    upkeep
        .core
        .settings
        .memory_budget()
        .is_none_or(|budget| memory::used() <= budget || evict_for_load(upkeep, budget, now))
}

#[cold]
fn evict_for_load(upkeep: &Upkeep, budget: u64, now: UnixMillis) -> bool {
    let spares_keys = upkeep.core.store.settings().policy() == EvictionPolicy::VolatileLrfu;
    let has_room =
        evict_to_mark(upkeep, budget, now, if spares_keys { EvictionScope::Loaded } else { EvictionScope::All });
    if !has_room && !upkeep.core.store.has_loaded_entries() {
        *upkeep.evictions.crowded_out_at.lock() = Some(Instant::now());
        if upkeep.evictions.crowding.allows(Instant::now()) {
            warn!(
                "clients' keys leave no room for rows, so each read of a row queries the database: raise --maxmemory"
            );
        }
    }
    has_room
}

/// True if the last call of [`make_room`] has failed, and memory is still short. A script asks
/// this, because it cannot evict under its locks.
pub(crate) fn is_full(upkeep: &Upkeep) -> bool {
    upkeep.evictions.has_failed.load(Relaxed)
        && upkeep.core.settings.memory_budget().is_some_and(|budget| eviction::used(upkeep) > budget)
}

#[cold]
fn evict(upkeep: &Upkeep, budget: u64, now: UnixMillis) -> bool {
    let has_room = evict_to_mark(upkeep, budget, now, EvictionScope::All);
    upkeep.evictions.has_failed.store(!has_room, Relaxed);
    has_room
}

/// Evicts a little more than necessary, so that the next requests need not evict.
fn evict_to_mark(upkeep: &Upkeep, budget: u64, now: UnixMillis, widest: EvictionScope) -> bool {
    let (mut evicted, before, mark) = (0, eviction::used(upkeep), eviction::mark(upkeep, budget, now));
    while eviction::used(upkeep) > mark && evicted < EVICTIONS_PER_REQUEST {
        let step = eviction::step(upkeep, now, EVICTIONS_IN_A_ROW, widest);
        if step.evicted == 0 {
            // If evictable entries are rare, a later step finds them.
            if step.exhausted {
                return false;
            }
            break;
        }
        evicted += step.evicted;
    }
    let (limit, used) = (upkeep.core.settings.maxmemory.load(Relaxed), eviction::used(upkeep));
    if evicted > 0 {
        resident::after_eviction(upkeep, before.saturating_sub(used));
    }
    used <= limit.max(upkeep.core.settings.lowering.tolerated(used)) + limit / OVERSHOOT
}
