//! Selects the requested keys at random.

use std::fmt;

use clap::ValueEnum;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// The distribution of the requests over the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Spread {
    /// Every key has the same probability.
    Uniform,
    /// Few keys get most requests: Zipf's law with exponent 0.99, as in YCSB.
    Zipf,
    /// One key gets half of all requests.
    Hot,
}

/// The exponent of [`Spread::Zipf`].
const ZIPF_EXPONENT: f64 = 0.99;

/// The share of the requests that go to the hot key of [`Spread::Hot`].
const HOT_SHARE: f64 = 0.5;

/// Draws random keys, the same ones in every run.
pub(crate) struct Draw {
    keys: usize,
    /// The share of draws that is reserved for the first key.
    hot: f64,
    /// Cumulative probabilities of the keys for [`Spread::Zipf`], otherwise empty.
    cumulated: Vec<f64>,
    random: SmallRng,
}

impl Draw {
    /// Draws from `0..keys`.
    pub(crate) fn new(spread: Spread, keys: usize, seed: u64) -> Draw {
        let cumulated = match spread {
            Spread::Uniform | Spread::Hot => Vec::new(),
            Spread::Zipf => zipf(keys, ZIPF_EXPONENT),
        };
        let hot = if spread == Spread::Hot { HOT_SHARE } else { 0.0 };
        Draw { keys, hot, cumulated, random: SmallRng::seed_from_u64(seed) }
    }

    pub(crate) fn next(&mut self) -> usize {
        if self.hot > 0.0 && self.random.random_bool(self.hot) {
            return 0;
        }
        if self.cumulated.is_empty() {
            return self.random.random_range(0..self.keys);
        }
        let point = self.random.random::<f64>();
        self.cumulated.partition_point(|&probability| probability < point).min(self.keys - 1)
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Spread::Uniform => "uniform",
            Spread::Zipf => "Zipf",
            Spread::Hot => "one hot",
        })
    }
}

/// The cumulative probabilities of Zipf's law for `keys` ranks.
pub(crate) fn zipf(keys: usize, exponent: f64) -> Vec<f64> {
    let mut sum = 0.0;
    let mut cumulated: Vec<f64> = (1..=keys)
        .map(|rank| {
            sum += (rank as f64).powf(-exponent);
            sum
        })
        .collect();
    cumulated.iter_mut().for_each(|probability| *probability /= sum);
    cumulated
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(spread: Spread) -> Vec<u32> {
        let mut counts = vec![0; 100];
        let mut draw = Draw::new(spread, counts.len(), 1);
        (0..100_000).for_each(|_| counts[draw.next()] += 1);
        counts
    }

    #[test]
    fn a_uniform_distribution_has_no_hot_keys() {
        assert!(counts(Spread::Uniform).iter().all(|count| (800..1200).contains(count)));
    }

    #[test]
    fn the_hot_key_gets_half_of_the_requests() {
        assert!((49_500..51_500).contains(&counts(Spread::Hot)[0]));
    }

    #[test]
    fn the_second_key_of_zipf_gets_half_the_requests_of_the_first() {
        let counts = counts(Spread::Zipf);
        let ratio = f64::from(counts[0]) / f64::from(counts[1]);
        assert!((1.8..2.2).contains(&ratio), "{ratio}");
        assert!(counts[0] > 15 * counts[99]);
    }
}
