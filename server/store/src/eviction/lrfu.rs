//! The algorithm of `volatile-lrfu`, the default policy, and of `allkeys-lrfu`. It has two rules:
//! to evict the least frequently used entry, or the least recently used one.
//!
//! Each of the two rules works well for some workloads for which the other works badly. By
//! *frequency*, the entry with the fewest uses in the last few dozen turnovers is evicted first. (A
//! turnover is the time in which as many requests arrive as there are entries.) A new entry stays
//! only if it has more uses than the older entry that would be evicted instead. By *recency*, the
//! entry whose last use is the longest ago is evicted first. With `allkeys-lrfu`, a
//! [`trial`](super::trial) simulates both rules, and the rule that has had more hits lately
//! applies. With `volatile-lrfu`, the rule does not change. Both rules read the same four bytes of
//! each entry, so no data is rebuilt when the rule changes.
//!
//! By frequency, a use of a small entry counts up to four times as much as a use of a large one,
//! because the room of one large entry can save the loads of many small ones.
//!
//! The rule by frequency is based on TinyLFU (G. Einziger et al., "TinyLFU: A Highly Efficient
//! Cache Admission Policy", ACM Transactions on Storage 13(4), 2017): uses are halved at intervals,
//! and a new entry is on [`probation`](super::probation) before it is compared with older ones.
//! TinyLFU counts uses in a sketch, a table of approximate counts. Here, each entry has its own
//! count, and a [`ghost`](super::ghosts) keeps it for a while after the eviction. All uses during
//! the probation count as one, as in 2Q (T. Johnson and D. Shasha, VLDB 1994). Otherwise a short
//! burst would look like lasting interest.
//!
//! ```text
//! bits 31…7  time of the last use, in ticks of 32 ms, which wrap around after 12 days
//!      6…1   number of uses at that time
//!      0     1 while on probation
//! ```

use std::sync::atomic::{AtomicI32, AtomicU8, Ordering::Relaxed};

use super::ghosts::Ghosts;
use super::{AccessContext, Algorithm};
use crate::UnixMillis;

pub(super) struct Lrfu;

impl Algorithm for Lrfu {
    fn admitted(context: &AccessContext<'_>) -> u32 {
        Metadata::new(ticks(context.now), 1, false).0
    }

    #[inline]
    fn touched(access: u32, context: &AccessContext<'_>) -> u32 {
        let (metadata, now) = (Metadata(access), ticks(context.now));
        if metadata.is_newcomer() {
            return Metadata::new(now, metadata.uses(), true).0;
        }
        let uses = metadata.uses_by(now, context.settings.lrfu_stats().half_life_bits());
        Metadata::new(now, MOST_USES.min(uses + 1), false).0
    }

    #[inline]
    fn score(access: u32, _deadline: Option<UnixMillis>, context: &AccessContext<'_>) -> u64 {
        score_by(context.settings.lrfu_stats().rule(), access, context)
    }

    /// The result is too low for an entry that has been idle for over 12 days, because the recorded
    /// time wraps around.
    fn idle_seconds(access: u32, now: UnixMillis) -> Option<u64> {
        Some((u64::from(Metadata(access).age(ticks(now))) << TICK_BITS) / 1000)
    }

    fn ghost_uses(access: u32, context: &AccessContext<'_>) -> u8 {
        Metadata(access).uses_by(ticks(context.now), context.settings.lrfu_stats().half_life_bits()) as u8
    }

    fn admitted_with_ghost(ghost_uses: u8, context: &AccessContext<'_>) -> u32 {
        Metadata::new(ticks(context.now), MOST_USES.min(u32::from(ghost_uses) + 1), true).0
    }

    #[inline]
    fn is_on_probation(access: u32, since: UnixMillis, context: &AccessContext<'_>) -> bool {
        let (metadata, now) = (Metadata(access), ticks(context.now));
        metadata.is_newcomer()
            && context.settings.lrfu_stats().rule() == Rule::Frequency
            && metadata.age(now) <= now.wrapping_sub(ticks(since)) & TIME_MASK
    }

    fn after_probation(access: u32) -> u32 {
        access & !NEWCOMER
    }

    /// Multiplies the uses by the entry's weight. By recency, a score has no uses.
    #[inline]
    fn for_size(score: u64, bytes: usize) -> u64 {
        let doublings = (bytes / SMALL_ENTRY).max(1).ilog2();
        let weight = MOST_WEIGHT.saturating_sub(u64::from(doublings)).max(LEAST_WEIGHT);
        ((score >> TIME_BITS) * weight) << TIME_BITS | score & u64::from(TIME_MASK)
    }

    fn outranks(newcomer: u64, lowest_scored: u64, context: &AccessContext<'_>) -> bool {
        outranks_by(context.settings.lrfu_stats().rule(), newcomer, lowest_scored)
    }
}

/// The rule that decides which entry is evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// The entry with the fewest uses. Among entries with equally few, the one whose last use is
    /// the longest ago.
    Frequency,
    /// The entry whose last use is the longest ago.
    Recency,
}

#[inline]
pub(super) fn score_by(rule: Rule, access: u32, context: &AccessContext<'_>) -> u64 {
    let (metadata, now) = (Metadata(access), ticks(context.now));
    let recency = u64::from(TIME_MASK - metadata.age(now));
    match rule {
        Rule::Frequency => {
            u64::from(metadata.uses_by(now, context.settings.lrfu_stats().half_life_bits())) << TIME_BITS | recency
        }
        Rule::Recency => recency,
    }
}

/// See [`Algorithm::outranks`].
pub(super) fn outranks_by(rule: Rule, newcomer: u64, lowest_scored: u64) -> bool {
    rule == Rule::Recency || newcomer >> TIME_BITS > lowest_scored >> TIME_BITS
}

/// A use of an entry below twice [`SMALL_ENTRY`] bytes has the most weight. Each doubling of the
/// size takes one from it. The weights differ far less than the sizes, because uses are counted
/// only up to [`MOST_USES`], and a large entry that is used all the time must stay.
const SMALL_ENTRY: usize = 128;
const MOST_WEIGHT: u64 = 8;
const LEAST_WEIGHT: u64 = 2;

/// The access metadata of an entry, with the layout that the module's documentation shows.
#[derive(Clone, Copy)]
struct Metadata(u32);

const TICK_BITS: u32 = 5;
const TIME_BITS: u32 = 25;
const TIME_MASK: u32 = (1 << TIME_BITS) - 1;
const TIME_AT: u32 = u32::BITS - TIME_BITS;
const USES_AT: u32 = 1;
const MOST_USES: u32 = super::ghosts::MOST as u32;
const NEWCOMER: u32 = 1;
/// Maximum ticks by which the clock may be set back: 35 minutes. An entry whose last use seems to
/// be at most this far in the future counts as used now.
const SET_BACK: u32 = 1 << 16;

impl Metadata {
    #[inline]
    fn new(time: u32, uses: u32, is_newcomer: bool) -> Self {
        Metadata(time << TIME_AT | uses << USES_AT | u32::from(is_newcomer))
    }

    #[inline]
    fn is_newcomer(self) -> bool {
        self.0 & NEWCOMER != 0
    }

    #[inline]
    fn uses(self) -> u32 {
        self.0 >> USES_AT & MOST_USES
    }

    /// Ticks since the last use.
    #[inline]
    fn age(self, now: u32) -> u32 {
        let age = now.wrapping_sub(self.0 >> TIME_AT) & TIME_MASK;
        if age > TIME_MASK - SET_BACK { 0 } else { age }
    }

    /// The number of uses, halved at each multiple of the half-life between the last use and `now`.
    /// So the uses of all entries are halved at the same times, as in TinyLFU.
    #[inline]
    fn uses_by(self, now: u32, half_life_bits: u32) -> u32 {
        let into_half_life = now & ((1 << half_life_bits) - 1);
        let halvings = (self.age(now) + (1 << half_life_bits) - 1 - into_half_life) >> half_life_bits;
        self.uses().checked_shr(halvings).unwrap_or(0)
    }
}

#[inline]
fn ticks(now: UnixMillis) -> u32 {
    (now >> TICK_BITS) as u32 & TIME_MASK
}

/// The half-life and the rule that all shards apply, and the statistics that determine them. The
/// half-life and the rule are read at every use of an entry, and change rarely.
#[derive(Debug)]
pub(crate) struct LrfuStats {
    /// The binary logarithm of the half-life, in ticks. After a half-life, past uses count half.
    half_life_bits: AtomicU8,
    /// Each report of a shard yields a half-life in ticks. This is the mean of their logarithms
    /// ([`log2`]). [`UNKNOWN`] before the first report.
    half_life_mean: AtomicI32,
    /// 1 if the rule by recency applies, 0 if the rule by frequency applies.
    by_recency: AtomicU8,
    /// Hits of the rule by frequency, minus hits of the rule by recency. Older reports count less.
    lead: AtomicI32,
}

impl LrfuStats {
    /// The minimum of `half_life_bits`: 128 ms.
    const SHORTEST: u32 = 2;
    /// The maximum of `half_life_bits`: 18 hours.
    const LONGEST: u32 = 21;
    /// Turnovers in a half-life. A turnover is the time in which as many requests arrive as there
    /// are entries. Half-lives are long, because rarely used entries can be distinguished only by
    /// counting for a long time. If the popular keys change faster, the rule by recency has more
    /// hits and applies.
    const TURNOVERS: u64 = 64;
    /// The mean covers about this many of the latest reports.
    const REPORTS: i32 = 16;
    /// Before a report is added to the lead, the lead is reduced by one part in this many. So old
    /// reports lose their weight.
    const FORGETTING: i32 = 16;
    /// A rule takes over when it leads by this many hits. To reach this lead in the reports of a
    /// [`Trial`](super::Trial), it needs a steady advantage of about one hit in a hundred requests.
    const DECISIVE: i32 = 40;

    #[inline]
    fn half_life_bits(&self) -> u32 {
        u32::from(self.half_life_bits.load(Relaxed))
    }

    /// Halves the uses that ghosts remember, at the same times as the uses of stored entries.
    pub(super) fn age(&self, ghosts: &mut Ghosts, now: UnixMillis) {
        ghosts.age(ticks(now), self.half_life_bits());
    }

    #[inline]
    pub(super) fn rule(&self) -> Rule {
        if self.by_recency.load(Relaxed) == 0 { Rule::Frequency } else { Rule::Recency }
    }

    /// Reports how long a turnover of one shard took, and adapts the half-life. In a shard with
    /// popular keys, a turnover can be several times shorter than in others. So the half-life
    /// follows the mean of all reports. It changes only when the mean has clearly left the range of
    /// the current half-life, because each change also changes the weight of past uses. Of two
    /// reports at the same moment, one may be lost.
    pub(super) fn note_turnover(&self, millis: u64) {
        let reported = log2((millis.saturating_mul(Self::TURNOVERS) >> TICK_BITS).max(1));
        let mean = match self.half_life_mean.load(Relaxed) {
            UNKNOWN => reported,
            mean => mean + (reported - mean) / Self::REPORTS,
        };
        self.half_life_mean.store(mean, Relaxed);
        let middle = ((self.half_life_bits() << LOG_BITS) + LOG_ONE as u32 / 2) as i32;
        if (mean - middle).abs() > LOG_ONE / 2 + LOG_ONE / 4 {
            self.half_life_bits.store(((mean >> LOG_BITS) as u32).clamp(Self::SHORTEST, Self::LONGEST) as u8, Relaxed);
        }
    }

    /// Reports the result of a batch of simulated requests: the hits of the rule by frequency,
    /// minus those of the rule by recency. Of two reports at the same moment, one may be lost.
    pub(super) fn note_trial(&self, more_by_frequency: i32) {
        let lead = self.lead.load(Relaxed);
        let lead = lead - lead / Self::FORGETTING + more_by_frequency;
        self.lead.store(lead, Relaxed);
        if lead.abs() >= Self::DECISIVE {
            self.by_recency.store(u8::from(lead < 0), Relaxed);
        }
    }
}

impl Default for LrfuStats {
    /// Before the first reports, the rule by frequency applies, with a half-life of about nine
    /// minutes.
    fn default() -> Self {
        LrfuStats {
            half_life_bits: AtomicU8::new(14),
            half_life_mean: AtomicI32::new(UNKNOWN),
            by_recency: AtomicU8::new(0),
            lead: AtomicI32::new(0),
        }
    }
}

/// The value of `half_life_mean` before the first report. A mean is never negative.
const UNKNOWN: i32 = -1;
const LOG_BITS: u32 = 8;
const LOG_ONE: i32 = 1 << LOG_BITS;

/// The binary logarithm with [`LOG_BITS`] fractional bits, interpolated linearly between powers of
/// two.
fn log2(number: u64) -> i32 {
    let whole = number.ilog2();
    let fraction = (u128::from(number) << LOG_BITS >> whole) as i32 - LOG_ONE;
    whole as i32 * LOG_ONE + fraction
}

#[cfg(test)]
mod tests;
