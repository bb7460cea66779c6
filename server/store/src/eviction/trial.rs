//! A trial finds out which rule of [`lrfu`](super::lrfu) has more hits: to evict the least
//! frequently used entry, or the least recently used one. The trial runs two small models of a
//! shard, one under each rule.
//!
//! This is miniature simulation, after C. Waldspurger et al., "Cache Modeling and Optimization
//! using Miniature Simulations", USENIX ATC 2017. Each model has a sample of the shard's keys,
//! picked by hash, and its capacity is scaled down by the same factor. So its hit ratio is nearly
//! the same as that of the whole shard. Only some shards run a trial, so trials cost only a few
//! instructions per request on average. The number of keys in a model is limited, so a trial takes
//! little memory.

use super::ghosts::Ghosts;
use super::lrfu::{Lrfu, Rule, outranks_by, score_by};
use super::{AccessContext, Algorithm, EvictionPolicy};
use crate::key::Key;
use crate::shard::Shard;
use crate::table::{RecordPlace, Table};

/// One shard in this many runs a trial.
const SHARDS_PER_TRIAL: usize = 16;
/// Approximate number of keys in each model of a large shard. After the store has grown or shrunk,
/// a model may need more than twice this number, or less than a quarter of it. Then a new trial
/// with a suitable sample begins.
const TARGET_KEYS: usize = 1024;
/// Minimum number of entries per shard for a trial. With fewer, the result would depend on chance.
const FEWEST_KEYS: usize = 32;
/// After this many reads of sampled keys, a trial reports its result.
const REPORT_AFTER: u32 = 256;
/// One key in this many may be on probation.
const KEYS_PER_PROBATION: usize = 64;
/// Keys that a model compares for each eviction. A shard compares fewer, because it keeps the best
/// candidates in a pool. A model has no pool.
const SAMPLES: usize = 16;

/// The two models, and their results since the last report.
pub(crate) struct Trial {
    /// A key is in the sample if these bits are 0 in the upper half of its hash.
    mask: u64,
    by_frequency: Model,
    by_recency: Model,
    requests: u32,
    /// Hits of the model by frequency, minus those of the model by recency.
    lead: i32,
}

/// A model of a shard: the sampled keys that the shard would hold under one rule.
struct Model {
    rule: Rule,
    capacity: usize,
    keys: Table<Record>,
    hand: u64,
    /// Keys on probation, in the order of their arrival.
    probation: std::collections::VecDeque<u32>,
    ghosts: Ghosts,
}

/// A key, identified by 32 bits of its hash, and its access metadata.
#[derive(Clone, Copy)]
struct Record {
    key: u32,
    access: u32,
}

impl Shard {
    /// Begins or ends a trial, as the policy requires, and adapts the trial to `entries`, the mean
    /// number of entries per shard. The number in a single shard varies too much by chance.
    pub(super) fn update_trial(&mut self, policy: EvictionPolicy, entries: usize, context: &AccessContext<'_>) {
        let wanted =
            policy.uses_probation() && self.number().is_multiple_of(SHARDS_PER_TRIAL) && entries >= FEWEST_KEYS;
        if !wanted {
            self.trial = None;
        } else if !self.trial.as_ref().is_some_and(|trial| trial.has_right_scale(entries)) {
            self.trial = Some(Box::new(Trial::new(entries)));
        }
        if let Some(trial) = &mut self.trial {
            trial.resize(entries, context);
        }
        self.is_on_trial = self.trial.is_some();
    }

    /// Must be called for every read, even if the key does not exist.
    #[inline]
    pub(crate) fn observe_read(&mut self, key: &Key<'_>, context: &AccessContext<'_>) {
        if self.is_on_trial {
            self.read_in_trial(key, context);
        }
    }

    #[cold]
    fn read_in_trial(&mut self, key: &Key<'_>, context: &AccessContext<'_>) {
        if let Some(trial) = &mut self.trial {
            trial.read(key.hash(), context);
        }
    }

    /// Must be called for every value that is stored under a new key.
    pub(crate) fn observe_insertion(&mut self, key: &Key<'_>, context: &AccessContext<'_>) {
        if let Some(trial) = &mut self.trial {
            trial.put(key.hash(), context);
        }
    }
}

impl Trial {
    fn new(entries: usize) -> Self {
        let share_bits = (entries / TARGET_KEYS).max(1).next_power_of_two().ilog2();
        Trial {
            mask: (1 << share_bits) - 1,
            by_frequency: Model::new(Rule::Frequency),
            by_recency: Model::new(Rule::Recency),
            requests: 0,
            lead: 0,
        }
    }

    fn capacity(&self, entries: usize) -> usize {
        entries / (self.mask as usize + 1)
    }

    fn has_right_scale(&self, entries: usize) -> bool {
        let capacity = self.capacity(entries);
        capacity <= 2 * TARGET_KEYS && (self.mask == 0 || capacity >= TARGET_KEYS / 4)
    }

    fn resize(&mut self, entries: usize, context: &AccessContext<'_>) {
        let capacity = self.capacity(entries);
        for model in [&mut self.by_frequency, &mut self.by_recency] {
            model.resize(capacity, context);
        }
    }

    #[inline]
    fn read(&mut self, hash: u64, context: &AccessContext<'_>) {
        if let Some(key) = self.sampled(hash) {
            self.read_sampled(key, context);
        }
    }

    fn read_sampled(&mut self, key: u32, context: &AccessContext<'_>) {
        self.lead += i32::from(self.by_frequency.read(key, context)) - i32::from(self.by_recency.read(key, context));
        self.requests += 1;
        if self.requests == REPORT_AFTER {
            context.settings.lrfu_stats().note_trial(self.lead);
            (self.requests, self.lead) = (0, 0);
        }
    }

    fn put(&mut self, hash: u64, context: &AccessContext<'_>) {
        if let Some(key) = self.sampled(hash) {
            self.by_frequency.put(key, context);
            self.by_recency.put(key, context);
        }
    }

    /// Returns the identifier of the key in the models, or `None` if the key is not in the sample.
    /// The identifier is the lower half of the hash. It does not contain the bits that select the
    /// sample, because these are equal for all sampled keys.
    #[inline]
    fn sampled(&self, hash: u64) -> Option<u32> {
        (hash >> u32::BITS & self.mask == 0).then_some(hash as u32)
    }
}

impl Model {
    fn new(rule: Rule) -> Self {
        Model {
            rule,
            capacity: 0,
            keys: Table::new(),
            hand: 0,
            probation: std::collections::VecDeque::new(),
            ghosts: Ghosts::default(),
        }
    }

    fn resize(&mut self, capacity: usize, context: &AccessContext<'_>) {
        self.capacity = capacity;
        while self.keys.len() > capacity {
            self.evict(context);
        }
        if self.rule == Rule::Frequency {
            self.ghosts.fit(capacity);
            context.settings.lrfu_stats().age(&mut self.ghosts, context.now);
        }
    }

    /// Reads a key. A missing key is added, because a client that misses a value stores it. Returns
    /// true if the key was there.
    fn read(&mut self, key: u32, context: &AccessContext<'_>) -> bool {
        let Some(place) = self.find(key) else {
            self.add(key, context);
            return false;
        };
        if let Some(record) = self.keys.at_mut(place) {
            record.access = Lrfu::touched(record.access, context);
        }
        true
    }

    fn put(&mut self, key: u32, context: &AccessContext<'_>) {
        if self.find(key).is_none() {
            self.add(key, context);
        }
    }

    fn add(&mut self, key: u32, context: &AccessContext<'_>) {
        while self.keys.len() >= self.capacity.max(1) {
            self.evict(context);
        }
        let access = match self.rule {
            Rule::Frequency => Lrfu::admitted_with_ghost(self.ghosts.recall(spread(key)), context),
            Rule::Recency => Lrfu::admitted(context),
        };
        self.keys.insert(spread(key), Record { key, access }, |record| spread(record.key));
        if self.rule == Rule::Frequency {
            self.probation.push_back(key);
            self.end_surplus_probations();
        }
    }

    /// Ends the probation of the oldest keys if too many keys are in the queue. This happens while
    /// the model has free capacity, because then no eviction takes keys from the queue.
    fn end_surplus_probations(&mut self) {
        while self.probation.len() > 2 * self.probation_places() {
            let Some(newcomer) = self.next_newcomer() else { return };
            self.end_probation(newcomer);
        }
    }

    fn evict(&mut self, context: &AccessContext<'_>) {
        let victim = match (self.lowest_scored(context), self.next_newcomer()) {
            (Some(lowest_scored), Some(newcomer)) => self.decide(lowest_scored, newcomer, context),
            (one, other) => one.or(other),
        };
        let Some((place, record)) = victim.and_then(|record| Some((self.find(record.key)?, record))) else {
            return;
        };
        self.keys.remove(place);
        self.ghosts.remember(spread(record.key), Lrfu::ghost_uses(record.access, context));
    }

    /// Compares `newcomer`, a key whose probation has ended, with `lowest_scored`, and returns the
    /// one to evict. `ClockSweep::outranked_newcomer` does the same for a shard.
    fn decide(&mut self, lowest_scored: Record, newcomer: Record, context: &AccessContext<'_>) -> Option<Record> {
        let [new, lowest] = [newcomer.access, lowest_scored.access].map(|access| score_by(self.rule, access, context));
        if !outranks_by(self.rule, new, lowest) {
            return Some(newcomer);
        }
        self.end_probation(newcomer);
        Some(lowest_scored)
    }

    fn end_probation(&mut self, newcomer: Record) {
        if let Some(record) = self.find(newcomer.key).and_then(|place| self.keys.at_mut(place)) {
            record.access = Lrfu::after_probation(newcomer.access);
        }
    }

    fn lowest_scored(&mut self, context: &AccessContext<'_>) -> Option<Record> {
        let (mut least, mut passed, mut buckets) = (None, 0, 0);
        while passed < SAMPLES && buckets < SAMPLES {
            buckets += 1;
            let rule = self.rule;
            self.hand = self.keys.scan(self.hand, |record| {
                if Lrfu::after_probation(record.access) == record.access {
                    passed += 1;
                    let score = score_by(rule, record.access, context);
                    if least.is_none_or(|(least, _)| score < least) {
                        least = Some((score, *record));
                    }
                }
            });
        }
        least.map(|(_, record)| record)
    }

    fn next_newcomer(&mut self) -> Option<Record> {
        while self.probation.len() > self.probation_places() {
            let key = self.probation.pop_front()?;
            let record = self.find(key).and_then(|place| self.keys.at(place)).copied();
            if record.is_some() {
                return record;
            }
        }
        None
    }

    fn probation_places(&self) -> usize {
        (self.capacity / KEYS_PER_PROBATION).max(1)
    }

    fn find(&self, key: u32) -> Option<RecordPlace> {
        self.keys.find(spread(key), |record| record.key == key)
    }
}

/// Returns a hash for the table. The table selects the bucket by the low bits of a hash, and takes
/// the tag from the high bits. So both halves of the hash contain the key.
#[inline]
fn spread(key: u32) -> u64 {
    u64::from(key) << u32::BITS | u64::from(key)
}

#[cfg(test)]
mod tests;
