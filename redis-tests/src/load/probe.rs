//! A client that repeats the same requests and records their latencies. The latencies show how much
//! the server's other work delays a user.

use std::fmt;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use super::generator::Generator;
use crate::connection::encode;

/// Time limit for one reply.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A running probe. It sends the next request when the last reply has arrived and the pause is
/// over.
pub struct Probe(Generator<Vec<Duration>>);

/// The requests of a probe.
pub struct ProbeRequests {
    /// Requests that are sent together.
    pub requests: Vec<Vec<u8>>,
    /// The length in bytes of the reply to each request.
    pub answer: usize,
    /// The pause between a reply and the next request.
    pub rest: Duration,
}

/// The measured latencies. Requests that are sent together have one latency: the time until their
/// last reply.
#[derive(Clone, Debug, Default)]
pub struct Latencies {
    sorted: Vec<Duration>,
}

impl ProbeRequests {
    /// One request at a time, at most a thousand a second, so that the probe itself causes no load.
    pub fn single(args: &[&str], answer: usize) -> Self {
        Self { requests: vec![encode(args)], answer, rest: Duration::from_millis(1) }
    }

    /// Sends `requests` together, again and again, without a pause, to cause load.
    pub fn pipeline(requests: Vec<Vec<u8>>, answer: usize) -> Self {
        Self { requests, answer, rest: Duration::ZERO }
    }
}

impl Probe {
    /// Connects and starts to send requests.
    ///
    /// # Panics
    /// When the server does not accept the connection.
    pub fn start(address: SocketAddr, requests: ProbeRequests) -> Self {
        let mut stream = TcpStream::connect(address).unwrap_or_else(|error| panic!("{address}: {error}"));
        stream.set_nodelay(true).and_then(|()| stream.set_read_timeout(Some(TIMEOUT))).expect("socket options");
        let (request, mut answer) = (requests.requests.concat(), vec![0; requests.answer * requests.requests.len()]);
        let mut probe = Self(Generator::default());
        probe.0.add(requests.rest, move |latencies| {
            let began = Instant::now();
            stream.write_all(&request).and_then(|()| stream.read_exact(&mut answer)).expect("a probe gets its reply");
            latencies.push(began.elapsed());
        });
        probe
    }

    /// Stops the probe and returns the latencies.
    ///
    /// # Panics
    /// When a reply did not arrive.
    pub fn end(self) -> Latencies {
        Latencies::of(self.0.end().concat())
    }
}

impl Latencies {
    pub(super) fn of(mut latencies: Vec<Duration>) -> Self {
        latencies.sort_unstable();
        Self { sorted: latencies }
    }

    /// The number of latencies.
    pub fn count(&self) -> usize {
        self.sorted.len()
    }

    /// The quantile for a `share` from 0 to 1. For 0.99, 99 % of all latencies are not higher.
    pub fn quantile(&self, share: f64) -> Duration {
        let last = self.sorted.len().saturating_sub(1);
        let at = (share * last as f64).round() as usize;
        self.sorted.get(at).copied().unwrap_or_default()
    }

    /// The highest latency.
    pub fn slowest(&self) -> Duration {
        self.quantile(1.0)
    }

    /// The number of latencies above `limit`.
    pub fn over(&self, limit: Duration) -> usize {
        self.sorted.len() - self.sorted.partition_point(|took| *took <= limit)
    }
}

impl fmt::Display for Latencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (median, p99, p999) = (self.quantile(0.5), self.quantile(0.99), self.quantile(0.999));
        write!(
            f,
            "{} latencies, p50 {median:.2?}, p99 {p99:.2?}, p99.9 {p999:.2?}, slowest {:.2?}",
            self.count(),
            self.slowest()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_measured_latencies() {
        let latencies = Latencies { sorted: (1..=1000).map(Duration::from_micros).collect() };
        assert_eq!(latencies.quantile(0.0), Duration::from_micros(1));
        assert_eq!(latencies.slowest(), Duration::from_micros(1000));
        assert_eq!(latencies.over(Duration::from_micros(990)), 10);
        assert_eq!(Latencies::default().slowest(), Duration::ZERO);
    }
}
