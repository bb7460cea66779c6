//! Eviction by a background task. It is needed if entries use more memory than they may, and no
//! client writes.
//!
//! This happens after `CONFIG SET maxmemory` with a lower limit. It also happens if resident memory
//! exceeds `maxmemory`, because entries may then use only a part of `maxmemory`
//! ([`resident`](super::resident)).
//!
//! The housekeeping thread notices that memory is short. The first worker evicts entries between
//! requests. Requests that need memory evict entries themselves (`engine/gates.rs`).

use std::convert::Infallible;

use forebay_store::{EvictStep, UnixMillis};

use crate::cluster::replication::Evictions;
use crate::node::Node;
use crate::node::memory;
use crate::upkeep::turns::{FIRST_WORKER, Pauses, TURN};

/// Entries that are evicted between two checks of the clock.
const STEP: usize = 16;

/// Wakes the first worker if more memory is allocated than allowed.
pub fn notify_if_short(node: &Node) {
    if is_short(node) {
        node.eviction_needed.notify_one();
    }
}

/// Evicts entries whenever memory is short. Never returns.
pub async fn evict(node: &Node) -> Infallible {
    let mut pauses = Pauses::new(node, FIRST_WORKER);
    loop {
        node.eviction_needed.notified().await;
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

fn is_short(node: &Node) -> bool {
    node.settings.memory_budget().is_some_and(|budget| memory::used() > budget)
}

/// Evicts up to `budget` entries. If this node owns the slot of an evicted entry, it sends the
/// removal to the slot's replicas.
pub fn step(node: &Node, now: UnixMillis, budget: usize) -> EvictStep {
    match node.member() {
        None => node.store.evict_step(now, budget, &mut rand::random::<u64>),
        Some(member) => {
            let mut evictions = Evictions { node, replication: &member.replication };
            node.store.evict_step_with(now, budget, &mut rand::random::<u64>, &mut evictions)
        }
    }
}
