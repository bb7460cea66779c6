//! Active expiry: removes dead entries even if no client reads their keys. An entry is dead when
//! its deadline has passed and it may no longer be served as a stale value ([`Entry::dead_at`]).
//!
//! Each slot has a time at which it is due. This is when the next of its entries dies, or later, so
//! that one visit removes several ([`PassInterval`]). A step ([`Store::expire_step`]) goes through
//! the due slots, removes their dead entries, and computes when each slot is due again. It releases
//! the shard's lock after every [`VISITS_PER_LOCK`] entries, so that requests do not wait for long.
//! Slots that are not due are not visited. Expired hash fields are removed in the same way, and
//! each of them counts as a visit ([`fields`]).

mod fields;

use std::ops::Range;

use smallvec::SmallVec;

use crate::UnixMillis;
use crate::database::{Database, NEVER};
use crate::entry::Entry;
use crate::garbage::Garbage;
use crate::random::Random;
use crate::shard::Shard;
use crate::store::Store;

/// Entries visited before the lock is released.
const VISITS_PER_LOCK: usize = 128;
/// A slot with at most this many entries is due as soon as one entry is dead.
const TINY_SLOT: usize = 16;
/// Slots with more entries than this are large.
const SMALL_SLOT: usize = 128;
/// Number of deadlines of a slot that are sampled, to estimate when a part of its entries will be
/// dead.
const SAMPLE: usize = 64;

/// Determines when a slot is due again. It would cost too much to visit all entries of a large slot
/// each time that one entry is dead. So the slot is due when a part of its entries is dead, or
/// after a delay.
struct PassInterval {
    /// The slot is due when one in `share` of its entries with a deadline is dead.
    share: usize,
    /// The slot is due at the latest this many milliseconds after one of its entries has died. This
    /// limits how long a dead entry takes memory.
    delay: i64,
}

const SMALL_SLOT_INTERVAL: PassInterval = PassInterval { share: 4, delay: 100 };
const LARGE_SLOT_INTERVAL: PassInterval = PassInterval { share: 16, delay: 60_000 };

/// One thread's share of the shards for active expiry, and its position in them. No two shares have
/// a shard in common, so the threads never wait for each other.
#[derive(Debug)]
pub struct ExpiryShare {
    number: usize,
    of: usize,
    /// The shard that the next step begins with, counted among the shards of this share.
    next: usize,
}

impl ExpiryShare {
    /// Creates one of several shares. `number` is its number, from 0, and `of` is how many there
    /// are.
    ///
    /// # Panics
    /// If `number` is not less than `of`.
    pub fn new(number: usize, of: usize) -> Self {
        assert!(number < of, "there is no share {number}: the {of} shares are numbered from 0");
        ExpiryShare { number, of, next: 0 }
    }

    /// A single share that has all shards.
    pub fn whole() -> Self {
        ExpiryShare::new(0, 1)
    }

    /// The numbers of this share's shards, in a store of `shards` shards. The first is the shard
    /// that the next step begins with.
    fn turn(&self, shards: usize) -> impl Iterator<Item = usize> + use<> {
        let ExpiryShare { number, of, next } = *self;
        let own = shards.saturating_sub(number).div_ceil(of);
        (next..next + own).map(move |turn| number + turn % own * of)
    }

    fn go_on_with(&mut self, shard: usize) {
        self.next = (shard - self.number) / self.of;
    }
}

/// The result of one step of active expiry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpireStep {
    /// The number of entries visited.
    pub looked_at: usize,
    /// The number of entries removed.
    pub expired: usize,
    /// True if the budget was used up before all due slots were done.
    pub more: bool,
}

impl Store {
    /// Removes dead entries from the shards of `share`. It visits about `budget` entries at most,
    /// and continues where the last step stopped. Large values are put into `garbage`, so that the
    /// caller can free them later.
    pub fn expire_step(
        &self,
        share: &mut ExpiryShare,
        now: UnixMillis,
        budget: usize,
        garbage: &mut Garbage,
    ) -> ExpireStep {
        self.expire_step_by(share, now, &|_| now, budget, garbage)
    }

    /// As [`Self::expire_step`], but each slot's entries die by `time_of` that slot, which may be
    /// earlier than `now`.
    pub fn expire_step_by(
        &self,
        share: &mut ExpiryShare,
        now: UnixMillis,
        time_of: &dyn Fn(u16) -> UnixMillis,
        budget: usize,
        garbage: &mut Garbage,
    ) -> ExpireStep {
        let mut step = ExpireStep::default();
        for number in share.turn(self.cells().len()) {
            while self.cells()[number].next_death() <= now {
                if step.looked_at >= budget {
                    share.go_on_with(number);
                    step.more = true;
                    return step;
                }
                let mut work = ShardWork::new(now, VISITS_PER_LOCK.min(budget - step.looked_at), garbage);
                self.cells()[number].lock().expire(&mut work, time_of);
                step.looked_at += work.looked_at;
                step.expired += work.expired;
            }
        }
        step
    }

    /// The time at which the next slot of the share is due. Before this time, [`Self::expire_step`]
    /// has nothing to do.
    pub fn next_death(&self, share: &ExpiryShare) -> UnixMillis {
        share.turn(self.cells().len()).map(|number| self.cells()[number].next_death()).min().unwrap_or(NEVER)
    }
}

/// A pass through a slot that removes its dead entries, one bucket at a time.
pub(crate) struct SlotPass {
    db: u16,
    slot: usize,
    /// The scan position in its table.
    position: u64,
    /// The earliest time at which a survivor will be dead. Survivors are entries with a deadline
    /// that the pass has found alive, or that were added or changed during the pass.
    next_death: UnixMillis,
    /// The number of survivors.
    survivors: u64,
    /// A random sample of the times at which survivors will be dead. Each survivor has the same
    /// chance to be in it.
    deaths: Vec<UnixMillis>,
    random: Random,
}

impl SlotPass {
    fn new(db: u16, slot: usize) -> Self {
        SlotPass {
            db,
            slot,
            position: 0,
            next_death: NEVER,
            survivors: 0,
            deaths: Vec::new(),
            random: Random::new(slot as u64),
        }
    }

    pub(crate) fn is_of(&self, db: u16, slot: usize) -> bool {
        (db, slot) == (self.db, self.slot)
    }

    /// Notes that an entry of the slot will be dead at `at`. The sample is drawn by Algorithm R (J.
    /// S. Vitter, "Random Sampling with a Reservoir", ACM TOMS 11(1), 1985).
    pub(crate) fn note_survivor(&mut self, at: UnixMillis) {
        self.next_death = self.next_death.min(at);
        self.survivors += 1;
        if self.deaths.len() < SAMPLE {
            self.deaths.push(at);
        } else if let Some(death) = self.deaths.get_mut((self.random.next() % self.survivors) as usize) {
            *death = at;
        }
    }

    /// The time at which to go through the slot again.
    fn next_pass(&mut self, entries: usize) -> UnixMillis {
        let interval = if entries <= SMALL_SLOT { SMALL_SLOT_INTERVAL } else { LARGE_SLOT_INTERVAL };
        let worthwhile = self.deaths.len() / interval.share;
        if entries <= TINY_SLOT || worthwhile == 0 {
            return self.next_death;
        }
        let (_, at, _) = self.deaths.select_nth_unstable(worthwhile - 1);
        (*at).min(self.next_death.saturating_add(interval.delay))
    }
}

/// The work on a shard while its lock is held.
struct ShardWork<'g> {
    now: UnixMillis,
    /// About how many entries may be visited.
    limit: usize,
    looked_at: usize,
    expired: usize,
    /// Receives the large values, which are freed after the lock has been released.
    garbage: &'g mut Garbage,
}

impl<'g> ShardWork<'g> {
    fn new(now: UnixMillis, limit: usize, garbage: &'g mut Garbage) -> Self {
        ShardWork { now, limit, looked_at: 0, expired: 0, garbage }
    }

    fn is_dead(&self, entry: &Entry) -> bool {
        entry.dead_at().is_some_and(|at| at <= self.now)
    }
}

impl Shard {
    /// Goes through due slots until `work.limit` entries have been visited, or no slot is due.
    fn expire(&mut self, work: &mut ShardWork<'_>, time_of: &dyn Fn(u16) -> UnixMillis) {
        let now = work.now;
        while work.looked_at < work.limit {
            let Some(mut pass) = self.pass.take().or_else(|| self.next_due_slot(now)) else {
                self.compute_next_death();
                return;
            };
            work.now = time_of(self.slot(pass.slot)).min(now);
            if self.expire_bucket(&mut pass, work) {
                self.go_on_or_finish(pass, work.now..now);
            } else {
                self.pass = Some(pass);
            }
        }
    }

    /// Removes the dead entries of one bucket, and moves on to the next bucket. Returns false, and
    /// stays at the bucket, if one of its hashes has further expired fields.
    fn expire_bucket(&mut self, pass: &mut SlotPass, work: &mut ShardWork<'_>) -> bool {
        let seed = self.seed();
        let Some(database) = self.database(pass.db) else { return true };
        let mut dead = SmallVec::<u64, 16>::new();
        let mut hashes = Vec::new();
        let position = database.table(pass.slot).scan(pass.position, |entry| {
            work.looked_at += 1;
            if work.is_dead(entry) {
                dead.push(seed.hash(entry.key()));
                return;
            }
            match entry.due_at() {
                Some(at) if at <= work.now => hashes.push(entry.key().to_vec()),
                Some(at) => pass.note_survivor(at),
                None => {}
            }
        });
        for hash in dead {
            self.expire_entry(pass, hash, work);
        }
        let is_done = hashes.iter().all(|name| self.expire_fields(pass, name, work));
        if is_done {
            pass.position = position;
        }
        is_done
    }

    fn expire_entry(&mut self, pass: &SlotPass, hash: u64, work: &mut ShardWork<'_>) {
        let Some(database) = self.database(pass.db) else { return };
        if let Some(place) = database.table(pass.slot).find(hash, |entry| work.is_dead(entry)) {
            work.garbage.add(self.remove_expired(pass.db, pass.slot, place));
            work.expired += 1;
        }
    }

    /// `lag` spans from the slot's time to the store's.
    fn go_on_or_finish(&mut self, mut pass: SlotPass, lag: Range<UnixMillis>) {
        if pass.position != 0 {
            self.pass = Some(pass);
        } else if let Some(database) = self.database_mut(pass.db) {
            let entries = database.table(pass.slot).len();
            let next_pass = pass.next_pass(entries);
            let delay = if next_pass <= lag.end { lag.end - lag.start } else { 0 };
            database.set_next_death(pass.slot, next_pass + delay);
        }
    }

    fn next_due_slot(&self, now: UnixMillis) -> Option<SlotPass> {
        self.databases().find_map(|(db, database)| {
            let due = |slot: &usize| database.next_death(*slot) <= now;
            (0..database.slots()).find(due).map(|slot| SlotPass::new(db, slot))
        })
    }

    /// Computes the shard's next death from all slots. Called when no slot is due.
    fn compute_next_death(&mut self) {
        let earliest = |database: &Database| (0..database.slots()).map(|slot| database.next_death(slot)).min();
        let next = self.databases().filter_map(|(_, database)| earliest(database)).min();
        self.set_next_death(next.unwrap_or(NEVER));
    }
}

#[cfg(test)]
mod tests;
