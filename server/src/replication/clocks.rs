//! The times of day at other nodes. Expiry times are absolute, so a replica whose clock is ahead
//! would free keys that their owner still has.
//!
//! Each owner sends its time every second, and the replica answers with its own. A node carries a
//! received time forward by its monotonic clock. The result is never ahead of the sender's clock,
//! however long the message took.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_cluster::NodeNumber;
use forebay_store::UnixMillis;
use parking_lot::Mutex;
use tracing::warn;

use super::effect::Record;
use super::owner::outbox::Shared;
use super::owner::peer::Peer;
use crate::base::log_limit::LogLimit;

/// Clocks that differ by more than this many milliseconds are reported.
pub const TOLERATED: UnixMillis = 2_000;

/// A peer's clock counts as behind beyond this many milliseconds. A slow message looks the same.
pub const BEHIND: UnixMillis = 250;

/// A peer's time counts for this long, which covers the longest failover.
const READING_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct PeerClocks {
    readings: Mutex<BTreeMap<NodeNumber, Reading>>,
    is_any_behind: AtomicBool,
    warnings: LogLimit<1>,
}

struct Reading {
    time: UnixMillis,
    received: Instant,
    /// The least number of milliseconds by which the peer's clock was ahead.
    lead: UnixMillis,
}

impl PeerClocks {
    /// The time by which this node's replicas expire: the earliest of `now` and the peers' times.
    pub fn earliest(&self, now: UnixMillis) -> UnixMillis {
        let readings = self.readings.lock();
        let aged = readings.values().map(|reading| (reading.time, reading.received.elapsed()));
        let recent = aged.filter(|(_, age)| *age < READING_LIFETIME);
        recent.map(|(time, age)| time.saturating_add(age.as_millis() as UnixMillis)).fold(now, UnixMillis::min)
    }

    /// The peer whose clock is furthest ahead of this node's, if that exceeds [`TOLERATED`].
    pub fn furthest_ahead(&self) -> Option<(NodeNumber, Duration)> {
        let readings = self.readings.lock();
        let ahead = readings.iter().filter(|(_, it)| it.lead > TOLERATED && it.received.elapsed() < READING_LIFETIME);
        ahead.map(|(peer, reading)| (*peer, Duration::from_millis(reading.lead as u64))).max_by_key(|(_, lead)| *lead)
    }

    /// True if a replica may keep entries that have expired here, and serve them as the next owner.
    pub(super) fn is_any_behind(&self) -> bool {
        self.is_any_behind.load(Relaxed)
    }

    pub(super) fn send(&self, peer: &Peer, now: UnixMillis) {
        let mut record = Record::Clock { now }.encode();
        peer.outbox.push(peer.outbox.generation(), &Shared::new(&mut record, 0));
    }

    pub(super) fn note(&self, peer: NodeNumber, time: UnixMillis, now: UnixMillis) {
        let (received, lead) = (Instant::now(), time.saturating_sub(now));
        if lead > TOLERATED && self.warnings.allows(received) {
            warn!(
                "the clock of node {peer} is {} s ahead of this node's, so keys expire early or late after a failover: \
                 synchronize the clocks (NTP)",
                lead / 1000
            );
        }
        let mut readings = self.readings.lock();
        readings.retain(|_, reading| received - reading.received < READING_LIFETIME);
        readings.insert(peer, Reading { time, received, lead });
        self.is_any_behind.store(readings.values().any(|reading| reading.lead < -BEHIND), Relaxed);
    }
}
