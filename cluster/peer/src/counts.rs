//! Statistics of the calls to another node.

use std::ops::AddAssign;
use std::time::Duration;

/// One call in this many is timed, because reading the clock for each call would slow forwarding
/// down. It is a prime, so that a pipeline of a round length is not always timed at one position.
pub const TIMED_EVERY: u64 = 31;

/// The upper bound of the first bucket of round trips. Each further bound is twice the one before.
const FIRST_BOUND: Duration = Duration::from_micros(32);

/// The number of buckets with an upper bound. The highest bound, 34 s, exceeds a call's timeout.
const BOUNDS: usize = 21;

/// The calls of this process to one node. Replication streams and Raft are not included.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallCounts {
    /// Calls that got a reply, have failed, or are pending.
    pub calls: u64,
    pub pending: u64,
    pub failures: Failures,
    pub sent: Traffic,
    pub received: Traffic,
    pub round_trips: RoundTrips,
}

/// Failed calls, by the variant of [`CallError`](super::CallError).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Failures {
    pub unreachable: u64,
    pub broken: u64,
    pub busy: u64,
    pub too_large: u64,
}

/// The gRPC messages of one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub messages: u64,
    /// The content of the messages, without the headers of gRPC, HTTP/2 and TLS.
    pub bytes: u64,
}

/// A histogram of the times from a call to its reply, for one call in [`TIMED_EVERY`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoundTrips {
    /// One count for each of [`Self::bounds`], and a last one for longer times.
    pub counts: [u64; BOUNDS + 1],
    pub sum: Duration,
}

impl AddAssign<&CallCounts> for CallCounts {
    fn add_assign(&mut self, other: &CallCounts) {
        self.calls += other.calls;
        self.pending += other.pending;
        self.failures.unreachable += other.failures.unreachable;
        self.failures.broken += other.failures.broken;
        self.failures.busy += other.failures.busy;
        self.failures.too_large += other.failures.too_large;
        for (sum, traffic) in [(&mut self.sent, other.sent), (&mut self.received, other.received)] {
            sum.messages += traffic.messages;
            sum.bytes += traffic.bytes;
        }
        self.round_trips.sum += other.round_trips.sum;
        self.round_trips.counts.iter_mut().zip(other.round_trips.counts).for_each(|(sum, count)| *sum += count);
    }
}

impl RoundTrips {
    /// The upper bounds of the buckets, in ascending order.
    pub fn bounds() -> impl Iterator<Item = Duration> {
        (0..BOUNDS).map(|bucket| FIRST_BOUND * (1 << bucket))
    }

    pub(crate) fn add(&mut self, took: Duration) {
        self.counts[Self::bounds().take_while(|bound| took > *bound).count()] += 1;
        self.sum += took;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_trip_is_counted_in_the_first_bucket_that_includes_it() {
        let mut round_trips = RoundTrips::default();
        [0, 32, 33, 64, 3_600_000_000].into_iter().for_each(|micros| round_trips.add(Duration::from_micros(micros)));
        assert_eq!((&round_trips.counts[..3], round_trips.counts[BOUNDS]), (&[2, 2, 0][..], 1));
        assert_eq!(round_trips.sum, Duration::from_micros(3_600_000_129));
    }

    #[test]
    fn the_counts_of_two_links_add_up() {
        let counts = |n: u64| CallCounts {
            calls: n,
            pending: 2 * n,
            failures: Failures { unreachable: 3 * n, broken: 4 * n, busy: 5 * n, too_large: 6 * n },
            sent: Traffic { messages: 7 * n, bytes: 8 * n },
            received: Traffic { messages: 9 * n, bytes: 10 * n },
            round_trips: RoundTrips { counts: [11 * n; BOUNDS + 1], sum: Duration::from_secs(12 * n) },
        };
        let mut sum = counts(1);
        sum += &counts(2);
        assert_eq!(sum, counts(3));
    }
}
