//! Active expiry: each worker removes the expired entries of its share of the store, between
//! requests.

use std::time::Duration;

use forebay_store::{ExpiryShare, Garbage, UnixMillis};

use super::Upkeep;
use crate::core::turns::{Pauses, TIME_SLICE};

/// Entries that are visited between two checks of the clock.
const STEP: usize = 128;

/// The shortest and the longest timer for the next search for expired entries, in milliseconds.
const SOONEST: UnixMillis = 5;
const LATEST: UnixMillis = 100;

/// Wakes the workers if an entry dies within `interval`, the time until the next call.
pub fn notify_if_due(upkeep: &Upkeep, interval: Duration) {
    let left = upkeep.core.store.next_death(&ExpiryShare::new(0, 1)).saturating_sub(upkeep.core.clock.unix_millis());
    if left <= interval.as_millis() as UnixMillis {
        upkeep.expiry_due.notify_waiters();
    }
}

/// Removes the expired entries of a worker's share. Never returns. `worker` is the worker's number.
pub async fn expire(upkeep: &Upkeep, worker: usize) -> ! {
    let mut work = Work {
        upkeep,
        share: ExpiryShare::new(worker, upkeep.core.identity.worker_threads),
        garbage: Garbage::default(),
    };
    let mut pauses = Pauses::new(&upkeep.core, worker);
    loop {
        if work.turn() {
            pauses.pause().await;
        } else if let Some(pause) = work.pause() {
            tokio::time::sleep(pause).await;
        } else {
            upkeep.expiry_due.notified().await;
        }
    }
}

struct Work<'n> {
    upkeep: &'n Upkeep,
    share: ExpiryShare,
    garbage: Garbage,
}

impl Work<'_> {
    /// Removes expired entries for one turn. Returns true if there is more to do.
    fn turn(&mut self) -> bool {
        let Work { upkeep, share, garbage } = self;
        let now = upkeep.core.clock.unix_millis();
        if upkeep.core.expires_nothing(now) || upkeep.core.store.next_death(share) > now {
            return false;
        }
        let began = upkeep.core.clock.instant();
        let of_replicas = upkeep.core.time_of_replicas(now);
        let time_of = |slot| if upkeep.core.roles.get(slot).owns() { now } else { of_replicas };
        loop {
            let step = upkeep.core.store.expire_step_by(share, now, &time_of, STEP, garbage);
            upkeep.core.reclaimer.take_over(garbage);
            // If the reclaimer's queue is full, the garbage is freed here.
            *garbage = Garbage::default();
            let took = upkeep.core.clock.between(began, upkeep.core.clock.instant());
            if !step.more || took >= TIME_SLICE {
                upkeep.core.note_latency("expire-cycle", took, now);
                return step.more;
            }
        }
    }

    /// The time until the next turn, if there is nothing to do now. `None` if no entry dies soon:
    /// the worker then sleeps until [`notify_if_due`] wakes it.
    fn pause(&self) -> Option<Duration> {
        let left = self.upkeep.core.store.next_death(&self.share).saturating_sub(self.upkeep.core.clock.unix_millis());
        (left <= LATEST).then(|| Duration::from_millis(left.max(SOONEST) as u64))
    }
}
