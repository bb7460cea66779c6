//! Latency spikes, which `LATENCY` reports. An event is a kind of work, such as `command` or
//! `expire-cycle`. It has a spike when one run of this work takes at least
//! `latency-monitor-threshold` milliseconds. With a threshold of 0, no spikes are recorded.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;

/// Samples that are kept per event (Redis' `LATENCY_TS_LEN`).
const HISTORY: usize = 160;

/// Spikes by event name. The names are constants in the code, so their number is bounded.
#[derive(Default)]
pub struct LatencyEvents {
    events: Mutex<BTreeMap<&'static str, LatencyEvent>>,
}

/// One event's spikes.
#[derive(Debug, Clone, Default)]
pub struct LatencyEvent {
    /// Oldest first. Each second has at most one sample: its worst spike.
    pub samples: VecDeque<LatencySample>,
    /// The worst spike since the start or the last reset, in milliseconds.
    pub worst: u64,
}

/// The worst spike of one second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LatencySample {
    /// Unix time in seconds.
    pub at: i64,
    /// Milliseconds.
    pub millis: u64,
}

impl LatencyEvents {
    /// Records a spike.
    pub fn add(&self, event: &'static str, at: i64, millis: u64) {
        let mut events = self.events.lock();
        let event = events.entry(event).or_default();
        event.worst = event.worst.max(millis);
        match event.samples.back_mut() {
            Some(last) if last.at == at => last.millis = last.millis.max(millis),
            _ => {
                event.samples.push_back(LatencySample { at, millis });
                if event.samples.len() > HISTORY {
                    event.samples.pop_front();
                }
            }
        }
    }

    /// Every event with its spikes, in alphabetical order.
    pub fn all(&self) -> Vec<(&'static str, LatencyEvent)> {
        self.events.lock().iter().map(|(name, event)| (*name, event.clone())).collect()
    }

    /// Removes the events for which `which` is true. Returns their number.
    pub fn reset(&self, which: impl Fn(&str) -> bool) -> usize {
        let mut events = self.events.lock();
        let before = events.len();
        events.retain(|name, _| !which(name));
        before - events.len()
    }
}
