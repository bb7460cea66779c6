//! Active expiry: each worker removes the expired entries of its share of the store, between
//! requests.

use std::convert::Infallible;
use std::time::Duration;

use forebay_store::{ExpiryShare, Garbage, UnixMillis};

use crate::node::Node;
use crate::node::clock::Instant;
use crate::upkeep::turns::{Pauses, TURN};

/// Entries that are visited between two checks of the clock.
const STEP: usize = 128;

/// The shortest and the longest time until the next search for expired entries, in milliseconds.
const SOONEST: UnixMillis = 5;
const LATEST: UnixMillis = 100;

/// Removes the expired entries of a worker's share. Never returns. `worker` is the worker's number.
pub async fn expire(node: &Node, worker: usize) -> Infallible {
    let mut work =
        Work { node, share: ExpiryShare::new(worker, node.identity.worker_threads), garbage: Garbage::default() };
    let mut pauses = Pauses::new(node, worker);
    loop {
        match work.turn() {
            true => pauses.pause().await,
            false => tokio::time::sleep(work.pause()).await,
        }
    }
}

struct Work<'n> {
    node: &'n Node,
    share: ExpiryShare,
    garbage: Garbage,
}

impl Work<'_> {
    /// Removes expired entries for one turn. Returns true if there is more to do.
    fn turn(&mut self) -> bool {
        let Work { node, share, garbage } = self;
        let now = node.clock.unix_millis();
        if node.expires_nothing(now) || node.store.next_death(share) > now {
            return false;
        }
        let began = node.clock.instant();
        loop {
            let step = node.store.expire_step(share, now, STEP, garbage);
            node.reclaimer.take_over(garbage);
            // If the reclaimer's queue is full, the garbage is freed here.
            *garbage = Garbage::default();
            let took = since(node, began);
            if !step.more || took >= TURN {
                node.note_latency("expire-cycle", took, now);
                return step.more;
            }
        }
    }

    /// The time until the next turn, if there is nothing to do now.
    fn pause(&self) -> Duration {
        let left = self.node.store.next_death(&self.share).saturating_sub(self.node.clock.unix_millis());
        Duration::from_millis(left.clamp(SOONEST, LATEST) as u64)
    }
}

fn since(node: &Node, began: Instant) -> Duration {
    node.clock.between(began, node.clock.instant())
}
