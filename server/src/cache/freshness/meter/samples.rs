//! The samples and the results of the freshness meter ([`crate::cache::freshness::meter`]).

pub(super) mod sampler;

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_feed::{AffectedKeys, FeedChange};
use forebay_origin::Xid;
use parking_lot::Mutex;

use sampler::{SampledChange, Sampler};

/// The ages at which a change is checked, with their names. The age counts from its commit.
pub const AGES: [(Duration, &str); 4] = [
    (Duration::from_millis(100), "100ms"),
    (Duration::from_secs(1), "1s"),
    (Duration::from_secs(10), "10s"),
    (Duration::from_secs(60), "60s"),
];

/// The highest number of samples a second that can be configured.
pub const MOST_SAMPLES: u64 = 1000;

/// The longest key that is sampled, in bytes.
const LONGEST_KEY: usize = 1024;

/// The most late changes that are remembered. Their samples are due at once.
const MAX_LATE: usize = 8192;

/// A kind of place where a value can be served from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The key's owner.
    Owner,
    /// A node with a replica that can be promoted.
    Replica,
}

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is no entry, or it is as new as the change.
    Fresh,
    /// The entry is older than the change.
    Stale,
    /// The meter cannot decide whether the entry is older than the change.
    Unknown,
}

impl Place {
    pub const ALL: [Place; 2] = [Place::Owner, Place::Replica];

    pub fn as_str(self) -> &'static str {
        match self {
            Place::Owner => "owner",
            Place::Replica => "replica",
        }
    }
}

impl Verdict {
    pub const ALL: [Verdict; 3] = [Verdict::Fresh, Verdict::Stale, Verdict::Unknown];

    pub fn as_str(self) -> &'static str {
        match self {
            Verdict::Fresh => "fresh",
            Verdict::Stale => "stale",
            Verdict::Unknown => "unknown",
        }
    }
}

/// The number of results, by age, place and verdict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MeterTotals([[[u64; Verdict::ALL.len()]; Place::ALL.len()]; AGES.len()]);

/// The share of checked values that were fresh. It is displayed rounded down, so that it is 1 only
/// if all were fresh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    pub fresh: u64,
    pub stale: u64,
}

/// The state of this node's freshness meter.
#[derive(Default)]
pub struct Meter {
    sampler: Mutex<Sampler>,
    /// The changes that arrived after their first check was due: the delay, and true if an entry was removed.
    late: Mutex<VecDeque<(Xid, Duration, bool)>>,
    /// The results of this node as the feed leader.
    own: [[[AtomicU64; Verdict::ALL.len()]; Place::ALL.len()]; AGES.len()],
    /// The results of all feed leaders of the cluster, as far as this node knows them.
    totals: Mutex<MeterTotals>,
}

impl Meter {
    /// Offers the keys of a new change to the sampler, which may select some of them for later
    /// checks. A change cannot be checked if it has no transaction id, or if it invalidates all
    /// keys of a group.
    pub(crate) fn offer(&self, change: &FeedChange, committed: Instant) {
        let Some(xid) = change.xid else { return };
        let mut sampler = self.sampler.lock();
        for affected in &change.affected {
            if let AffectedKeys::These(keys) = &affected.keys {
                let keys = keys.iter().filter(|key| key.len() <= LONGEST_KEY);
                keys.for_each(|key| sampler.offer(key, xid, committed, &mut rand::random::<u64>));
            }
        }
    }

    /// Notes the time from the commit of an applied change to its arrival.
    pub(crate) fn note_delay(&self, change: &FeedChange, delay: Duration, has_removed: bool) {
        let Some(xid) = change.xid.filter(|_| delay > AGES[0].0) else { return };
        let mut late = self.late.lock();
        late.truncate(MAX_LATE - 1);
        late.push_front((xid, delay, has_removed));
    }

    /// The verdict at an age that had passed when the change arrived. A check could only show the state
    /// after the change.
    pub(crate) fn verdict_before_arrival(&self, xid: Xid, age: usize) -> Option<Verdict> {
        let late = self.late.lock();
        let (.., has_removed) = late.iter().find(|(other, delay, _)| *other == xid && *delay > AGES[age].0)?;
        Some(if *has_removed { Verdict::Stale } else { Verdict::Unknown })
    }

    /// The samples of the period that ends now. From now on, at most `rate` samples are taken per
    /// second.
    pub(crate) fn take_samples(&self, rate: u64) -> Vec<SampledChange> {
        self.sampler.lock().end_period(rate)
    }

    pub(crate) fn count(&self, age: usize, place: Place, verdict: Verdict) {
        self.own[age][place as usize][verdict as usize].fetch_add(1, Relaxed);
        self.totals.lock().0[age][place as usize][verdict as usize] += 1;
    }

    /// The results of the whole cluster.
    pub fn totals(&self) -> MeterTotals {
        *self.totals.lock()
    }

    /// The number of results of this kind that this node has found as the feed leader.
    pub fn own(&self, age: usize, place: Place, verdict: Verdict) -> u64 {
        self.own[age][place as usize][verdict as usize].load(Relaxed)
    }

    /// Stores the totals that the feed leader has sent.
    pub(crate) fn store_totals(&self, totals: MeterTotals) {
        *self.totals.lock() = totals;
    }
}

impl MeterTotals {
    /// The number of results of this kind.
    pub fn of(&self, age: usize, place: Place, verdict: Verdict) -> u64 {
        self.0[age][place as usize][verdict as usize]
    }

    /// The share of fresh values at all places together.
    pub fn share(&self, age: usize) -> Share {
        let sum = |verdict| Place::ALL.iter().map(|place| self.of(age, *place, verdict)).sum();
        Share { fresh: sum(Verdict::Fresh), stale: sum(Verdict::Stale) }
    }

    /// The number of results with this verdict.
    pub fn sum(&self, verdict: Verdict) -> u64 {
        let ages = 0..AGES.len();
        ages.flat_map(|age| Place::ALL.map(|place| self.of(age, place, verdict))).sum()
    }

    /// The results of each age.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = &[u64]> {
        self.0.iter().map(|of_age| of_age.as_flattened())
    }

    pub(crate) fn numbers_mut(&mut self) -> impl Iterator<Item = &mut [u64]> {
        self.0.iter_mut().map(|of_age| of_age.as_flattened_mut())
    }
}

impl Share {
    /// The number of nines in the share, such as 3 for 0.999. If all values are fresh, the number
    /// of checks limits the result: 1,000 checks can show 3 nines.
    pub fn nines(self) -> f64 {
        let all = self.fresh + self.stale;
        (all.max(1) as f64 / self.stale.max(1) as f64).log10()
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DIGITS: u64 = 10_000_000;
        match (self.fresh, self.stale) {
            (0, 0) => f.write_str("none"),
            (_, 0) => f.write_str("1"),
            (fresh, stale) => {
                let parts = u128::from(fresh) * u128::from(DIGITS) / u128::from(fresh + stale);
                write!(f, "0.{parts:07}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_never_rounded_up() {
        let share = |fresh, stale| Share { fresh, stale }.to_string();
        assert_eq!([share(0, 0), share(5, 0), share(0, 3)], ["none", "1", "0.0000000"]);
        assert_eq!([share(2, 1), share(99_999, 1), share(u64::MAX / 2, 1)], ["0.6666666", "0.9999900", "0.9999999"]);
    }

    #[test]
    fn nines_are_limited_by_the_number_of_checks() {
        let nines = |fresh, stale| Share { fresh, stale }.nines();
        assert_eq!([nines(0, 0), nines(1, 0), nines(1000, 0), nines(999, 1)], [0.0, 0.0, 3.0, 3.0]);
        assert!((nines(99_998, 2) - 4.699).abs() < 0.001);
    }

    #[test]
    fn results_are_counted_by_age_place_and_verdict() {
        let meter = Meter::default();
        meter.count(0, Place::Owner, Verdict::Fresh);
        meter.count(0, Place::Replica, Verdict::Stale);
        meter.count(3, Place::Replica, Verdict::Unknown);
        let totals = meter.totals();
        assert_eq!(totals.share(0), Share { fresh: 1, stale: 1 });
        assert_eq!(totals.share(3), Share { fresh: 0, stale: 0 });
        assert_eq!(totals.of(3, Place::Replica, Verdict::Unknown), 1);
        assert_eq!(Verdict::ALL.map(|verdict| totals.sum(verdict)), [1, 1, 1]);
        assert_eq!(meter.own(0, Place::Replica, Verdict::Stale), 1);
        meter.store_totals(MeterTotals::default());
        assert_eq!((meter.totals().sum(Verdict::Fresh), meter.own(0, Place::Owner, Verdict::Fresh)), (0, 1));
    }
}
