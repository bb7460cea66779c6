//! Loads from the origin. A *flight* is the load of one key, which all requests for that key wait
//! for (singleflight). The key's *group*, which the configuration defines, has the query.
//!
//! A flight has one or more rounds. Each round takes a *fence* for the key, queries the origin, and
//! stores the value if the fence is still valid. A client's write of the key makes the fence
//! invalid. This voids the round, and its value is not stored. A value that lacks a known change of
//! the database voids its round, too.
//!
//! Invariants, each with the code that ensures it:
//!
//! - *At most one flight per key.* [`FlightBatch::join_or_start`] inserts the flight into the map
//!   under the map entry's lock.
//! - *No load for a value that the store has.* A request finds a key missing, and the flight that
//!   loads it may end before the request looks for a flight. So a new flight checks the store once
//!   more before it queries the origin, and a flight fills the store before it leaves the map.
//! - *No load replaces a client's write.* Each round checks the store under the same lock under
//!   which it takes its fence ([`Inner::begin_load`]). So it sees earlier writes, and later writes
//!   void the round.
//! - *No request gets a value that lacks an earlier write.* A write is earlier if this node knew of
//!   it when the request joined the flight. A load that may lack such a write is voided. A voided
//!   load is repeated, and [`Flight::round`] rises before the new round takes its fence.
//!   If the last round is voided, too, its result may be used by requests that joined in an earlier
//!   round, because the last load began after they had joined. A request that joined in the last
//!   round starts over. So does a request that joined after the value was accepted ([`CLOSED`]),
//!   because a later write no longer voids the load.
//! - *No client reads a new value while a replica that can be promoted has an older one.* A load
//!   begins with a missing key, so the replicas were sent its removal, or never had it. An early
//!   refresh, which loads an entry again before it expires, removes the old entry as soon as the
//!   origin has answered. The loaded value is stored only after these replicas have applied the
//!   removal ([`Inner::is_gone_on_replicas`]). For a missing key, this usually holds before
//!   the origin answers. So if the owner dies afterwards, its successor has no older value.
//! - *No value that a replaced group has loaded is stored or returned.* A change of the groups
//!   first replaces all of them at once. Then it marks each slot as needing revalidation, under its
//!   shard's lock, and checks the slot's entries ([`crate::cache::groups`]). Before a flight stores
//!   its value, it looks under that lock whether its group still serves the key. If it does, the
//!   slot can be marked only after the value is stored, so the check of the entries finds the
//!   value. If it does not, the key's present group repeats the load. A value that is used once is
//!   checked again, under the locks of the run ([`fill::use_once`]).

mod admission;
mod rounds;
mod sending;

use std::collections::HashSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use dashmap::DashMap;
use dashmap::mapref::entry::Entry;
use forebay_origin::{GroupId, LoadError, Origin};
use forebay_platform::RandomState;
use forebay_store::{Fence, Key, Presence, UnixMillis};
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio_util::task::TaskTracker;

use crate::base::error::CommandError;
use crate::cache::freshness::fill;
use crate::cache::freshness::fill::{LoadOutcome, LoadResult};
use crate::engine::ACK_TIMEOUT;
use crate::node::Node;
use crate::replication::Recorded;
use crate::writes::behind;
use admission::Admission;

/// The most flights at the same time. A request that needs another one is refused.
const MAX_FLIGHTS: usize = 100_000;

/// The most requests that may wait for flights at the same time.
const MAX_WAITING: u64 = 200_000;

/// The values that one request loads may have this share of `maxmemory`. The request holds them all
/// until it is answered, even those that are evicted meanwhile.
const SHARE_OF_REQUEST: u64 = 2;

/// The round of a flight whose value was accepted, until the flight leaves the map.
const CLOSED: u32 = u32::MAX;

/// The flights under way.
pub(in crate::engine) struct Flights {
    inner: Arc<Inner>,
}

struct Inner {
    node: Node,
    background: Handle,
    /// The flights that wait for more than their first query, and detached work.
    tracker: TaskTracker,
    by_key: DashMap<Bytes, Arc<Flight>, RandomState>,
    /// The length of `by_key`: `DashMap::len` would lock all of its shards.
    under_way: AtomicUsize,
    admission: Admission,
}

/// The load of one key, in one or more rounds.
#[derive(Default)]
pub(in crate::engine) struct Flight {
    key: Bytes,
    round: AtomicU32,
    /// True if a request has waited for the flight.
    is_awaited: AtomicBool,
    /// The time that loaded values have waited for replicas, which does not count against the load
    /// timeout. A wait that is under way counts with its whole limit.
    replica_time: Mutex<Duration>,
    outcome: OnceLock<LoadOutcome>,
    ended: Notify,
}

/// A flight that a request has joined, and waits for.
pub(in crate::engine) struct Joined {
    flight: Arc<Flight>,
    /// The round in which the request joined.
    round: u32,
}

impl Flights {
    pub(in crate::engine) fn new(node: Node, background: Handle) -> Flights {
        let (tracker, by_key, under_way) = (TaskTracker::new(), DashMap::default(), AtomicUsize::new(0));
        Flights { inner: Arc::new(Inner { node, background, tracker, by_key, under_way, admission: Admission::new() }) }
    }

    /// Waits for the flights that have a task, and for detached work. The origin waits for the
    /// other flights when it is closed.
    pub(in crate::engine) async fn close(&self) {
        self.inner.tracker.close();
        self.inner.tracker.wait().await;
    }

    /// Joins the flights of `keys`. Starts a flight for each key that has none.
    ///
    /// # Errors
    /// When the load of one of the keys has just failed (its error is in `load_results`), and when
    /// there are too many flights or waiting requests.
    pub(in crate::engine) fn join(
        &self,
        keys: &[Key<'_>],
        load_results: &[LoadResult],
        now: UnixMillis,
    ) -> Result<SmallVec<Joined, 1>, CommandError> {
        if let Some(error) = fill::failure(keys, load_results) {
            return Err(CommandError::Origin(error.reply()));
        }
        let mut flight_batch = self.flight_batch();
        // The start of a flight counts as the miss of its first request.
        let awaited = |joined: &Joined| {
            if joined.flight.is_awaited.swap(true, Relaxed) {
                self.inner.count_miss(&joined.flight.key);
            }
        };
        keys.iter().map(|key| flight_batch.join(key, now).inspect(awaited)).collect()
    }

    /// An empty batch of flights.
    pub(super) fn flight_batch(&self) -> FlightBatch<'_> {
        FlightBatch { flights: self, ready: SmallVec::new() }
    }

    /// Reloads entries that a read has found due for a refresh. No request waits for these loads.
    pub(in crate::engine) fn refresh(&self, keys: &[Key<'_>], now: UnixMillis) {
        let mut flight_batch = self.flight_batch();
        // Only the owner refreshes an entry; its replicas do not.
        for key in keys.iter().filter(|key| self.inner.node.roles.get(key.slot()).serves()) {
            if let Some(group) = self.inner.group_of(key).filter(|_| self.inner.under_way.load(Relaxed) < MAX_FLIGHTS) {
                self.inner.node.telemetry.loads.refreshed.fetch_add(1, Relaxed);
                let _joined = flight_batch.join_or_start(key, group, now, LoadReason::Refresh);
            }
        }
    }

    /// Waits for flights to end, for at most the time that a load and its replicas may take.
    pub(in crate::engine) async fn wait_for(&self, flights: SmallVec<Joined, 1>) -> SmallVec<LoadResult, 1> {
        let loads = &self.inner.node.telemetry.loads;
        loads.waiting.fetch_add(1, Relaxed);
        let _waiting = Waiting(loads);
        let limit = self.inner.node.cache.load_timeout();
        let deadline = tokio::time::Instant::now() + limit;
        let most_bytes = self.most_bytes();
        let (mut landed, mut bytes) = (SmallVec::with_capacity(flights.len()), 0);
        for joined in flights {
            let outcome = if bytes > most_bytes {
                LoadOutcome::Failed(Arc::new(LoadError::RequestTooLarge { limit: most_bytes as usize }))
            } else {
                match joined.flight.outcome_by(deadline).await {
                    Some(outcome) => joined.usable(outcome),
                    None => LoadOutcome::Failed(Arc::new(LoadError::Timeout { limit })),
                }
            };
            bytes += outcome.bytes() as u64;
            landed.push(LoadResult { key: joined.flight.key.clone(), outcome });
        }
        landed
    }

    /// True if the flights load a key that the request has not loaded yet, as when its cached keys
    /// are being evicted. False if the request already holds too many bytes.
    pub(in crate::engine) fn load_new_key(&self, flights: &[Joined], load_results: &[LoadResult]) -> bool {
        let loaded: HashSet<&Bytes> = load_results.iter().map(|result| &result.key).collect();
        let bytes: usize = load_results.iter().map(|result| result.outcome.bytes()).sum();
        bytes as u64 <= self.most_bytes() && flights.iter().any(|joined| !loaded.contains(&joined.flight.key))
    }

    fn most_bytes(&self) -> u64 {
        match self.inner.node.settings.maxmemory.load(Relaxed) / SHARE_OF_REQUEST {
            0 => u64::MAX,
            share => share,
        }
    }

    /// Runs `work` as a task of its own, which continues if the caller stops waiting. `None` if the
    /// task panicked.
    pub(in crate::engine) async fn run_detached<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        self.inner.tracker.spawn_on(work, &self.inner.background).await.ok()
    }
}

/// Flights that start when this is dropped, all together, so that the keys of one request or one
/// pipeline share queries.
pub(in crate::engine) struct FlightBatch<'f> {
    flights: &'f Flights,
    ready: SmallVec<ReadyFlight, 1>,
}

/// A flight that has not queried the origin yet.
struct ReadyFlight {
    flight: Arc<Flight>,
    group: GroupId,
    start: LoadStart,
}

/// The state when a load began, read under the lock of the key's shard.
struct LoadStart {
    fence: Fence,
    /// The records that the replicas had been sent for the slot when the load began. If the key
    /// existed before, its removal is one of them.
    replicated: Recorded,
}

impl FlightBatch<'_> {
    /// Joins the flight of `key`, or starts one.
    ///
    /// # Errors
    /// When there are too many flights or waiting requests.
    pub(in crate::engine) fn join(&mut self, key: &Key<'_>, now: UnixMillis) -> Result<Joined, CommandError> {
        let inner = &self.flights.inner;
        let waiting = inner.node.telemetry.loads.waiting.load(Relaxed);
        let full = inner.under_way.load(Relaxed) >= MAX_FLIGHTS || waiting >= MAX_WAITING;
        match inner.group_of(key) {
            // The groups were replaced and none has this key any more. The request runs again.
            None => Ok(Joined::to(&Arc::new(Flight::already_ended(key)))),
            Some(group) if !full => Ok(self.join_or_start(key, group, now, LoadReason::Missing)),
            Some(_) => Err(CommandError::text("ORIGINDOWN too many requests are already waiting for the database")),
        }
    }

    fn join_or_start(&mut self, key: &Key<'_>, group: GroupId, now: UnixMillis, reason: LoadReason) -> Joined {
        let inner = &self.flights.inner;
        let flight = match inner.by_key.entry(Bytes::copy_from_slice(key.bytes())) {
            Entry::Occupied(entry) => {
                inner.node.telemetry.loads.coalesced.fetch_add(1, Relaxed);
                return Joined::to(entry.get());
            }
            Entry::Vacant(entry) => {
                let flight = Arc::new(Flight::new(entry.key().clone()));
                entry.insert(Arc::clone(&flight));
                inner.under_way.fetch_add(1, Relaxed);
                flight
            }
        };
        // The map entry's lock is released here, because a shard's lock must never be taken under
        // it.
        let joined = Joined::to(&flight);
        if reason == LoadReason::Missing {
            inner.count_miss(key.bytes());
        }
        match inner.begin_load(key, reason, now) {
            None => inner.finish(&flight, LoadOutcome::Present),
            Some(start) => self.ready.push(ReadyFlight { flight, group, start }),
        }
        joined
    }
}

impl Drop for FlightBatch<'_> {
    fn drop(&mut self) {
        if !self.ready.is_empty() {
            self.flights.start(self.ready.drain(..));
        }
    }
}

/// The reason for a load, which decides what it may replace.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LoadReason {
    /// The key is missing. The load replaces nothing.
    Missing,
    /// The entry is due for a refresh. The load may replace a loaded value, but no client's write.
    Refresh,
}

impl Inner {
    fn group_of(&self, key: &Key<'_>) -> Option<GroupId> {
        let origin = self.node.cache.origin.as_ref()?;
        origin.group_of(key.bytes())
    }

    fn count_miss(&self, key: &[u8]) {
        if let Some(origin) = &self.node.cache.origin {
            origin.count_usage(key, |usage| &usage.misses, 1);
        }
    }

    /// The longest wait of a loaded value for replicas. As for a write, it is longer than the cluster
    /// needs to declare a silent replica down.
    fn replica_timeout(&self) -> Duration {
        let node_timeout = self.node.member().map_or(Duration::ZERO, |member| member.settings.node_timeout);
        ACK_TIMEOUT.max(2 * node_timeout).max(self.node.cache.load_timeout())
    }

    /// Begins a load. `None` if there is a value that the load must not replace, such as a pending
    /// write-behind entry, which is put back into the store.
    fn begin_load(&self, key: &Key<'_>, reason: LoadReason, now: UnixMillis) -> Option<LoadStart> {
        let mut keyspace = self.node.store.lock(key.slot(), now);
        if behind::recall(&self.node.writes, &mut keyspace, key) {
            if let Some(member) = self.node.member() {
                member.replication.record_fill(&mut keyspace, key, false);
            }
            return None;
        }
        let is_due = match reason {
            LoadReason::Missing => keyspace.presence(key) == Presence::Missing,
            LoadReason::Refresh => keyspace.peek(key).is_none_or(|entry| entry.fill().is_some()),
        };
        is_due.then(|| {
            let mut replicated = Recorded::default();
            if let Some(member) = self.node.member() {
                if matches!(reason, LoadReason::Missing) && keyspace.filled_by(key).is_none() {
                    member.replication.record_missing(key);
                }
                member.replication.seen(key.slot(), &mut replicated);
            }
            LoadStart { fence: keyspace.begin_load(key), replicated }
        })
    }

    fn origin(&self) -> &Origin {
        match &self.node.cache.origin {
            Some(origin) => origin,
            None => unreachable!("a flight loads a key of a group, and groups belong to an origin"),
        }
    }

    /// Removes the flight from the map and gives its waiting requests the result.
    fn finish(&self, flight: &Arc<Flight>, outcome: LoadOutcome) {
        self.by_key.remove(&flight.key);
        self.under_way.fetch_sub(1, Relaxed);
        flight.end(outcome);
    }
}

impl Flight {
    fn new(key: Bytes) -> Flight {
        Flight { key, ..Flight::default() }
    }

    /// Waits for the end. `None` after `deadline`, which each wait for replicas postpones.
    async fn outcome_by(&self, deadline: tokio::time::Instant) -> Option<LoadOutcome> {
        let mut postponed = deadline;
        loop {
            if let Ok(outcome) = tokio::time::timeout_at(postponed, self.ended()).await {
                return Some(outcome);
            }
            postponed = Some(deadline + *self.replica_time.lock()).filter(|later| *later > postponed)?;
        }
    }

    /// A flight that has ended without a result.
    fn already_ended(key: &Key<'_>) -> Flight {
        let flight = Flight::new(Bytes::copy_from_slice(key.bytes()));
        flight.end(LoadOutcome::Present);
        flight
    }

    fn end(&self, outcome: LoadOutcome) {
        self.outcome.get_or_init(|| outcome);
        self.ended.notify_waiters();
    }

    async fn ended(&self) -> LoadOutcome {
        loop {
            // Created before the look at the outcome, so that it misses no signal after that.
            let ended = self.ended.notified();
            match self.outcome.get() {
                Some(outcome) => return outcome.clone(),
                None => ended.await,
            }
        }
    }
}

impl Joined {
    fn to(flight: &Arc<Flight>) -> Joined {
        Joined { round: flight.round.load(Ordering::Acquire), flight: Arc::clone(flight) }
    }

    /// The result that this request may use. A request that joined in a voided round must not use
    /// that round's result.
    fn usable(&self, outcome: LoadOutcome) -> LoadOutcome {
        match outcome {
            LoadOutcome::Loaded { voided: Some(round), .. } if self.round >= round => LoadOutcome::Present,
            LoadOutcome::Loaded { .. } if self.round == CLOSED => LoadOutcome::Present,
            outcome => outcome,
        }
    }
}

/// Subtracts a request from the number of waiting requests when it is answered or its client
/// disconnects.
struct Waiting<'a>(&'a crate::base::telemetry::LoadCounts);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
    }
}
