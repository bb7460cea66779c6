//! Current rates per second of commands and traffic, averaged over the last few samples.

use std::collections::VecDeque;

use forebay_store::UnixMillis;
use parking_lot::Mutex;

/// The number of samples in a mean. Redis uses the same number. With one sample every 100 ms, a
/// mean covers 1.5 seconds.
const SAMPLES: usize = 16;

/// The last samples of the totals, each with its time.
#[derive(Default)]
pub struct Rates {
    samples: Mutex<VecDeque<(UnixMillis, Totals)>>,
}

/// The numbers of commands and bytes: in total since the start, or per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    pub commands: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

impl Rates {
    /// Adds a sample. Call it at equal intervals.
    pub fn sample(&self, now: UnixMillis, totals: Totals) {
        let mut samples = self.samples.lock();
        samples.push_back((now, totals));
        if samples.len() > SAMPLES {
            samples.pop_front();
        }
    }

    /// The mean rates between the oldest and the newest sample. Zero before the second sample.
    /// After CONFIG RESETSTAT, the rates are too low for a moment, but never negative.
    pub fn per_second(&self) -> Totals {
        let samples = self.samples.lock();
        let (Some((start, first)), Some((end, last))) = (samples.front(), samples.back()) else {
            return Totals::default();
        };
        let millis = u64::try_from(end - start).unwrap_or(0);
        let rate = |first: u64, last: u64| (last.saturating_sub(first) * 1000).checked_div(millis).unwrap_or(0);
        Totals {
            commands: rate(first.commands, last.commands),
            bytes_in: rate(first.bytes_in, last.bytes_in),
            bytes_out: rate(first.bytes_out, last.bytes_out),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(commands: u64) -> Totals {
        Totals { commands, ..Totals::default() }
    }

    #[test]
    fn a_rate_ignores_old_samples() {
        let rates = Rates::default();
        assert_eq!(rates.per_second(), Totals::default());
        rates.sample(0, commands(1_000_000));
        for tick in 1..=SAMPLES as i64 {
            rates.sample(100 * tick, commands(1_000_000 + 50 * tick as u64));
        }
        assert_eq!(rates.per_second(), commands(500));
    }

    #[test]
    fn a_reset_between_samples_gives_no_negative_rate() {
        let rates = Rates::default();
        rates.sample(0, commands(10));
        rates.sample(100, commands(0));
        assert_eq!(rates.per_second(), commands(0));
    }
}
