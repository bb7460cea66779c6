//! Active expiry: each worker removes the expired entries of its share of the store, between
//! requests.

use std::convert::Infallible;
use std::time::Duration;

use forebay_store::{ExpiryShare, Garbage, UnixMillis};

use crate::node::Node;
use crate::system::clock::Instant;
use crate::upkeep::turns::{Pauses, TURN};

/// Entries that are visited between two checks of the clock.
const STEP: usize = 128;

/// The shortest and the longest timer for the next search for expired entries, in milliseconds.
const SOONEST: UnixMillis = 5;
const LATEST: UnixMillis = 100;

/// Wakes the workers if an entry dies within `interval`, the time until the next call.
pub fn notify_if_due(node: &Node, interval: Duration) {
    let left = node.store.next_death(&ExpiryShare::new(0, 1)).saturating_sub(node.clock.unix_millis());
    if left <= interval.as_millis() as UnixMillis {
        node.expiry_due.notify_waiters();
    }
}

/// Removes the expired entries of a worker's share. Never returns. `worker` is the worker's number.
pub async fn expire(node: &Node, worker: usize) -> Infallible {
    let mut work =
        Work { node, share: ExpiryShare::new(worker, node.identity.worker_threads), garbage: Garbage::default() };
    let mut pauses = Pauses::new(node, worker);
    loop {
        match work.turn() {
            true => pauses.pause().await,
            false => match work.pause() {
                Some(pause) => tokio::time::sleep(pause).await,
                None => node.expiry_due.notified().await,
            },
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
        let of_replicas = node.time_of_replicas(now);
        let time_of = |slot| if node.roles.get(slot).owns() { now } else { of_replicas };
        loop {
            let step = node.store.expire_step_by(share, now, &time_of, STEP, garbage);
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

    /// The time until the next turn, if there is nothing to do now. `None` if no entry dies soon:
    /// the worker then sleeps until [`notify_if_due`] wakes it.
    fn pause(&self) -> Option<Duration> {
        let left = self.node.store.next_death(&self.share).saturating_sub(self.node.clock.unix_millis());
        (left <= LATEST).then(|| Duration::from_millis(left.max(SOONEST) as u64))
    }
}

fn since(node: &Node, began: Instant) -> Duration {
    node.clock.between(began, node.clock.instant())
}
