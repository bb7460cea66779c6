//! Evictions from one shard: a clock hand goes round the shard's entries. Of the entries that it
//! has passed recently, the one with the lowest score is evicted. A new entry whose
//! [probation](super::probation) has ended may be evicted instead.
//!
//! Comparing a few entries at a time and remembering the lowest-scored ones comes close to sorting
//! all of them. The idea is from Redis 3.0's approximate LRU
//! (<https://redis.io/docs/latest/develop/reference/eviction/>), which picks entries at random
//! instead of by a hand.
//!
//! An eviction spends most of its time on the processor's cache misses. So a shard does several
//! evictions in a row, and first prefetches the memory that they will read.

use smallvec::SmallVec;

use super::evictor::MAX_IN_A_ROW;
use super::ghosts::Ghosts;
use super::hand::{Hand, SlotFilter};
use super::observer::EvictionObserver;
use super::pool::{Candidate, Pool};
use super::probation::{ProbationQueue, TRACE};
use super::request_rate::RequestRate;
use super::{AccessContext, EvictStep, EvictionPolicy, EvictionScope};
use crate::database::{INTERNAL_DB, PLACE_IS_VALID};
use crate::entry::Entry;
use crate::garbage::Garbage;
use crate::key::Key;
use crate::shard::Shard;
use crate::table::{PrefetchedBucket, RecordPlace};

/// Maximum number of buckets that the hand passes in one search. A search reaches this limit if
/// hardly any entry may be evicted.
const MOST_BUCKETS: usize = 64;

/// The state that a shard keeps between its evictions. The first eviction under a policy creates
/// it.
pub(crate) struct ClockSweep {
    policy: EvictionPolicy,
    /// The scope of the latest eviction.
    scope: EvictionScope,
    hand: Hand,
    /// The number of entries that the hand will pass when it moves next; see
    /// [`ClockSweep::refill_pool`].
    entries_to_pass: usize,
    /// The number of buckets that the hand passed during the latest call of [`Shard::evict`]. The
    /// next call prefetches as many.
    buckets_passed: usize,
    pool: Pool,
    probation: ProbationQueue,
    /// Records of how often evicted entries were used.
    ghosts: Ghosts,
    request_rate: RequestRate,
}

/// An entry that has been located in the index.
struct LocatedEntry {
    db: u16,
    slot: usize,
    hash: u64,
    place: RecordPlace,
    access: u32,
    /// As [`EvictionScope::of`].
    scope: EvictionScope,
}

impl Shard {
    /// Evicts up to `budget` entries, and adds them to `step`. A number below `budget` means that
    /// the last search found no entry to evict. The next call may find one, because a search ends
    /// after [`MOST_BUCKETS`] buckets.
    pub(super) fn evict(
        &mut self,
        scope: EvictionScope,
        budget: usize,
        context: &AccessContext<'_>,
        step: &mut EvictStep,
        garbage: &mut Garbage,
        observer: &mut impl EvictionObserver,
    ) {
        let policy = context.settings.policy();
        let kept = self.sweep.take().filter(|sweep| sweep.policy == policy);
        let mut sweep = kept.unwrap_or_else(|| Box::new(ClockSweep::new(policy, scope, self, context)));
        sweep.scope = scope;
        sweep.prepare(self, context);
        sweep.prefetch(self, budget, observer);
        sweep.buckets_passed = 0;
        for _ in 0..budget {
            let Some(victim) = sweep.choose(self, context, &|slot| observer.may_evict(slot)) else { break };
            // A transfer or a save would keep the value in memory.
            if self.entry_at(&victim).is_held() {
                continue;
            }
            sweep.ghosts.remember(victim.hash, policy.ghost_uses(victim.access, context));
            let evicted = self.evict_located(&victim, observer);
            step.evicted += 1;
            step.persistent += usize::from(victim.scope == EvictionScope::Keys);
            step.bytes += evicted.allocated();
            garbage.add(evicted);
            if step.has_freed_much() {
                break;
            }
        }
        self.set_due(sweep.probation.due(self.evictable(scope)));
        self.sweep = Some(sweep);
    }

    /// Returns the access metadata for a new entry. After the caller has created the entry, it must
    /// call [`Self::note_insertion`].
    pub(crate) fn admit(&mut self, key: &Key<'_>, context: &AccessContext<'_>) -> u32 {
        let policy = context.settings.policy();
        match &mut self.sweep {
            Some(sweep) if sweep.policy == policy => {
                policy.admitted_with_ghost(sweep.ghosts.recall(key.hash()), context)
            }
            _ => policy.admitted(context),
        }
    }

    /// Prefetches the memory that [`Self::admit`] and the insertion will use.
    #[inline]
    pub(crate) fn prefetch_admission(&self, key: &Key<'_>) {
        if let Some(sweep) = &self.sweep {
            sweep.ghosts.prefetch(key.hash());
            self.prefetch_slot(key.db(), self.index_of(key));
        }
    }

    /// Must be called after each creation of an entry.
    pub(crate) fn note_insertion(&mut self, key: &Key<'_>, context: &AccessContext<'_>) {
        if key.db() == INTERNAL_DB {
            return;
        }
        self.observe_insertion(key, context);
        let slot = self.index_of(key);
        let entries = self.sweep.as_ref().map_or(0, |sweep| self.evictable(sweep.scope));
        let Some(sweep) = self.sweep.as_mut().filter(|sweep| sweep.policy.uses_probation()) else { return };
        sweep.probation.push(key.db(), slot, key.hash(), context.now);
        let (policy, surplus) = (sweep.policy, sweep.probation.pop_surplus(entries));
        let due = sweep.probation.due(entries);
        self.set_due(due);
        if let Some(located) = surplus.and_then(|newcomer| self.locate(newcomer.db, newcomer.slot, newcomer.trace())) {
            self.end_probation(policy, &located);
        }
    }

    fn end_probation(&mut self, policy: EvictionPolicy, located: &LocatedEntry) {
        let database = self.database_mut(located.db);
        if let Some(entry) = database.and_then(|database| database.table_mut(located.slot).at_mut(located.place)) {
            entry.set_access(policy.after_probation(located.access));
        }
    }

    fn score(&self, policy: EvictionPolicy, located: &LocatedEntry, context: &AccessContext<'_>) -> u64 {
        policy.score(self.entry_at(located), context)
    }

    fn entry_at(&self, located: &LocatedEntry) -> &Entry {
        let entry = self.database(located.db).and_then(|database| database.table(located.slot).at(located.place));
        entry.expect(PLACE_IS_VALID)
    }

    /// Locates an entry by the [`TRACE`] of its hash. If another entry has the same trace, either
    /// may be returned.
    fn locate(&self, db: u16, slot: u16, trace: u64) -> Option<LocatedEntry> {
        let (database, slot, seed) = (self.database(db)?, usize::from(slot), self.seed());
        let (mut hash, mut access, mut scope) = (0, 0, EvictionScope::Keys);
        let place = database.table(slot).find(trace, |entry| {
            hash = seed.hash(entry.key());
            let found = hash & TRACE == trace;
            if found {
                (access, scope) = (entry.access(), EvictionScope::of(entry));
            }
            found
        })?;
        Some(LocatedEntry { db, slot, hash, place, access, scope })
    }

    #[inline]
    fn prefetch_bucket(&self, db: u16, slot: u16, trace: u64) -> Option<PrefetchedBucket<'_, Entry>> {
        self.database(db)?.table(usize::from(slot)).prefetch(trace)
    }

    #[inline]
    fn prefetch_slot(&self, db: u16, slot: usize) {
        if let Some(database) = self.database(db) {
            database.prefetch_slot(slot);
        }
    }

    fn evict_located(&mut self, located: &LocatedEntry, observer: &mut impl EvictionObserver) -> Entry {
        let evicted = self.remove_at(located.db, located.slot, located.place);
        observer.evicted(self.slot(located.slot), located.db, evicted.key());
        self.watch.changed(self.slot(located.slot), evicted.key());
        self.counters.evicted += 1;
        self.counters.evicted_of_clients += u64::from(located.scope != EvictionScope::Loaded);
        self.counters.evicted_persistent += u64::from(located.scope == EvictionScope::Keys);
        evicted
    }
}

impl ClockSweep {
    fn new(policy: EvictionPolicy, scope: EvictionScope, shard: &Shard, context: &AccessContext<'_>) -> Self {
        ClockSweep {
            policy,
            scope,
            hand: Hand::default(),
            entries_to_pass: 0,
            buckets_passed: 0,
            pool: Pool::default(),
            probation: ProbationQueue::default(),
            ghosts: Ghosts::default(),
            request_rate: RequestRate::new(&shard.counters, context.now),
        }
    }

    /// Adapts the state after two databases were exchanged (SWAPDB).
    pub(crate) fn swap(&mut self, a: u16, b: u16) {
        self.probation.swap(a, b);
        self.pool.clear();
    }

    /// Updates the statistics of the rate of requests, and adapts the ghosts to the number of
    /// entries and to the time.
    fn prepare(&mut self, shard: &Shard, context: &AccessContext<'_>) {
        if let Some(took) = self.request_rate.turnover(&shard.counters, shard.entries(), context.now) {
            context.settings.lrfu_stats().note_turnover(took);
        }
        if self.policy.uses_probation() {
            self.ghosts.fit(shard.entries());
            context.settings.lrfu_stats().age(&mut self.ghosts, context.now);
        }
    }

    /// Prefetches the memory that the next evictions will read, so that the processor's cache
    /// misses overlap. [`Store::prefetch`] does the same for the keys of requests.
    ///
    /// [`Store::prefetch`]: crate::Store::prefetch
    fn prefetch(&self, shard: &Shard, evictions: usize, observer: &impl EvictionObserver) {
        let filter = SlotFilter { scope: self.scope, may_evict: |slot| observer.may_evict(slot) };
        let entries = shard.evictable(self.scope);
        let due = || self.probation.next_due(entries, evictions);
        for newcomer in due() {
            self.ghosts.prefetch(newcomer.trace());
            shard.prefetch_slot(newcomer.db, newcomer.slot.into());
        }
        self.hand.prefetch_buckets(shard, &filter, self.buckets_passed);
        let mut buckets: SmallVec<_, MAX_IN_A_ROW> =
            due().filter_map(|newcomer| shard.prefetch_bucket(newcomer.db, newcomer.slot, newcomer.trace())).collect();
        self.hand.prefetch_entries(shard, &filter, self.buckets_passed);
        // A quarter of the entries is in an overflow bucket, which needs one more pass.
        while !buckets.is_empty() {
            let deeper = buckets.iter().filter(|bucket| !bucket.visit_likely(Entry::prefetch));
            buckets = deeper.filter_map(PrefetchedBucket::overflow).collect();
        }
    }

    /// Chooses the next entry to evict, from the slots for which `may_evict` returns true.
    fn choose(
        &mut self,
        shard: &mut Shard,
        context: &AccessContext<'_>,
        may_evict: &impl Fn(u16) -> bool,
    ) -> Option<LocatedEntry> {
        self.entries_to_pass += 1;
        if !self.refill_pool(shard, context, may_evict) {
            return None;
        }
        let Some((lowest_scored, score)) = self.lowest_scored(shard, context, may_evict) else {
            return self.any_newcomer(shard, may_evict);
        };
        let outranked = self.outranked_newcomer(shard, score, context, may_evict);
        match outranked {
            Some(_) => self.pool.offer(Candidate::of(&lowest_scored, score)),
            None => self.entries_to_pass = context.settings.maxmemory_samples(),
        }
        outranked.or(Some(lowest_scored))
    }

    /// Takes the oldest evictable entry on [`probation`](super::probation), even if its probation
    /// has not ended. This is the last resort when the pool has no entry to evict.
    fn any_newcomer(&mut self, shard: &Shard, may_evict: &impl Fn(u16) -> bool) -> Option<LocatedEntry> {
        let probation = std::iter::from_fn(|| self.probation.pop());
        let mut found = probation.filter_map(|newcomer| shard.locate(newcomer.db, newcomer.slot, newcomer.trace()));
        found.find(|newcomer| self.scope.includes(newcomer.scope) && may_evict(shard.slot(newcomer.slot)))
    }

    /// Lets the hand pass further entries, and adds the lowest-scored ones to the pool. Returns
    /// false if the allowed slots have no entry in the scope.
    ///
    /// The hand moves only when `entries_to_pass` has reached `maxmemory-samples`, the number of
    /// entries that one eviction compares. An eviction from the pool sets `entries_to_pass` to
    /// `maxmemory-samples`, so the hand moves for the next eviction. The eviction of a new entry
    /// takes nothing from the pool, and only adds one to `entries_to_pass`. So during a series of
    /// such evictions, the hand still moves from time to time, and the pool gets recent scores.
    fn refill_pool(&mut self, shard: &Shard, context: &AccessContext<'_>, may_evict: impl Fn(u16) -> bool) -> bool {
        let (policy, since) = (self.policy, self.probation.since(context.now));
        let (samples, pool) = (context.settings.maxmemory_samples(), &mut self.pool);
        if pool.is_empty() {
            self.entries_to_pass = samples;
        }
        if self.entries_to_pass < samples {
            return true;
        }
        let filter = SlotFilter { scope: self.scope, may_evict };
        let mut buckets = 0;
        while self.entries_to_pass > 0 && buckets < MOST_BUCKETS {
            buckets += 1;
            self.buckets_passed += 1;
            let mut passed = 0;
            let found = self.hand.pass(shard, &filter, |db, slot, entry| {
                let is_in_scope = filter.scope.includes(EvictionScope::of(entry));
                if is_in_scope && !policy.is_on_probation(entry.access(), since, context) {
                    passed += 1;
                    pool.consider(policy.score(entry, context), db, slot, || shard.seed().hash(entry.key()));
                }
            });
            self.entries_to_pass = self.entries_to_pass.saturating_sub(passed);
            if !found {
                return !pool.is_empty();
            }
        }
        true
    }

    /// Takes the lowest-scored entry from the pool, with its score. Skips entries that were removed
    /// or used after the hand had passed them, and entries that may no longer be evicted.
    fn lowest_scored(
        &mut self,
        shard: &Shard,
        context: &AccessContext<'_>,
        may_evict: &impl Fn(u16) -> bool,
    ) -> Option<(LocatedEntry, u64)> {
        while let Some(candidate) = self.pool.pop() {
            shard.prefetch_slot(candidate.db, candidate.slot.into());
            let Some(located) = shard.locate(candidate.db, candidate.slot, candidate.hash & TRACE) else { continue };
            let score = shard.score(self.policy, &located, context);
            let may_go = self.scope.includes(located.scope) && may_evict(shard.slot(located.slot));
            if score <= candidate.score && may_go {
                return Some((located, score));
            }
            self.entries_to_pass = context.settings.maxmemory_samples();
        }
        None
    }

    /// Compares the next entry whose probation has ended, the newcomer, with the `lowest` score of
    /// the pool. Returns the newcomer if it must be evicted instead of the pool's entry. Otherwise
    /// the newcomer stays, and the result is `None`.
    fn outranked_newcomer(
        &mut self,
        shard: &mut Shard,
        lowest: u64,
        context: &AccessContext<'_>,
        may_evict: &impl Fn(u16) -> bool,
    ) -> Option<LocatedEntry> {
        let newcomer = self.next_newcomer(shard)?;
        let stays = self.policy.outranks(shard.score(self.policy, &newcomer, context), lowest, context);
        if stays || !self.scope.includes(newcomer.scope) || !may_evict(shard.slot(newcomer.slot)) {
            shard.end_probation(self.policy, &newcomer);
            return None;
        }
        Some(newcomer)
    }

    fn next_newcomer(&mut self, shard: &Shard) -> Option<LocatedEntry> {
        loop {
            let newcomer = self.probation.pop_due(shard.evictable(self.scope))?;
            // The entry may have been removed. If its key was then created again, the key is in the
            // queue twice. The first of the two ends the probation, and the second is skipped here.
            let newcomer = shard.locate(newcomer.db, newcomer.slot, newcomer.trace());
            if newcomer.as_ref().is_some_and(|newcomer| self.policy.after_probation(newcomer.access) != newcomer.access)
            {
                return newcomer;
            }
        }
    }
}

impl Candidate {
    fn of(located: &LocatedEntry, score: u64) -> Self {
        Candidate { hash: located.hash, score, slot: located.slot as u16, db: located.db }
    }
}

#[cfg(test)]
mod tests;
