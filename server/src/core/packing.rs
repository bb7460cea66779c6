//! Packs the busy connections of a node onto as few workers as their load needs.
//!
//! Waking a worker costs as much as a request. The more workers share a load, the more often each
//! of them runs out of requests and sleeps. So under load, frequently used connections move to the
//! *active* workers. These are the last ones, because the first worker has the background work.
//!
//! **Invariant.** *Packing does not limit a node that has free cores or remote clients.*
//!
//! 1. Ten times a second, the [`Governor`] activates enough workers for the node's CPU time, with
//!    headroom. It activates fewer only if all clients are on this machine, and other processes
//!    occupy the remaining cores. A further worker would then take its CPU time from the clients.
//! 2. A worker that falls behind activates all workers itself ([`OverloadWatch`]). So neither a
//!    surge nor a series of slow commands waits for the governor.

mod governor;

pub use governor::Governor;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

/// A worker is overloaded after it has been busy for this long. The system rarely suspends a thread
/// for longer.
const OVERLOAD_TIME: Duration = Duration::from_millis(5);

/// After a decrease of the active workers, a connection tries this many reads before it moves. A
/// request takes two. So rarely used connections, such as health checks, stay on their workers.
const READS_BEFORE_PACKING: u8 = 64;

/// This many received bytes count as one more read, so that a connection with pipelines moves sooner.
const BYTES_AS_A_READ: usize = 16;

/// The state that a node's workers, its connections and its governor share.
pub struct Packing {
    workers: usize,
    /// The number of workers that serve busy connections.
    active: AtomicUsize,
    /// False with `--threads`.
    is_automatic: bool,
    /// True once a client on another machine has connected.
    has_remote_clients: AtomicBool,
    /// False if a further worker would compete with the clients for a core.
    has_free_core: AtomicBool,
}

/// A connection's record of the last packing that it has followed.
pub struct PackingState {
    /// The number of active workers when the connection last chose its worker.
    active: u32,
    reads: u8,
}

/// Notices on a worker's thread that the worker falls behind.
pub struct OverloadWatch {
    packing: Arc<Packing>,
    /// `None` while all workers are active.
    busy_since: Option<Instant>,
}

impl Packing {
    /// All workers are active at first.
    pub fn new(workers: usize, is_automatic: bool) -> Packing {
        let (has_remote_clients, has_free_core) = (false.into(), true.into());
        Packing { workers, active: workers.into(), is_automatic, has_remote_clients, has_free_core }
    }

    #[inline]
    pub fn active(&self) -> usize {
        self.active.load(Relaxed)
    }

    /// Sets the number of active workers, for `DEBUG ACTIVE-WORKERS`. Returns false if the governor
    /// chooses it, or if there are not that many workers.
    pub fn activate(&self, active: usize) -> bool {
        let is_possible = !self.is_automatic && (1..=self.workers).contains(&active);
        if is_possible {
            self.active.store(active, Relaxed);
        }
        is_possible
    }
}

impl PackingState {
    /// The placement of a new connection, which may be on any worker.
    pub fn new(packing: &Packing, is_remote: bool) -> PackingState {
        if is_remote && !packing.has_remote_clients.load(Relaxed) {
            packing.has_remote_clients.store(true, Relaxed);
        }
        PackingState { active: packing.workers as u32, reads: 0 }
    }

    #[inline]
    pub fn count_bytes(&mut self, bytes: usize) {
        if self.reads > 0 {
            self.reads = self.reads.saturating_add(u8::try_from(bytes / BYTES_AS_A_READ).unwrap_or(u8::MAX));
        }
    }

    /// The worker for the connection with this id, once after each change of the active workers.
    /// Otherwise `None`. The connection asks before each read.
    #[inline]
    pub fn new_worker(&mut self, packing: &Packing, id: u64) -> Option<usize> {
        let active = packing.active();
        if active == self.active as usize {
            return None;
        }
        if active < self.active as usize && self.reads < READS_BEFORE_PACKING {
            self.reads += 1;
            return None;
        }
        *self = PackingState { active: active as u32, reads: 0 };
        Some(packing.workers - 1 - id as usize % active)
    }
}

impl OverloadWatch {
    pub fn new(packing: Arc<Packing>) -> OverloadWatch {
        OverloadWatch { packing, busy_since: None }
    }

    /// Begins a round of the worker's scheduler. A round with few events shows that the worker has
    /// caught up. Without a free core, only a single long round counts, because a further worker
    /// would then help only against slow commands.
    #[inline]
    pub fn begin_round(&mut self, has_few_events: bool) {
        let packing = &*self.packing;
        if packing.active() == packing.workers {
            self.busy_since = None;
        } else if has_few_events || self.busy_since.is_none() || !packing.has_free_core.load(Relaxed) {
            self.busy_since = Some(Instant::now());
        }
    }

    /// Activates all workers if this one is overloaded.
    #[inline]
    pub fn end_round(&self) {
        let packing = &*self.packing;
        if self.busy_since.is_some_and(|since| since.elapsed() > OVERLOAD_TIME) && packing.is_automatic {
            packing.active.store(packing.workers, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_packed_after_many_reads_and_unpacked_at_once() {
        let packing = Packing::new(4, false);
        let mut placement = PackingState::new(&packing, false);
        assert_eq!(placement.new_worker(&packing, 6), None);
        assert!(packing.activate(1));
        assert!((0..READS_BEFORE_PACKING).all(|_| placement.new_worker(&packing, 6).is_none()));
        assert_eq!([(); 2].map(|()| placement.new_worker(&packing, 6)), [Some(3), None]);
        assert!(packing.activate(4));
        assert_eq!([(); 2].map(|()| placement.new_worker(&packing, 6)), [Some(1), None]);
    }

    #[test]
    fn a_connection_is_packed_after_one_long_pipeline() {
        let packing = Packing::new(4, false);
        let mut placement = PackingState::new(&packing, false);
        placement.count_bytes(1 << 20);
        assert!(packing.activate(1));
        assert_eq!(placement.new_worker(&packing, 6), None, "bytes before the packing do not count");
        placement.count_bytes(1 << 20);
        assert_eq!(placement.new_worker(&packing, 6), Some(3));
    }

    #[test]
    fn a_long_round_activates_all_workers() {
        let packing = Arc::new(Packing::new(4, true));
        packing.active.store(1, Relaxed);
        let mut watch = OverloadWatch::new(Arc::clone(&packing));
        watch.begin_round(true);
        watch.busy_since = watch.busy_since.and_then(|since| since.checked_sub(2 * OVERLOAD_TIME));
        watch.end_round();
        assert_eq!(packing.active(), 4);
    }

    #[test]
    fn rounds_with_many_events_add_up_while_a_core_is_free() {
        for (has_few_events, has_free_core, adds_up) in
            [(false, true, true), (true, true, false), (false, false, false)]
        {
            let packing = Packing { active: 1.into(), has_free_core: has_free_core.into(), ..Packing::new(4, true) };
            let earlier = Instant::now().checked_sub(OVERLOAD_TIME);
            let mut watch = OverloadWatch { packing: Arc::new(packing), busy_since: earlier };
            watch.begin_round(has_few_events);
            assert_eq!(watch.busy_since == earlier, adds_up);
        }
    }
}
