//! Timers of periodic checks. Waking an idle thread costs more than such a check. So all of them
//! count from one moment, and the checks that are due share one wake-up.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior};

/// Ticks at once, and then at the multiples of `period`. Late ticks are left out.
pub fn every(period: Duration) -> Interval {
    static FIRST: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
    let mut ticks = tokio::time::interval_at(Instant::from_std(*FIRST), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}
