//! The rounds of a flight: each queries the origin, and stores the value if the fences accept it.
//! [`super`] has the invariants.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use forebay_origin::{GroupId, KeyKind, LoadError, Loaded, Rules, Value, WriteStrategy};
use forebay_store::{Fence, FillOutcome, Key, Keyspace, Presence, UnixMillis};

use super::admission::Candidate;
use super::{CLOSED, Flight, Inner, LoadReason, LoadStart};
use crate::base::guards::Guard;
use crate::base::memory;
use crate::cache::freshness::fill::LoadOutcome;
use crate::cache::freshness::recent::LoadFacts;
use crate::cache::freshness::{fill, parts};
use crate::keyspace::upkeep::room::make_room_for_load;
use crate::replication::Recorded;

/// The most rounds of one flight. After the last round, the waiting requests get the result even if
/// it is void, and each request decides if it may use it.
const MAX_ROUNDS: u32 = 3;

/// A flight between its start and its end. Dropping it ends the flight, even after a panic.
/// Otherwise later requests for the key would wait for ever.
pub(super) struct FlightGuard {
    inner: Arc<Inner>,
    flight: Arc<Flight>,
}

/// One round of a flight: one query.
pub(super) struct Round {
    pub(super) group: GroupId,
    pub(super) start: LoadStart,
    /// Taken just before the query was sent.
    pub(super) began: Instant,
}

/// A round whose query has returned.
struct Answered {
    group: GroupId,
    fence: Fence,
    loaded: Loaded,
    began: Instant,
    /// The result of [`Inner::is_gone_on_replicas`].
    is_gone: bool,
}

impl Inner {
    /// Loads the key again while its round was voided or its group was replaced, and the key is
    /// still missing. `outcome` is that of the first round.
    async fn later_rounds(&self, flight: &Flight, mut outcome: LoadOutcome) -> LoadOutcome {
        for round in 1..MAX_ROUNDS {
            if is_final(&outcome) {
                break;
            }
            // Store the new number before taking the new round's fence. So a request that reads the
            // old number has joined before the new load.
            flight.round.store(round, Ordering::Release);
            outcome = match self.next_round(flight).await {
                Some(next) => self.or_of_replica(flight, next, outcome),
                None => LoadOutcome::Present,
            };
        }
        outcome
    }

    /// Falls back on the voided value of a read replica if the primary has not answered, the
    /// group has `stale_if_error`, and the value lacks no change that this node remembers.
    fn or_of_replica(&self, flight: &Flight, outcome: LoadOutcome, earlier: LoadOutcome) -> LoadOutcome {
        let allows_stale =
            |group| self.origin().rules(group, &flight.key).is_some_and(|rules| rules.stale_if_error.is_some());
        let lacks_nothing = |loaded: &Loaded| {
            let (recent, slot) = (&self.node.cache.freshness.recent, self.node.key_in_db0(&flight.key).slot());
            loaded.snapshot.as_ref().is_none_or(|snapshot| recent.sees_changes(slot, &flight.key, snapshot))
        };
        match (outcome, earlier) {
            (LoadOutcome::Failed(error), LoadOutcome::Loaded { loaded, group, fill, .. })
                if error.is_unanswered() && loaded.is_of_replica() && allows_stale(group) && lacks_nothing(&loaded) =>
            {
                LoadOutcome::OfReplica { loaded, group, fill, error }
            }
            (outcome, _) => outcome,
        }
    }

    /// Runs another round, if the key still has to be loaded.
    async fn next_round(&self, flight: &Flight) -> Option<LoadOutcome> {
        let key = self.node.key_in_db0(&flight.key);
        let group = self.group_of(&key)?;
        let start = self.begin_load(&key, LoadReason::Missing, self.node.clock.unix_millis())?;
        let round = Round { group, start, began: Instant::now() };
        self.node.telemetry.loads.loads.fetch_add(1, Relaxed);
        // Ask the primary, because a lagging read replica may be the reason for another round.
        let answer = self.origin().load_at_primary(group, flight.key.clone()).await;
        Some(self.end_round(flight, round, answer).await)
    }

    /// Waits for the replicas, and then stores the answer.
    async fn end_round(&self, flight: &Flight, mut round: Round, answer: Result<Loaded, LoadError>) -> LoadOutcome {
        let answer = match answer {
            Ok(loaded) => {
                let replicated = std::mem::take(&mut round.start.replicated);
                let replicated = self.remove_old(&self.node.key_in_db0(&flight.key), round.group, replicated);
                self.is_gone_on_replicas(flight, &replicated).await.map(|is_gone| (loaded, is_gone))
            }
            Err(error) => Err(error),
        };
        self.conclude(flight, round, answer)
    }

    /// `answer` has the result of [`Inner::is_gone_on_replicas`] beside the value.
    fn conclude(&self, flight: &Flight, round: Round, answer: Result<(Loaded, bool), LoadError>) -> LoadOutcome {
        let Round { group, start: LoadStart { fence, .. }, began } = round;
        let key = self.node.key_in_db0(&flight.key);
        // The application's own keys need no database. It is asked only in case a migration has
        // changed their column's type.
        let is_own = || self.origin().groups().has_no_row(key.bytes());
        let answer =
            answer.or_else(|error| if is_own() { Ok((Loaded::absent_without_query(), true)) } else { Err(error) });
        match answer {
            Ok((loaded, is_gone)) => self.store(flight, &key, Answered { group, fence, loaded, began, is_gone }),
            Err(error) => {
                self.node.lock_slot(key.slot()).end_load(&key, &fence);
                if self.origin().rules(group, key.bytes()).is_none() {
                    // The group was replaced, so its error does not matter.
                    return LoadOutcome::Replaced;
                }
                self.node.telemetry.loads.failed.fetch_add(1, Relaxed);
                LoadOutcome::Failed(Arc::new(error))
            }
        }
    }

    /// Stores the value of a round if [`Inner::admit`] and the round's fence accept it.
    fn store(&self, flight: &Flight, key: &Key<'_>, answered: Answered) -> LoadOutcome {
        let now = self.node.clock.unix_millis();
        let Answered { group, ref fence, ref loaded, .. } = answered;
        let room = self.has_room(flight, key, loaded, now);
        let mut keyspace = self.node.store.lock(key.slot(), now);
        let group_now = match self.admit(key, &answered) {
            Ok(admitted) => admitted,
            Err(outcome) => {
                let _kept_out = keyspace.end_load(key, fence);
                return outcome;
            }
        };
        let fits = group_now.keying().is_none_or(|it| !it.has_parts()) || self.node.cache.freshness.parts.has_room();
        let has_seen_all =
            self.has_seen_all(&group_now, flight, key.slot(), LoadFacts { loaded, began: answered.began }, fits);
        let rules = fill::rules(&self.node.cache, &group_now, loaded.value.is_some(), answered.began.elapsed(), now)
            .while_exact(&group_now, loaded.value.as_ref(), answered.began.elapsed())
            .kept_if(room && fits);
        let is_other_spelling = self.is_other_spelling(&group_now, flight, loaded);
        let was_missing = keyspace.presence(key) == Presence::Missing;
        let stored = if has_seen_all && !is_other_spelling {
            fill::store(&mut keyspace, key, loaded.value.as_ref(), rules, fence)
        } else {
            if !is_other_spelling {
                self.node.cache.freshness.counts.late.fetch_add(1, Relaxed);
            }
            let _kept_out = keyspace.end_load(key, fence);
            FillOutcome::Fenced
        };
        if stored == FillOutcome::Stored {
            self.finish_load(&mut keyspace, key, loaded, rules.keeps());
            if let Some(member) = self.node.member() {
                member.replication.record_fill(&mut keyspace, key, was_missing);
            }
            flight.round.store(CLOSED, Ordering::Release);
        }
        drop(keyspace);
        let voided = (stored == FillOutcome::Fenced).then(|| flight.round.load(Relaxed));
        let is_stored = stored == FillOutcome::Stored && rules.keeps();
        let loaded = Arc::new(Loaded { is_other_spelling, ..answered.loaded });
        let is_own = is_other_spelling && self.node.cache.kind_of(key.bytes()) == Some(KeyKind::Own);
        LoadOutcome::Loaded { loaded, group, fill: rules.fill, voided, is_stored, is_own }
    }

    /// True if changes name the key in another spelling, or not at all. No fence protects its
    /// loads, so each of them counts as voided.
    fn is_other_spelling(&self, rules: &Rules, flight: &Flight, loaded: &Loaded) -> bool {
        let by_form = || rules.keying().is_some_and(|keying| keying.is_other_spelling(&rules.group, &flight.key));
        (loaded.is_other_spelling || by_form()) && self.node.guards.has(Guard::Spellings)
            || rules.is_suspended && loaded.target.is_some()
    }

    /// True if the value may take memory of the cache. Evicts for it if necessary.
    fn has_room(&self, flight: &Flight, key: &Key<'_>, loaded: &Loaded, now: UnixMillis) -> bool {
        let (value, maxmemory) = (loaded.value.as_ref(), self.node.settings.maxmemory.load(Relaxed));
        let bytes = value.map_or(0, Value::bytes) as u64;
        let candidate = Candidate { key_hash: key.hash(), bytes, is_awaited: flight.is_awaited.load(Relaxed) };
        self.admission.admits(candidate, maxmemory, memory::used) && make_room_for_load(&self.node.upkeep, now)
    }

    /// The rules of a loaded value's group, if it and this node still serve the key.
    /// Call it under the lock of the key's shard.
    ///
    /// # Errors
    /// The flight's outcome, when no request may use the value.
    fn admit(&self, key: &Key<'_>, answered: &Answered) -> Result<Rules, LoadOutcome> {
        if !answered.is_gone || !self.node.roles.get(key.slot()).serves() {
            // The slot has moved to another node. The waiting requests will be forwarded to it.
            return Err(LoadOutcome::Present);
        }
        self.origin().rules(answered.group, key.bytes()).ok_or(LoadOutcome::Replaced)
    }

    /// Removes the old entry before an early refresh is stored. This is necessary only if there are
    /// replicas, and if changes of the database invalidate the group.
    fn remove_old(&self, key: &Key<'_>, group: GroupId, mut replicated: Recorded) -> Recorded {
        let rules = || self.origin().rules(group, key.bytes());
        let is_followed = || rules().is_some_and(|rules| rules.group.change_feed().is_some());
        if let Some(member) = self.node.member().filter(|_| !replicated.is_empty() && is_followed()) {
            let mut keyspace = self.node.lock_slot(key.slot());
            if keyspace.peek(key).is_some_and(|entry| entry.fill().is_some()) {
                keyspace.discard(key);
                member.replication.record_eviction(key.slot(), key.db(), key.bytes());
                member.replication.seen(key.slot(), &mut replicated);
            }
        }
        replicated
    }

    /// Waits until no replica that can be promoted holds the key's old value. False if this node no
    /// longer owns the slot.
    ///
    /// # Errors
    /// When a replica does not answer in time, and the cluster still counts it as in sync.
    async fn is_gone_on_replicas(&self, flight: &Flight, replicated: &Recorded) -> Result<bool, LoadError> {
        let waits = !replicated.is_empty() && self.node.guards.has(Guard::Replicas);
        let Some(member) = self.node.member().filter(|_| waits) else { return Ok(true) };
        let (limit, began) = (self.replica_timeout(), tokio::time::Instant::now());
        *flight.replica_time.lock() += limit;
        let gone = tokio::time::timeout_at(began + limit, member.replication.held_by_all(replicated)).await;
        *flight.replica_time.lock() -= limit.saturating_sub(began.elapsed());
        gone.map_err(|_| LoadError::ReplicaTimeout { limit })
    }

    /// Remembers which load the key's entry came from. Called if no fence has rejected the loaded
    /// value. If the value is not kept, this removes an older entry of the key, because that entry
    /// may lack a change that the load has seen.
    fn finish_load(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>, loaded: &Loaded, is_kept: bool) {
        let recent = &self.node.cache.freshness.recent;
        if is_kept {
            recent.stored(key.slot(), key.bytes(), loaded, Instant::now());
        } else {
            recent.removed(key.slot(), key.bytes());
            if keyspace.filled_by(key).is_some() {
                keyspace.discard(key);
            }
        }
    }

    /// True if a load has seen every change of its key that was reported to this node. The node
    /// forgets old changes, so the load must also be new enough to have seen those
    /// ([`crate::cache::freshness`]). Call it under the lock of the key's shard.
    fn has_seen_all(&self, group: &Rules, flight: &Flight, slot: u16, load: LoadFacts<'_>, fits: bool) -> bool {
        let (recent, guards) = (&self.node.cache.freshness.recent, &self.node.guards);
        let now = Instant::now();
        let is_invalidated = group.group.change_feed().is_some() || group.group.write != WriteStrategy::None;
        recent.is_after_invalidations(slot, load, now)
            && (!is_invalidated || recent.admits(slot, &flight.key, load, guards, now))
            && (group.derived.is_none() || parts::admits(&self.node.cache, group, &flight.key, fits, load, now))
    }
}

impl FlightGuard {
    pub(super) fn new(inner: Arc<Inner>, flight: Arc<Flight>) -> FlightGuard {
        FlightGuard { inner, flight }
    }

    /// Runs the flight to its end, from the answer of its first round on. Without replicas, most
    /// flights end at once, and need no future.
    pub(super) fn resume(self, first: Round, answer: Result<Loaded, LoadError>) {
        if !first.start.replicated.is_empty() {
            return Arc::clone(&self.inner).run_here_first(async move {
                let outcome = self.inner.end_round(&self.flight, first, answer).await;
                self.after_first_round(outcome);
            });
        }
        let outcome = self.inner.conclude(&self.flight, first, answer.map(|loaded| (loaded, true)));
        self.after_first_round(outcome);
    }

    fn after_first_round(self, outcome: LoadOutcome) {
        if is_final(&outcome) {
            return self.inner.finish(&self.flight, outcome);
        }
        Arc::clone(&self.inner).run_here_first(async move {
            let outcome = self.inner.later_rounds(&self.flight, outcome).await;
            self.inner.finish(&self.flight, outcome);
        });
    }
}

impl Drop for FlightGuard {
    fn drop(&mut self) {
        if self.flight.outcome.get().is_none() {
            self.inner.finish(&self.flight, LoadOutcome::Failed(Arc::new(LoadError::Closed)));
        }
    }
}

/// False if the key must be loaded again.
fn is_final(outcome: &LoadOutcome) -> bool {
    match outcome {
        // The second load has begun after the requests of the first round.
        LoadOutcome::Loaded { voided: Some(round), loaded, .. } => loaded.is_other_spelling && *round > 0,
        outcome => !matches!(outcome, LoadOutcome::Replaced),
    }
}
