//! Holds commits until they have taken effect, and keeps time from going back at this port.
//!
//! **Invariant.** *A read is answered from the cache only after a barrier that began after all
//! signs which the port had passed on when the read arrived.*
//!
//! 1. A *sign* is anything from which a client may learn of a commit: rows, an error, a granted
//!    lock or a notification. The port counts it before it sends it.
//! 2. After a barrier, no entry lacks a commit that was visible when the barrier began. Each
//!    barrier returns the *position* of that moment.
//! 3. A cached result can be a sign, too, because its load may have seen a commit that the feed has
//!    not reported yet. It has the position of its load, and counts unless a barrier has reached
//!    that.
//! 4. One barrier runs at a time, and serves all reads that arrived before it began. A read that
//!    would wait for more than a moment goes to Postgres.
//! 5. A barrier lasts for [`BARRIER_LIFETIME`] from its start. A commit that cannot reach a node
//!    waits for longer than that, so no port misses it, even at a node that was paused or cut off.
//! 6. Each barrier also brings the [local copies](crate::local) up to date, or else they are dropped.
//! 7. A barrier names the server whose commits it must cover, so that the nodes need no login to find it. A
//!    connection gets hits only if it leads to that server. Behind a pooler, the port cannot know that.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::Shared;
use crate::cluster::facts::PortSwitches;
use crate::cluster::{Answer, COMMAND, Urgency, number_in};
use crate::moment::Moment;

/// The longest time that a read waits for a barrier, counted from the barrier's start.
const LONGEST_WAIT: Duration = Duration::from_millis(5);

/// The same while the cluster learns at first sight, so that a test suite gets its hits on a busy
/// machine.
const LONGEST_WAIT_IN_TESTS: Duration = Duration::from_secs(1);

/// The longest wait of a commit, and the time limit of a barrier's request.
const LONGEST_COMMIT_WAIT: Duration = Duration::from_secs(1);
const BARRIER_TIMEOUT: Duration = Duration::from_secs(3);

/// The time after the start of its last barrier at which a port stops its hits. A port with readers
/// begins the next one after half of it.
pub const BARRIER_LIFETIME: Duration = Duration::from_millis(700);

/// The pause after a barrier has failed. Reads go to Postgres meanwhile.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct Freshness {
    signs: AtomicU64,
    /// The signs that a barrier has covered.
    covered: AtomicU64,
    /// The highest position of a barrier.
    position: AtomicU64,
    /// The latest start of a barrier that has passed.
    began: Moment,
    /// True if a cached read has come since the last barrier that nobody waited for.
    has_readers: AtomicBool,
    /// The server that the nodes' facts describe.
    server: Mutex<String>,
    /// True once a connection had no known server.
    has_unknown_server: AtomicBool,
    /// The barrier under way.
    running: Mutex<Option<Running>>,
    passed: Notify,
}

struct Running {
    began: Instant,
    /// The signs that waiting reads need to be covered.
    wanted: u64,
}

impl Freshness {
    /// True if a result from this position can show no commit that other entries lack.
    #[inline]
    pub(crate) fn has_reached(&self, position: u64) -> bool {
        position <= self.position.load(SeqCst)
    }

    #[inline]
    pub(crate) fn position(&self) -> u64 {
        self.position.load(SeqCst)
    }

    /// Positions of different servers cannot be compared.
    pub(crate) fn set_server(&self, server: &str) {
        server.clone_into(&mut self.server.lock());
        self.position.store(0, SeqCst);
        self.signs.fetch_add(1, SeqCst);
    }

    /// From now on, the nodes must find the server for each barrier themselves.
    pub(crate) fn note_unknown_server(&self) {
        self.has_unknown_server.store(true, SeqCst);
        self.signs.fetch_add(1, SeqCst);
    }

    fn known_server(&self) -> String {
        if self.has_unknown_server.load(SeqCst) { String::new() } else { self.server.lock().clone() }
    }

    fn pass(&self, began: Instant, signs: u64, position: u64) {
        self.began.advance_to(began);
        self.position.fetch_max(position, SeqCst);
        self.covered.fetch_max(signs, SeqCst);
        self.passed.notify_waiters();
    }
}

impl Shared {
    /// False if a read that arrives now must go to Postgres.
    #[inline]
    pub(crate) async fn await_barrier(self: &Arc<Self>, switches: PortSwitches) -> bool {
        self.is_current(switches) || Box::pin(self.await_signs(switches.learns_at_first_sight)).await
    }

    /// True if the cache may answer a read that arrives now, without a barrier.
    #[inline]
    fn is_current(self: &Arc<Self>, switches: PortSwitches) -> bool {
        let freshness = &self.freshness;
        if !freshness.has_readers.load(Relaxed) {
            freshness.has_readers.store(true, Relaxed);
        }
        let age = if switches.ignores_lifetime { Duration::ZERO } else { freshness.began.elapsed() };
        if age >= BARRIER_LIFETIME {
            freshness.signs.fetch_add(1, SeqCst);
            return false;
        }
        if age >= BARRIER_LIFETIME / 2 {
            self.request_barrier(0);
        }
        freshness.signs.load(SeqCst) <= freshness.covered.load(SeqCst) || switches.ignores_signs
    }

    /// Counts a sign. With `is_last`, the client may read next, so the barrier for that read starts
    /// now.
    #[inline]
    pub(crate) fn note_sign(self: &Arc<Self>, is_last: bool) {
        let signs = self.freshness.signs.fetch_add(1, SeqCst) + 1;
        let has_readers = &self.freshness.has_readers;
        if is_last && has_readers.load(Relaxed) && has_readers.swap(false, Relaxed) {
            self.request_barrier(signs);
        }
    }

    /// Waits briefly for a barrier after the present signs. False if the read must go to Postgres.
    async fn await_signs(self: &Arc<Self>, is_in_test: bool) -> bool {
        let (freshness, signs) = (&self.freshness, self.freshness.signs.load(SeqCst));
        let limit = if is_in_test { LONGEST_WAIT_IN_TESTS } else { LONGEST_WAIT };
        let deadline = self.request_barrier(signs) + limit;
        loop {
            let passed = freshness.passed.notified();
            if freshness.covered.load(SeqCst) >= signs {
                return true;
            }
            if Instant::now() >= deadline || tokio::time::timeout_at(deadline.into(), passed).await.is_err() {
                self.counters.late_reads.fetch_add(1, Relaxed);
                return false;
            }
        }
    }

    /// Waits until a commit is visible through all ports, for at most a second. `server` has taken it.
    pub(crate) async fn await_commit(&self, server: Option<&str>, has_migrated: bool) {
        let (signs, began) = (self.freshness.signs.load(SeqCst), Instant::now());
        if self.facts.switches().skips_commit_waits {
            return;
        }
        if self.facts.is_unreachable() {
            self.counters.unconfirmed_commits.fetch_add(1, Relaxed);
            return;
        }
        let request = [COMMAND, b"COMMIT", server.unwrap_or_default().as_bytes()];
        match self.cluster.call(&request, Urgency::Needed, LONGEST_COMMIT_WAIT, &mut Vec::new()).await {
            // The feed is behind, or has nothing to follow.
            Ok(Answer::Number(0)) => {}
            // The barrier says nothing about the signs of other connections then.
            Ok(Answer::Number(_)) if server.is_some_and(|it| it != self.freshness.known_server()) => {}
            Ok(Answer::Number(position)) => self.freshness.pass(began, signs, position),
            failed => {
                self.counters.unconfirmed_commits.fetch_add(1, Relaxed);
                if failed.is_err() {
                    self.facts.note_silence();
                }
                return;
            }
        }
        if has_migrated {
            self.texts.end_pauses();
            let _late = tokio::time::timeout_at((began + LONGEST_COMMIT_WAIT).into(), self.facts.refresh(true)).await;
        }
    }

    /// Makes sure that a barrier will cover these signs. Returns the start of the barrier under
    /// way.
    pub(crate) fn request_barrier(self: &Arc<Self>, signs: u64) -> Instant {
        let mut running = self.freshness.running.lock();
        let running = running.get_or_insert_with(|| {
            tokio::spawn(Arc::clone(self).run_barriers());
            Running { began: Instant::now(), wanted: 0 }
        });
        running.wanted = running.wanted.max(signs);
        running.began
    }

    async fn run_barriers(self: Arc<Self>) {
        let (freshness, mut reply) = (&self.freshness, Vec::new());
        loop {
            let is_passed = self.run_barrier(&mut reply).await;
            let mut running = freshness.running.lock();
            let covered = freshness.covered.load(SeqCst);
            *running = running.take().filter(|it| is_passed && it.wanted > covered);
            let Some(next) = running.as_mut() else { return };
            next.began = Instant::now();
        }
    }

    /// False if the next barrier should wait until a read asks for it.
    async fn run_barrier(&self, reply: &mut Vec<u8>) -> bool {
        let (signs, began, holder) = (self.freshness.signs.load(SeqCst), Instant::now(), self.local.holder());
        self.counters.barriers.fetch_add(1, Relaxed);
        let server = self.freshness.known_server();
        let request = [COMMAND, b"SYNC", server.as_bytes(), holder.as_ref().map_or(&[], |holder| &holder.name)];
        let request = &request[..3 + usize::from(holder.is_some())];
        match self.cluster.call(request, Urgency::Optional, BARRIER_TIMEOUT, reply).await {
            Ok(Answer::Strings(strings))
                if let mut numbers = strings.clone().map_while(number_in)
                    && let Some((position, lease)) = numbers.next().zip(numbers.next()) =>
            {
                if let Some(holder) = &holder {
                    holder.renew(began, Duration::from_millis(lease));
                }
                self.freshness.pass(began, signs, position);
                return true;
            }
            Ok(Answer::NoHolder) if let Some(holder) = &holder => {
                holder.fail();
                return true;
            }
            Ok(_) => tokio::time::sleep(RETRY_PAUSE).await,
            Err(_) => self.facts.note_silence(),
        }
        false
    }
}
