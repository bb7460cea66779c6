//! Detects steps of this node's time of day, such as those of NTP, by the monotonic clock.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant, UNIX_EPOCH};

use parking_lot::Mutex;

/// The error of a reading by rounding, in milliseconds.
const ROUNDING: i64 = 2;

/// Read it regularly, because two steps between readings can cancel each other out.
pub struct ClockSteps {
    start: Instant,
    watch: Mutex<Watch>,
}

/// Times are in milliseconds, and by the monotonic clock unless they are called `wall`.
#[derive(Default)]
struct Watch {
    margin: i64,
    /// The possible leads of the time of day at the last reading.
    lead: Option<RangeInclusive<i64>>,
    recent_until: i64,
    backward: i64,
}

impl Default for ClockSteps {
    fn default() -> ClockSteps {
        let watch = Watch { margin: ClockSteps::MARGIN.as_millis() as i64, ..Watch::default() };
        ClockSteps { start: Instant::now(), watch: Mutex::new(watch) }
    }
}

impl ClockSteps {
    /// A step counts as recent for its own size and this margin, which outlasts a read lease.
    pub const MARGIN: Duration = Duration::from_millis(400);

    /// Reads the clocks, and returns true if a step in either direction is recent.
    pub fn has_recent(&self) -> bool {
        let (mut watch, monotonic) = (self.watch.lock(), || self.start.elapsed().as_millis() as i64);
        watch.note(monotonic(), UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64, monotonic())
    }

    /// Reads the clocks, and returns the sum of the steps backward since the last call.
    pub fn take_backward(&self) -> Duration {
        self.has_recent();
        Duration::from_millis(std::mem::take(&mut self.watch.lock().backward) as u64)
    }
}

impl Watch {
    /// `wall` was read between the other times, so a pause of the thread is no step.
    fn note(&mut self, before: i64, wall: i64, after: i64) -> bool {
        let (least, most) = (wall - after - ROUNDING, wall - before + ROUNDING);
        if let Some(last) = self.lead.replace(least..=most).filter(|last| most < *last.start() || *last.end() < least) {
            let size = (most - last.start()).max(last.end() - least);
            self.recent_until = self.recent_until.max(after) + size + self.margin;
            self.backward += if most < *last.start() { size } else { 0 };
        }
        before < self.recent_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_matters_for_its_size_and_a_pause_is_none() {
        for step in [-5_000, 5_000] {
            let mut watch = Watch { margin: 400, ..Watch::default() };
            assert!(!watch.note(0, 90_000, 0) && !watch.note(100, 90_300, 900) && !watch.note(999, 91_000, 999));
            let matters = [1_000, 6_400, 6_500].map(|now| watch.note(now, 90_000 + now + step, now));
            assert_eq!(matters, [true, true, false]);
            assert_eq!(watch.backward / 1_000, (-step / 1_000).max(0));
        }
    }
}
