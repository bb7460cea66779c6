//! A point in time that threads share without a lock.

use std::sync::LazyLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Microseconds since [`START`], rounded down, plus 1. The default, 0, is before all times.
pub(crate) struct Moment(AtomicU64);

impl Default for Moment {
    fn default() -> Moment {
        LazyLock::force(&START);
        Moment(AtomicU64::new(0))
    }
}

impl Moment {
    /// Does nothing if it is later already.
    pub(crate) fn advance_to(&self, time: Instant) {
        self.0.fetch_max(time.saturating_duration_since(*START).as_micros() as u64 + 1, SeqCst);
    }

    pub(crate) fn clear(&self) {
        self.0.store(0, SeqCst);
    }

    /// Zero if it lies ahead.
    #[inline]
    pub(crate) fn elapsed(&self) -> Duration {
        let micros = self.0.load(SeqCst).checked_sub(1);
        micros.map_or(Duration::MAX, |micros| START.elapsed().saturating_sub(Duration::from_micros(micros)))
    }
}
