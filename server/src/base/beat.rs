//! Timers of periodic checks. Waking an idle thread costs more than such a check. So all of them
//! count from one moment, and the checks that are due share one wake-up.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tokio::time::{Interval, MissedTickBehavior};

static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Ticks at once, and then at the multiples of `period`. Late ticks are left out.
pub fn every(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval_at((*FIRST).into(), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// The first multiple of `period` after `time`.
pub fn next(period: Duration, time: Instant) -> Instant {
    let past = time.saturating_duration_since(*FIRST).as_nanos() % period.as_nanos();
    time + period - Duration::from_nanos(past as u64)
}
