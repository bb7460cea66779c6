//! The load generator. A [`Load`] is many clients that check and record each reply. Their
//! statistics show the effect of a fault on users.
//!
//! A [`probe`] records only latencies, and a [`herd`] sends one request on thousands of
//! connections.

pub(crate) mod generator;
pub mod herd;
pub mod probe;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::failover_client::{CallResult, ClosedConnections, FailoverClient};
use crate::connection::Connection;
use crate::process::eventually;
use crate::reply::Reply;
use generator::{Generator, await_more};
use probe::Latencies;

/// The number of kinds of failures that a report shows.
const SHOWN_KINDS: usize = 6;

/// The beginning of the description of a reply that is neither an error nor correct.
const WRONG: &str = "wrong reply to";

/// The pause of a client of [`Load::add`], which leaves CPU time for a database on this machine.
const REST: Duration = Duration::from_millis(1);

/// Options of the clients. The value of each key follows from its name (see [`value_of`]), so the
/// clients can check every reply.
#[derive(Clone, Debug)]
pub struct LoadOptions {
    pub clients: usize,
    /// The prefix of the keys that are read: `product` for `product:0` and so on. The clients never
    /// write them: the test writes them before the start, or a group loads them.
    pub reads: String,
    /// The prefix of the keys that are written.
    pub writes: String,
    /// The number of keys of each prefix.
    pub keys: u32,
    /// The share of writes among the requests that are not increments, 0 to 1.
    pub write_share: f64,
    /// The share of increments, 0 to 1. Each client has its own counter, so a lost or repeated
    /// increment shows as a wrong reply.
    pub count_share: f64,
    /// True if clients repeat a request when its connection is closed without a reset (see
    /// [`FailoverClient::retrying_closed`]).
    pub retries_closed: bool,
    /// The pause between two requests of a client. Without it, the clients take the processors from
    /// the nodes on the same machine.
    pub rest: Duration,
    /// How long a client waits for a connection, and for a reply, before it gives up.
    pub timeout: Duration,
    pub seed: u64,
}

impl Default for LoadOptions {
    fn default() -> Self {
        let (rest, timeout) = (Duration::from_millis(4), Duration::from_secs(8));
        let (reads, writes) = ("product".to_owned(), "note".to_owned());
        let (clients, keys, write_share, count_share, retries_closed, seed) = (24, 1000, 0.1, 0.0, false, 1);
        Self { clients, reads, writes, keys, write_share, count_share, retries_closed, rest, timeout, seed }
    }
}

/// Running clients.
pub struct Load {
    began: Instant,
    /// The start of each phase, since the start of the load.
    phases: Vec<Duration>,
    shared: Arc<Shared>,
    clients: Generator<ClosedConnections>,
}

#[derive(Default)]
struct Shared {
    samples: Mutex<Vec<Sample>>,
    right: AtomicU64,
    right_reads: AtomicU64,
    failed: AtomicU64,
}

/// A request and its result.
#[derive(Debug)]
struct Sample {
    /// The command, or the name that [`Load::add`] got.
    name: &'static str,
    /// When the request was sent, since the start of the load.
    began: Duration,
    took: Duration,
    /// The error, or the wrong reply; `None` for a correct reply.
    failure: Option<String>,
}

/// Replies to the clients of one name in one phase.
#[derive(Debug, Default)]
pub struct Tally {
    pub right: u64,
    /// `-ORIGINDOWN …`
    pub origin_down: u64,
    /// All other replies, and broken connections.
    pub wrong: u64,
    pub first_wrong: Option<String>,
    pub slowest: Duration,
}

impl Load {
    /// Begins phase 0 of a load whose clients come from [`Self::add`].
    pub fn without_clients() -> Self {
        let (shared, clients) = Default::default();
        Self { began: Instant::now(), phases: vec![Duration::ZERO], shared, clients }
    }

    /// Starts the clients. The first client begins with the first node, the second with the second,
    /// and so on.
    pub fn start(options: &LoadOptions, nodes: &[SocketAddr]) -> Self {
        let mut load = Self::without_clients();
        for number in 0..options.clients {
            let connection = FailoverClient::new(nodes.to_vec(), number, options.timeout);
            let mut client = Client {
                connection: if options.retries_closed { connection.retrying_closed() } else { connection },
                counter: (format!("{}:counter:{number}", options.writes), None),
                random: StdRng::seed_from_u64(options.seed ^ ((number as u64) << 32)),
                options: options.clone(),
            };
            let (began, shared) = (load.began, Arc::clone(&load.shared));
            load.clients.add(options.rest, move |closed| {
                shared.record(began, || client.ask());
                *closed = client.connection.closed();
            });
        }
        load
    }

    /// Adds a client whose n-th request is `line(n)`, and must get the reply `expected`. The client
    /// never reconnects.
    pub fn add(
        &mut self,
        name: &'static str,
        mut connection: Connection,
        line: impl Fn(u64) -> String + Send + 'static,
        expected: Reply,
    ) {
        let (began, shared, mut sent) = (self.began, Arc::clone(&self.shared), 0);
        let mut ask = move || {
            let line = line(sent);
            sent += 1;
            match connection.call(&Vec::from_iter(line.split(' '))) {
                Ok(raw) => failure(&line, CallResult::Reply(Reply::parse(&raw)), Some(&expected)),
                Err(error) => Some(format!("{line}: {error}")),
            }
        };
        self.clients.add(REST, move |_| shared.record(began, || (name, ask())));
    }

    /// Begins the next phase and returns its number.
    pub fn next_phase(&mut self) -> usize {
        self.phases.push(self.now());
        self.phases.len() - 1
    }

    /// The requests of the clients called `name` that were both sent and answered in `phase`.
    pub fn tally(&self, phase: usize, name: &str) -> Tally {
        let (from, to) = (self.phases[phase], self.phases.get(phase + 1).copied().unwrap_or(Duration::MAX));
        let counts = |sample: &&Sample| sample.began >= from && sample.name == name && sample.began + sample.took < to;
        let mut tally = Tally::default();
        for sample in self.shared.samples().iter().filter(counts) {
            tally.slowest = tally.slowest.max(sample.took);
            match &sample.failure {
                None => tally.right += 1,
                Some(words) if words.starts_with("ORIGINDOWN ") => tally.origin_down += 1,
                Some(words) => {
                    tally.wrong += 1;
                    tally.first_wrong.get_or_insert_with(|| words.clone());
                }
            }
        }
        tally
    }

    /// The time since the start of the load.
    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// The number of correct replies so far.
    pub fn right(&self) -> u64 {
        self.shared.right.load(Ordering::Relaxed)
    }

    /// The number of correct replies to reads so far.
    pub fn right_reads(&self) -> u64 {
        self.shared.right_reads.load(Ordering::Relaxed)
    }

    /// The number of failed requests so far.
    pub fn failed(&self) -> u64 {
        self.shared.failed.load(Ordering::Relaxed)
    }

    /// Waits for `more` further correct replies.
    ///
    /// # Panics
    /// When they do not arrive within `limit`.
    pub fn await_right(&self, more: u64, limit: Duration) {
        await_more(&self.shared.right, more, limit);
    }

    /// Waits for `more` correct replies without a failed request between them.
    ///
    /// # Panics
    /// When requests still fail after `limit`.
    pub fn await_calm(&self, more: u64, limit: Duration) {
        let (mut failed, mut enough) = (self.failed(), self.right() + more);
        let is_calm = eventually(limit, || {
            if self.failed() != failed {
                (failed, enough) = (self.failed(), self.right() + more);
            }
            self.right() >= enough
        });
        assert!(is_calm, "requests still fail after {limit:?}");
    }

    /// Stops the clients.
    pub fn end(self) -> Report {
        let (took, mut closed) = (self.now(), ClosedConnections::default());
        for client in self.clients.end() {
            closed.before_request += client.before_request;
            closed.during_request += client.during_request;
        }
        let mut samples = std::mem::take(&mut *self.shared.samples());
        samples.sort_by_key(|sample| sample.began);
        Report { samples, took, closed }
    }
}

impl Shared {
    /// Times a request, which returns its name and its failure, if any.
    fn record(&self, start: Instant, request: impl FnOnce() -> (&'static str, Option<String>)) {
        let began = start.elapsed();
        let (name, failure) = request();
        let took = start.elapsed() - began;
        let counter = if failure.is_some() { &self.failed } else { &self.right };
        counter.fetch_add(1, Ordering::Relaxed);
        self.right_reads.fetch_add(u64::from(name == "GET" && failure.is_none()), Ordering::Relaxed);
        self.samples().push(Sample { name, began, took, failure });
    }

    fn samples(&self) -> MutexGuard<'_, Vec<Sample>> {
        self.samples.lock().expect("no client panics while it holds the lock")
    }
}

struct Client {
    connection: FailoverClient,
    /// The counter's name, and its value if it is known.
    counter: (String, Option<i64>),
    random: StdRng,
    options: LoadOptions,
}

impl Client {
    /// Sends one request, and returns its command and its failure, if any.
    fn ask(&mut self) -> (&'static str, Option<String>) {
        if self.random.random_bool(self.options.count_share) {
            return ("INCR", self.count_up());
        }
        let number = self.random.random_range(0..self.options.keys);
        if self.random.random_bool(self.options.write_share) {
            let key = format!("{}:{number}", self.options.writes);
            let result = self.connection.call(&["SET", &key, &value_of(&key)]);
            return ("SET", failure(format_args!("SET {key}"), result, Some(&Reply::ok())));
        }
        let key = format!("{}:{number}", self.options.reads);
        let result = self.connection.call(&["GET", &key]);
        ("GET", failure(format_args!("GET {key}"), result, Some(&Reply::bulk(&value_of(&key)))))
    }

    fn count_up(&mut self) -> Option<String> {
        let (name, known) = &mut self.counter;
        let (before, result) = (*known, self.connection.call(&["INCR", name]));
        *known = match result {
            CallResult::NotSent(_) => before,
            CallResult::Reply(Reply::Integer(value)) => Some(value),
            _ => None,
        };
        // If the earlier value is unknown, any integer is correct.
        let expected = before.map(|value| value + 1).or(*known).map(Reply::Integer);
        failure(format_args!("INCR {name} after {before:?}"), result, expected.as_ref())
    }
}

/// Describes any result but the expected reply. If no node accepts a connection, the request has
/// failed too, because an application would see an error.
fn failure(request: impl fmt::Display, result: CallResult, expected: Option<&Reply>) -> Option<String> {
    match result {
        CallResult::NotSent(words) | CallResult::Lost(words) => Some(words),
        CallResult::Reply(Reply::Error(words)) => Some(String::from_utf8_lossy(&words).into_owned()),
        CallResult::Reply(reply) => (Some(&reply) != expected).then(|| format!("{WRONG} {request}: {reply}")),
    }
}

/// The value of a key.
pub fn value_of(key: &str) -> String {
    format!("value of {key}")
}

/// The results of all requests.
#[derive(Debug)]
pub struct Report {
    /// Sorted by the time of the request.
    samples: Vec<Sample>,
    took: Duration,
    closed: ClosedConnections,
}

impl Report {
    /// The number of requests.
    pub fn total(&self) -> usize {
        self.samples.len()
    }

    /// The number of failed requests.
    pub fn failed(&self) -> usize {
        self.failures().count()
    }

    /// Replies that were neither errors nor correct. No test tolerates them.
    pub fn wrong(&self) -> Vec<&str> {
        let words = self.failures().filter_map(|sample| sample.failure.as_deref());
        words.filter(|words| words.starts_with(WRONG)).collect()
    }

    /// The failed requests as a share of those that the load sends in one minute, or of all
    /// requests if the load ran for longer.
    pub fn failed_share_of_a_minute(&self) -> f64 {
        let per_minute = self.total() as f64 * (60.0 / self.took.as_secs_f64()).max(1.0);
        self.failed() as f64 / per_minute.max(1.0)
    }

    /// The time from `fault` to the end of the last failed request. Zero if no request failed after
    /// `fault`.
    pub fn errors_ended_after(&self, fault: Duration) -> Duration {
        let closed = self.failures().map(|sample| sample.began + sample.took).filter(|end| *end >= fault);
        closed.max().map_or(Duration::ZERO, |end| end - fault)
    }

    /// The time from the start of `fault` to the end of the last request that failed, or took
    /// longer than `slow`. Requests that were sent after the end of `fault` do not count.
    pub fn disturbed_for(&self, fault: Range<Duration>, slow: Duration) -> Duration {
        let is_disturbed =
            |sample: &&Sample| sample.began < fault.end && (sample.failure.is_some() || sample.took > slow);
        let last = self.samples.iter().filter(is_disturbed).map(|sample| sample.began + sample.took).max();
        last.unwrap_or_default().saturating_sub(fault.start)
    }

    /// The highest latency of the requests that were sent before `to` and answered after `from`.
    pub fn slowest(&self, from: Duration, to: Duration) -> Duration {
        let meant = self.samples.iter().filter(|sample| sample.began < to && sample.began + sample.took >= from);
        meant.map(|sample| sample.took).max().unwrap_or_default()
    }

    /// The numbers of correct and failed requests in each second.
    pub fn seconds(&self) -> Vec<(usize, usize)> {
        self.count(Duration::from_secs(1), |sample| sample.began)
    }

    /// The numbers of correct and failed requests that ended in each period of length `step`.
    pub fn by_end(&self, step: Duration) -> Vec<(usize, usize)> {
        self.count(step, |sample| sample.began + sample.took)
    }

    fn count(&self, step: Duration, time_of: fn(&Sample) -> Duration) -> Vec<(usize, usize)> {
        let mut steps = Vec::new();
        for sample in &self.samples {
            let at = time_of(sample).div_duration_f64(step) as usize;
            steps.resize(steps.len().max(at + 1), (0, 0));
            match sample.failure {
                None => steps[at].0 += 1,
                Some(_) => steps[at].1 += 1,
            }
        }
        steps
    }

    /// The kinds of failures with their counts, the most frequent first. Digits are removed, so
    /// that errors that differ only in a port are one kind.
    pub fn kinds(&self) -> Vec<(String, usize)> {
        let mut kinds: BTreeMap<String, usize> = BTreeMap::new();
        for words in self.failures().filter_map(|sample| sample.failure.as_deref()) {
            *kinds.entry(words.replace(|c: char| c.is_ascii_digit(), "")).or_default() += 1;
        }
        let mut kinds: Vec<_> = kinds.into_iter().collect();
        kinds.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        kinds
    }

    fn failures(&self) -> impl Iterator<Item = &Sample> {
        self.samples.iter().filter(|sample| sample.failure.is_some())
    }
}

/// Prints the statistics.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (total, failed, share) = (self.total(), self.failed(), self.failed_share_of_a_minute() * 100.0);
        writeln!(f, "{total} requests in {:.1?}, {failed} failed ({share:.4} % of a minute's requests)", self.took)?;
        writeln!(f, "    {}", Latencies::of(self.samples.iter().map(|sample| sample.took).collect()))?;
        for (words, count) in self.kinds().iter().take(SHOWN_KINDS) {
            writeln!(f, "    {count} × {words}")?;
        }
        let counted = self.samples.iter().filter(|sample| sample.name == "INCR" && sample.failure.is_none()).count();
        if counted > 0 {
            writeln!(f, "    {counted} increments were correct")?;
        }
        if self.closed.before_request + self.closed.during_request > 0 {
            let ClosedConnections { before_request, during_request } = self.closed;
            writeln!(
                f,
                "    connections closed by nodes: {before_request} before a request, {during_request} during a request, which was sent again"
            )?;
        }
        let seconds: Vec<String> = self.seconds().iter().map(|(right, failed)| format!("{right}/{failed}")).collect();
        write!(f, "    correct/failed by second: {}", seconds.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::nodes::{Cluster, ClusterOptions};
    use crate::process::{free_ports, loopback};
    use crate::server::{Forebay, ForebayOptions};

    fn sample(began: u64, took: u64, failure: Option<&str>) -> Sample {
        let [began, took] = [began, took].map(Duration::from_millis);
        Sample { name: "GET", began, took, failure: failure.map(str::to_owned) }
    }

    #[test]
    fn a_report_computes_its_statistics_from_the_samples() {
        let samples = vec![
            sample(100, 1, None),
            sample(900, 300, Some("closed by 7")),
            sample(1300, 1, Some("closed by 8")),
            sample(2500, 1, None),
        ];
        let report = Report { samples, took: Duration::from_secs(3), closed: ClosedConnections::default() };
        assert_eq!(report.errors_ended_after(Duration::from_millis(1000)), Duration::from_millis(301));
        assert_eq!(report.errors_ended_after(Duration::from_millis(2000)), Duration::ZERO);
        assert_eq!(report.seconds(), [(1, 1), (0, 1), (1, 0)]);
        assert_eq!(report.by_end(Duration::from_secs(1)), [(1, 0), (0, 2), (1, 0)]);
        let disturbed =
            |to| report.disturbed_for(Duration::from_secs(1)..Duration::from_millis(to), Duration::from_secs(1));
        assert_eq!([disturbed(1_200), disturbed(3_000)], [200, 301].map(Duration::from_millis));
        assert_eq!(report.kinds(), [("closed by ".to_owned(), 2)]);
        assert!((report.failed_share_of_a_minute() - 2.0 / 80.0).abs() < 1e-9);
        assert_eq!(
            report.slowest(Duration::from_millis(1100), Duration::from_millis(1200)),
            Duration::from_millis(300)
        );
    }

    #[test]
    fn requests_fail_while_no_node_accepts_connections() {
        let [port] = free_ports();
        let options = LoadOptions { clients: 2, count_share: 0.5, ..LoadOptions::default() };
        let load = Load::start(&options, &[loopback(port)]);
        assert!(eventually(Duration::from_secs(20), || load.failed() >= 20), "failed requests are not counted");
        let report = load.end();
        assert!(report.failed() >= 20 && report.failed() == report.total(), "{report}");
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
    fn each_client_of_a_killed_node_loses_one_request() {
        let limit = Duration::from_secs(20);
        let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..ClusterOptions::default() });
        cluster.nodes[0].restart();
        let other = Forebay::start(ForebayOptions::default()).unwrap_or_else(|error| panic!("{error}"));
        // The clients only write, because the two nodes share no data.
        let options = LoadOptions { clients: 6, write_share: 1.0, ..LoadOptions::default() };
        let load = Load::start(&options, &[cluster.nodes[0].address(), other.address()]);
        load.await_calm(200, limit);
        let fault = load.now();
        cluster.nodes[0].kill();
        load.await_calm(200, limit);
        assert_eq!(load.failed(), 3);
        let report = load.end();
        assert_eq!(report.failed(), 3, "{report}");
        assert_eq!(report.kinds(), [("closed".to_owned(), 3)], "{report}");
        assert!(report.errors_ended_after(fault) < limit && report.total() > 400, "{report}");
    }
}
