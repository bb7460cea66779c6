//! Chooses the requests whose keys are counted for the console.
//!
//! Finding a key's group would slow every hit down. So each thread examines every request only
//! under light load, and otherwise about fifty a second. A sample's *weight* is the number of requests
//! since the previous sample. Counts are therefore exact under light load, and estimates otherwise.

use std::cell::Cell;

use forebay_store::UnixMillis;

/// After this time, the distance between samples is halved twice. A longer pause resets it.
const WINDOW_MILLIS: i64 = 1000;

/// The distance between samples doubles after this many.
const SAMPLES_PER_STEP: u32 = 24;

/// The longest distance is 2,048 requests, so that a busy thread still has enough samples.
const MAX_DOUBLINGS: u32 = 11;

thread_local! {
    static SAMPLER: Sampler = const { Sampler::new() };
}

struct Sampler {
    /// The requests to skip before the next sample.
    left: Cell<u32>,
    window_end: Cell<UnixMillis>,
    /// The distance from the previous sample to the next one.
    distance: Cell<u32>,
    /// The recent samples, which decide the distance.
    taken: Cell<u32>,
    random: Cell<u32>,
}

/// The weight of the present request, if it is a sample.
#[inline(always)]
pub fn weight(now: UnixMillis) -> Option<u32> {
    SAMPLER.with(|sampler| sampler.weight(now))
}

impl Sampler {
    const fn new() -> Sampler {
        Sampler {
            left: Cell::new(0),
            window_end: Cell::new(0),
            distance: Cell::new(1),
            taken: Cell::new(0),
            random: Cell::new(0x9e37_79b9),
        }
    }

    #[inline(always)]
    fn weight(&self, now: UnixMillis) -> Option<u32> {
        match self.left.get().checked_sub(1) {
            Some(left) if now < self.window_end.get() => {
                self.left.set(left);
                None
            }
            _ => Some(self.take(now)),
        }
    }

    #[cold]
    fn take(&self, now: UnixMillis) -> u32 {
        let overdue = now - self.window_end.get();
        // After a pause, a request says nothing about the skipped ones.
        let has_paused = overdue > WINDOW_MILLIS;
        let weight = if has_paused { 1 } else { self.distance.get() - self.left.get() };
        if !(-WINDOW_MILLIS..0).contains(&overdue) {
            self.window_end.set(now + WINDOW_MILLIS);
            self.taken.set(if has_paused { 0 } else { self.taken.get().saturating_sub(2 * SAMPLES_PER_STEP) });
        }
        self.taken.set((self.taken.get() + 1).min(MAX_DOUBLINGS * SAMPLES_PER_STEP));
        // Random distances, because requests often repeat in a fixed pattern.
        let doublings = self.taken.get() / SAMPLES_PER_STEP;
        self.left.set(xorshift(&self.random) & ((1 << doublings) - 1));
        self.distance.set(self.left.get() + 1);
        weight
    }
}

/// The next number of Marsaglia's xorshift generator (2003). The state must not be zero.
#[inline]
fn xorshift(state: &Cell<u32>) -> u32 {
    let mut random = state.get();
    random ^= random << 13;
    random ^= random >> 17;
    random ^= random << 5;
    state.set(random);
    random
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn light_load_is_counted_exactly_also_after_a_burst() {
        let sampler = Sampler::new();
        assert!((0..100_000).filter_map(|_| sampler.weight(5_000)).count() < 500);
        assert!((0..200).all(|request| sampler.weight(9_000 + request * 50) == Some(1)));
    }

    #[test]
    fn steady_load_has_few_samples() {
        let sampler = Sampler::new();
        let samples = (0..100_000).filter_map(|millis| sampler.weight(millis)).count();
        assert!((4_000..6_000).contains(&samples), "{samples} in 100 s");
    }

    #[test]
    fn weights_estimate_the_shares_of_a_fixed_pattern() {
        let (sampler, mut counts) = (Sampler::new(), [0; 4]);
        for request in 0..2_000_000 {
            counts[request % 4] += sampler.weight(request as i64 / 100).unwrap_or(0);
        }
        assert!((1_997_952..=2_000_000).contains(&counts.iter().sum::<u32>()), "{counts:?}");
        assert!(counts.iter().all(|count| (425_000..575_000).contains(count)), "{counts:?}");
    }
}
