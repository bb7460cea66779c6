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

use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use forebay_cluster::NodeNumber;
use forebay_store::{EvictStep, EvictionObserver, EvictionScope, UnixMillis};
use parking_lot::MutexGuard;
use tracing::warn;

use crate::events::Classes;
use crate::node::Node;
use crate::node::evictions::Shares;
use crate::replication::{Replication, Shortage};
use crate::system::{budget, memory, stall};
use crate::upkeep::turns::{FIRST_WORKER, Pauses, TURN};

/// Entries that are evicted between two checks of the clock.
const STEP: usize = 16;

/// While a node waits for the evictions of other owners, it may exceed its budget by one part in
/// this many. Beyond that, it evicts its own entries, and then those of its replicas.
const SLACK: u64 = 32;

/// The most entries that an owner evicts for one report of a replica. The replica reports again.
const MOST_FOR_A_PEER: usize = 1024;

/// Wakes the first worker if more memory is allocated than allowed.
pub fn notify_if_short(node: &Node) {
    if is_short(node) {
        node.evictions.needed.notify_one();
    }
}

/// Evicts entries whenever memory is short. Never returns.
pub async fn evict(node: &Node) -> Infallible {
    let mut pauses = Pauses::new(node, FIRST_WORKER);
    loop {
        node.evictions.needed.notified().await;
        while turn(node) {
            pauses.pause().await;
        }
    }
}

/// Evicts for one turn. Returns true if there is more to do.
fn turn(node: &Node) -> bool {
    let now = node.clock.unix_millis();
    if node.is_upkeep_paused(now) {
        return false;
    }
    let began = node.clock.instant();
    while is_short(node) {
        let step = step(node, now, STEP);
        if step.evicted == 0 {
            return false;
        }
        if node.clock.between(began, node.clock.instant()) >= TURN {
            return true;
        }
    }
    false
}

/// The allocated bytes, without those that a save or a transfer is about to free. An entry that is
/// evicted during a save stays in memory until it is written.
pub(super) fn used(node: &Node) -> u64 {
    memory::used().saturating_sub((node.store.snapshot_bytes() + budget::for_transfers()) as u64 + superseded(node))
}

/// The bytes of the values that full syncs are about to replace.
pub fn superseded(node: &Node) -> u64 {
    node.member().map_or(0, |member| member.replication.superseded_bytes())
}

fn is_short(node: &Node) -> bool {
    let now = node.clock.unix_millis();
    node.settings.memory_budget().is_some_and(|budget| used(node) > budget && used(node) > mark(node, budget, now))
}

/// The allocated bytes above which this node evicts entries itself. Call it only if they exceed
/// `budget`, because it asks other owners to evict.
pub fn mark(node: &Node, budget: u64, now: UnixMillis) -> u64 {
    match shares(node, now) {
        Some(shares) if !shares.is_own_turn => budget + budget / SLACK,
        _ => budget,
    }
}

/// Evicts up to `entries` entries, to make room on this node.
pub fn step(node: &Node, now: UnixMillis, entries: usize) -> EvictStep {
    let scope = scope(node);
    let has_own = shares(node, now).is_none_or(|shares| shares.has_own || shares.peers.is_empty());
    let serves = |slot| node.roles.get(slot).serves();
    let own = if has_own { evict_from(node, serves, scope, now, entries) } else { EvictStep::default() };
    let has_waited_enough = || node.settings.memory_budget().is_some_and(|budget| used(node) > budget + budget / SLACK);
    if own.evicted == 0 && !own.exhausted && has_waited_enough() {
        // The owners are too slow, or of a release that ignores shortages.
        return evict_from(node, |_| true, scope, now, entries);
    }
    own
}

/// The memory that `owner` should free on this node by evicting its entries.
pub fn shortage(node: &Node, owner: NodeNumber) -> Option<Shortage> {
    let excess = used(node).checked_sub(node.settings.memory_budget()?)?;
    let now = node.clock.unix_millis();
    if node.is_upkeep_paused(now) {
        return None;
    }
    // The changes of other owners fill this node's memory even if it has no clients.
    notify_if_short(node);
    let shares = shares(node, now).filter(|shares| shares.peers.contains(&owner))?;
    Some(Shortage { bytes: excess / shares::owners(&shares), scope: scope(node) })
}

/// Evicts entries of this node's slots of which `peer` has replicas, to end the peer's shortage.
pub fn relieve(node: &Node, peer: NodeNumber, shortage: Shortage) {
    let (topology, now) = (node.topology.load(), node.clock.unix_millis());
    let is_stored_there = |slot| topology.replicas(slot).chain(topology.syncing(slot)).any(|node| node.number == peer);
    let may_evict = |slot| node.roles.get(slot).serves() && is_stored_there(slot);
    let (mut entries, mut bytes) = (0, 0);
    while bytes < shortage.bytes && entries < MOST_FOR_A_PEER {
        // The entries may be large, so the steps begin small.
        let step = evict_from(node, may_evict, shortage.scope, now, entries.clamp(1, STEP));
        if step.evicted == 0 {
            return;
        }
        entries += step.evicted;
        bytes += step.bytes as u64;
    }
}

fn scope(node: &Node) -> EvictionScope {
    let index = if node.has_parts() { node.freshness.parts.bytes() } else { 0 };
    node.store.eviction_scope(node.settings.maxmemory.load(Relaxed), index)
}

/// The owners' recent shares of this node's memory. `None` if the node has no peers.
fn shares(node: &Node, now: UnixMillis) -> Option<MutexGuard<'_, Shares>> {
    let member = node.member().filter(|_| !node.topology.load().is_alone())?;
    // Its holder may be waiting for the locks of a long script.
    let mut shares = loop {
        match node.evictions.shares.try_lock_for(TURN) {
            Some(shares) => break shares,
            None => stall::serve_others(),
        }
    };
    if shares::is_outdated(&shares, now) {
        *shares = shares::count(node, scope(node), node.clock.unix_millis());
        if !shares.peers.is_empty() {
            member.replication.report_shortage();
        }
    }
    Some(shares)
}

fn evict_from(
    node: &Node,
    may_evict: impl Fn(u16) -> bool,
    scope: EvictionScope,
    now: UnixMillis,
    entries: usize,
) -> EvictStep {
    let mut observer = Observer { may_evict, node, replication: node.member().map(|member| &*member.replication) };
    let step = node.store.evict_step_with(scope, now, entries, &mut rand::random::<u64>, &mut observer);
    if step.persistent > 0 && node.evictions.losses.allows(Instant::now()) {
        warn!(
            policy = %node.store.settings().policy(),
            "memory is short, so keys are evicted that have no ttl and cannot be loaded again, such as jobs or counters. \
             To keep them, raise --maxmemory, or set --maxmemory-policy to noeviction"
        );
    }
    step
}

/// Limits evictions to some slots, and sends them to the replicas and to subscribers.
struct Observer<'n, F> {
    may_evict: F,
    node: &'n Node,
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
        if self.node.channels.classes().contains(Classes::EVICTED) && self.node.roles.get(slot).owns() {
            self.node.channels.notify(Classes::EVICTED, "evicted", db, key);
        }
    }
}
