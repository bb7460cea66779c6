//! Eviction by a request or a load that needs memory now.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use forebay_store::UnixMillis;
use tracing::warn;

use super::eviction::Pool;
use super::{Upkeep, buffers, eviction, reserve, resident};
use crate::base::memory;

/// Entries that are evicted between two checks of memory. With fewer, more time would go into
/// choosing shards of this node's store and taking their locks.
const EVICTIONS_IN_A_ROW: usize = 16;

/// The most entries that one request evicts to make room for itself, which takes about a
/// millisecond. Later requests and the first worker ([`crate::keyspace::upkeep::eviction`]) evict
/// the rest. A write evicts more keys if it would be refused otherwise.
const EVICTIONS_PER_REQUEST: usize = 1024;

/// While eviction is under way, a pool may exceed its limit by one sixteenth of it before new entries
/// are refused. After a large value was stored, the entries that one request evicts may be too small
/// to make enough room.
const OVERSHOOT: u64 = 16;

/// True if so much memory is allocated that loaded entries must go.
#[inline]
pub(crate) fn is_tight(upkeep: &Upkeep) -> bool {
    upkeep.core.settings.reaches_memory_budget(memory::used())
}

/// Frees memory while it [is tight](is_tight): loaded entries first, and then the node's buffers.
/// Returns true if there is room for another loaded entry.
#[cold]
pub(crate) fn loosen(upkeep: &Upkeep, now: UnixMillis) -> bool {
    if upkeep.core.store.has_loaded_entries() {
        return evict_to_mark(upkeep, Pool::Loaded, now);
    }
    if reserve::is_short(upkeep) {
        buffers::give_way(upkeep, now);
    }
    false
}

/// Evicts keys until they are within their limit, or [near it](EVICTIONS_PER_REQUEST). Returns true
/// if there is room for further keys.
#[inline]
pub(crate) fn make_room_for_keys(upkeep: &Upkeep, now: UnixMillis) -> bool {
    !upkeep.core.settings.key_limit.is_check_due(upkeep.core.key_bytes()) || check_keys(upkeep, now)
}

#[cold]
fn check_keys(upkeep: &Upkeep, now: UnixMillis) -> bool {
    if upkeep.core.settings.key_limit.note_check(upkeep.core.key_bytes()) {
        resident::after_growth(upkeep);
        return true;
    }
    let has_room = evict_to_mark(upkeep, Pool::Keys, now);
    upkeep.evictions.has_failed.store(!has_room, Relaxed);
    has_room
}

/// True if the last call of [`make_room_for_keys`] has failed, and the keys still exceed their limit. A
/// script asks this, because it cannot evict under its locks.
pub(crate) fn is_full(upkeep: &Upkeep) -> bool {
    upkeep.evictions.has_failed.load(Relaxed) && Pool::Keys.used(upkeep) > Pool::Keys.limit(upkeep)
}

/// As [`make_room_for_keys`], for a loaded value, which is not stored if there is no room.
#[inline]
pub(crate) fn make_room_for_load(upkeep: &Upkeep, now: UnixMillis) -> bool {
    !is_tight(upkeep) || loosen_for_load(upkeep, now)
}

#[cold]
fn loosen_for_load(upkeep: &Upkeep, now: UnixMillis) -> bool {
    let has_room = loosen(upkeep, now);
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

/// Evicts a little more than necessary, so that the next requests need not evict.
fn evict_to_mark(upkeep: &Upkeep, pool: Pool, now: UnixMillis) -> bool {
    let (mut evicted, mut bytes, mark) = (0, 0, eviction::mark(upkeep, pool, now));
    let goes_on = |evicted| evicted < EVICTIONS_PER_REQUEST || pool == Pool::Keys && !has_room(upkeep, pool);
    while pool.used(upkeep) > mark && goes_on(evicted) {
        let step = eviction::step(upkeep, pool, now, EVICTIONS_IN_A_ROW);
        if step.evicted == 0 {
            // If evictable entries are rare, a later step finds them.
            if step.exhausted {
                return false;
            }
            break;
        }
        evicted += step.evicted;
        bytes += step.bytes as u64;
    }
    if evicted > 0 {
        resident::after_eviction(upkeep, bytes);
    }
    has_room(upkeep, pool)
}

fn has_room(upkeep: &Upkeep, pool: Pool) -> bool {
    let (settings, used) = (&upkeep.core.settings, pool.used(upkeep));
    let limit = match pool {
        Pool::Keys => pool.limit(upkeep).max(settings.lowering.tolerated(used)),
        Pool::Loaded => settings.maxmemory.load(Relaxed),
    };
    used <= limit.saturating_add(limit / OVERSHOOT)
}
