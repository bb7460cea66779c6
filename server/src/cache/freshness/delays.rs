//! The distribution of the delays from a change's commit to its arrival at the key's owner.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The range from each power of two to the next has eight buckets of equal width. So a quantile is
/// accurate to an eighth of its value.
const SUB_BUCKET_BITS: u32 = 3;
const SUB_BUCKETS: u64 = 1 << SUB_BUCKET_BITS;

/// The number of powers of two that have buckets. They cover delays of up to 2^36 µs, which is
/// nineteen hours. Longer delays are counted in the last bucket.
const POWERS: u32 = 36;

const BUCKETS: usize = (POWERS * SUB_BUCKETS as u32) as usize;

/// The number of delays in each bucket.
#[derive(Debug)]
pub struct Delays {
    counts: Box<[AtomicU64]>,
    micros: AtomicU64,
}

impl Default for Delays {
    fn default() -> Self {
        Delays { counts: (0..BUCKETS).map(|_| AtomicU64::new(0)).collect(), micros: AtomicU64::new(0) }
    }
}

impl Delays {
    /// Counts a delay.
    pub fn add(&self, micros: u64) {
        self.counts[bucket(micros)].fetch_add(1, Relaxed);
        self.micros.fetch_add(micros, Relaxed);
    }

    /// The sum of all delays, in microseconds.
    pub fn sum(&self) -> u64 {
        self.micros.load(Relaxed)
    }

    /// The quantile for a `share` from 0 to 1, in microseconds. For 0.99, 99 % of all delays were
    /// not longer. 0 if there were no delays.
    pub fn quantile(&self, share: f64) -> u64 {
        let counts: Vec<u64> = self.counts.iter().map(|count| count.load(Relaxed)).collect();
        let rank = (counts.iter().sum::<u64>() as f64 * share).ceil() as u64;
        let mut passed = 0;
        for (bucket, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
            passed += count;
            if passed >= rank {
                return bound(bucket);
            }
        }
        0
    }

    /// The number of delays of 0 to 1 µs, of 2 to 3 µs, of 4 to 7 µs, and so on. The numbers are
    /// not cumulative.
    pub fn by_powers(&self) -> Vec<u64> {
        self.counts.chunks(SUB_BUCKETS as usize).map(|row| row.iter().map(|count| count.load(Relaxed)).sum()).collect()
    }
}

/// The bucket of a delay. From 8 µs on, each power of two uses its eight buckets. From 1 to 7 µs,
/// each whole microsecond has its own bucket, and the other buckets stay empty. A delay of 0 counts
/// as 1 µs.
fn bucket(micros: u64) -> usize {
    let micros = micros.clamp(1, (1 << POWERS) - 1);
    let power = micros.ilog2();
    let sub_bucket = match power.checked_sub(SUB_BUCKET_BITS) {
        Some(shift) => (micros >> shift) & (SUB_BUCKETS - 1),
        None => (micros << (SUB_BUCKET_BITS - power)) & (SUB_BUCKETS - 1),
    };
    (u64::from(power) * SUB_BUCKETS + sub_bucket) as usize
}

/// The highest delay that falls into the bucket, in microseconds.
fn bound(bucket: usize) -> u64 {
    let (power, sub_bucket) = (bucket as u64 / SUB_BUCKETS, bucket as u64 % SUB_BUCKETS);
    let above = ((SUB_BUCKETS + sub_bucket + 1) << power).div_ceil(SUB_BUCKETS);
    above.saturating_sub(1).max(1 << power)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_bound_is_accurate_to_an_eighth(micros in 1u64..1 << 35) {
            let bound = bound(bucket(micros));
            prop_assert!(bound >= micros && bound <= micros + micros / 8 + 1, "{micros} -> {bound}");
        }
    }

    #[test]
    fn small_delays_have_exact_bounds() {
        (1..16).for_each(|micros| assert_eq!(bound(bucket(micros)), micros));
    }

    #[test]
    fn quantiles_follow_the_added_delays() {
        let delays = Delays::default();
        assert_eq!(delays.quantile(0.5), 0);
        (1..=100).for_each(|millis| delays.add(millis * 1_000));
        let [half, most] = [0.5, 0.99].map(|share| delays.quantile(share) / 1_000);
        assert!((50..58).contains(&half) && (99..113).contains(&most), "{half} {most}");
        assert_eq!(delays.by_powers().iter().sum::<u64>(), 100);
        assert_eq!(delays.sum(), 5_050_000);
    }
}
