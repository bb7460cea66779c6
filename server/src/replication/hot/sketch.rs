//! Estimates how often keys are read: a count-min sketch whose counters are halved each second.
//!
//! Each key has one counter in each row, and shares it with other keys. The lowest of its counters
//! is the estimate. It can be too high. It is too low only if two threads change a counter at the
//! same moment and one change is lost. Only counters below the new value are raised ("conservative
//! update": Estan and Varghese, 2002), so the many rare keys hardly raise the counters of the few
//! hot ones. The sketch takes the same memory for any number of keys.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

const ROWS: u32 = 4;

/// A row has `1 << COLUMN_BITS` counters. If 500,000 different keys are read in a second, each
/// estimate is too high by some 200.
const COLUMN_BITS: u32 = 12;

/// All counters are halved each second. So the counter of a key that is read n times a second stays
/// between n and 2n.
pub(super) struct Sketch {
    counters: Box<[AtomicU32]>,
    /// The latest second in which reads were counted.
    second: AtomicU64,
}

impl Default for Sketch {
    fn default() -> Self {
        let counters = (0..ROWS << COLUMN_BITS).map(|_| AtomicU32::new(0)).collect();
        Sketch { counters, second: AtomicU64::new(0) }
    }
}

impl Sketch {
    /// Counts `times` reads of a key, and returns the key's estimate. `second` is the present time
    /// in whole seconds.
    pub(super) fn add(&self, hash: u64, times: u32, second: u64) -> u32 {
        self.forget(second);
        self.count(hash, times)
    }

    /// Counts `times` reads of a key in the latest second, and returns the key's estimate.
    pub(super) fn count(&self, hash: u64, times: u32) -> u32 {
        let least = Self::places(hash).map(|place| self.counters[place].load(Relaxed)).min().unwrap_or_default();
        let count = least.saturating_add(times);
        for counter in Self::places(hash).map(|place| &self.counters[place]) {
            if counter.load(Relaxed) < count {
                counter.store(count, Relaxed);
            }
        }
        count
    }

    fn places(hash: u64) -> impl Iterator<Item = usize> {
        let column = move |row: u32| (hash >> (row * COLUMN_BITS)) as usize & ((1 << COLUMN_BITS) - 1);
        (0..ROWS).map(move |row| ((row as usize) << COLUMN_BITS) | column(row))
    }

    /// Halves the counters for each second that has ended. If the clock was set back, no counter is
    /// halved until the clock has caught up.
    fn forget(&self, second: u64) {
        let known = self.second.load(Relaxed);
        if second <= known || self.second.compare_exchange(known, second, Relaxed, Relaxed).is_err() {
            return;
        }
        let halvings = u32::try_from(second - known).unwrap_or(u32::MAX);
        for counter in &self.counters {
            counter.store(counter.load(Relaxed).checked_shr(halvings).unwrap_or(0), Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn hot_keys_are_distinguished_from_the_rest() {
        let (sketch, mut random) = (Sketch::default(), StdRng::seed_from_u64(7));
        let hot: Vec<u64> = (0..10).map(|_| random.random()).collect();
        let (mut counted, mut highest) = (vec![0; hot.len()], 0);
        for turn in 0..100_000 {
            highest = sketch.add(random.random(), 1, 7).max(highest);
            if turn % 100 == 0 {
                for (hot, counted) in hot.iter().zip(&mut counted) {
                    *counted = sketch.add(*hot, 1, 7);
                }
            }
        }
        assert!(counted.iter().all(|count| (1000..1100).contains(count)), "{counted:?}");
        assert!(highest < 200, "the estimate of a key that was read once is {highest}");
    }

    #[test]
    fn counts_are_halved_each_second() {
        let sketch = Sketch::default();
        assert_eq!(sketch.add(1, 1000, 7), 1000);
        assert_eq!(sketch.add(1, 0, 8), 500);
        assert_eq!(sketch.add(1, 0, 10), 125);
        assert_eq!(sketch.add(1, 0, 9), 125, "the clock was set back");
        assert_eq!(sketch.add(1, 1, 100_000), 1);
    }

    #[test]
    fn a_count_never_overflows() {
        let sketch = Sketch::default();
        sketch.add(1, u32::MAX, 7);
        assert_eq!(sketch.add(1, 5, 7), u32::MAX);
    }
}
