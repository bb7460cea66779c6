//! Clients that use keys as registers: they write unique values, read them again, and record a
//! history of all calls.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::history::{Call, Event, History, Outcome};
use crate::cluster::failover_client::{CallResult, FailoverClient};
use crate::load::generator::{Generator, await_more};
use crate::reply::Reply;

/// Options of the clients.
#[derive(Clone, Debug)]
pub struct RegisterOptions {
    /// The prefix of the keys. At the start of a history, no key with this prefix may exist.
    pub prefix: String,
    pub keys: u32,
    /// The share of writes, 0 to 1.
    pub writes: f64,
    /// The pause between two calls of a client.
    pub rest: Duration,
    /// How long a client waits for a reply before it gives up and connects to another node.
    pub timeout: Duration,
    pub seed: u64,
}

/// Running clients.
pub struct Registers {
    options: RegisterOptions,
    began: Instant,
    shared: Arc<Shared>,
    clients: Generator<Vec<Event>>,
}

#[derive(Default)]
struct Shared {
    answered: AtomicU64,
    acknowledged: AtomicU64,
}

impl Default for RegisterOptions {
    fn default() -> Self {
        let (rest, timeout) = (Duration::from_millis(2), Duration::from_secs(8));
        Self { prefix: "register".to_owned(), keys: 24, writes: 0.5, rest, timeout, seed: 1 }
    }
}

impl Registers {
    /// Starts a history without clients.
    pub fn new(options: RegisterOptions) -> Self {
        Self { options, began: Instant::now(), shared: Arc::default(), clients: Generator::default() }
    }

    /// Adds clients that know `nodes`. The first client begins with the first node, the second with
    /// the second, and so on.
    pub fn add(&mut self, count: usize, nodes: &[SocketAddr]) {
        for at in 0..count {
            let number = u32::try_from(self.clients.len()).expect("fewer clients than that");
            let mut client = Client {
                number,
                connection: FailoverClient::new(nodes.to_vec(), at, self.options.timeout),
                random: StdRng::seed_from_u64(self.options.seed ^ (u64::from(number) << 32)),
                options: self.options.clone(),
                began: self.began,
                shared: Arc::clone(&self.shared),
                writes: 0,
            };
            self.clients.add(self.options.rest, move |events| events.extend(client.call()));
        }
    }

    /// Waits until `more` further calls have succeeded.
    ///
    /// # Panics
    /// When fewer calls succeed within `limit`.
    pub fn await_answers(&self, more: u64, limit: Duration) {
        await_more(&self.shared.answered, more, limit);
    }

    /// Waits until `more` further writes have been acknowledged.
    ///
    /// # Panics
    /// When fewer writes are acknowledged within `limit`.
    pub fn await_writes(&self, more: u64, limit: Duration) {
        await_more(&self.shared.acknowledged, more, limit);
    }

    /// The names of all keys.
    pub fn names(&self) -> Vec<String> {
        (0..self.options.keys).map(|key| self.options.name(key)).collect()
    }

    /// The time since the start of the history.
    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Stops the clients. Then reads each key once more at `node`, and adds these reads to the
    /// history as calls of a further client. Returns the history and the final value of each key.
    ///
    /// # Panics
    /// When a key cannot be read within `limit`.
    pub fn end(self, node: SocketAddr, limit: Duration) -> (History, Vec<(u32, Option<u64>)>) {
        let reader = u32::try_from(self.clients.len()).expect("fewer clients than that");
        let mut events = Vec::from_iter(self.clients.end().into_iter().flatten());
        let mut connection = FailoverClient::new(vec![node], 0, self.options.timeout);
        let mut finally = Vec::new();
        for key in 0..self.options.keys {
            let name = self.options.name(key);
            let deadline = self.began.elapsed() + limit;
            let (began, seen) = loop {
                let began = self.began.elapsed();
                match outcome(Call::Read, connection.call(&["GET", &name])) {
                    Some(Outcome::Seen(value)) => break (began, value),
                    other => assert!(began < deadline, "{name} cannot be read: {other:?}"),
                }
            };
            let (outcome, ended) = (Outcome::Seen(seen), self.began.elapsed());
            events.push(Event { client: reader, key, call: Call::Read, outcome, began, ended });
            finally.push((key, seen));
        }
        (History { events }, finally)
    }
}

impl RegisterOptions {
    /// The name of a key.
    pub fn name(&self, key: u32) -> String {
        format!("{}:{key}", self.prefix)
    }
}

struct Client {
    number: u32,
    connection: FailoverClient,
    random: StdRng,
    options: RegisterOptions,
    began: Instant,
    shared: Arc<Shared>,
    writes: u64,
}

impl Client {
    /// Reads or writes a key. `None` if the call was not sent.
    fn call(&mut self) -> Option<Event> {
        let key = self.random.random_range(0..self.options.keys);
        let name = self.options.name(key);
        let call = if self.random.random_bool(self.options.writes) { self.next_write() } else { Call::Read };
        let args = match call {
            Call::Read => vec!["GET".to_owned(), name],
            Call::Write(value) => vec!["SET".to_owned(), name, value.to_string()],
        };
        let began = self.began.elapsed();
        let answer = self.connection.call(&args);
        let ended = self.began.elapsed();
        let outcome = outcome(call, answer)?;
        self.count(&outcome);
        Some(Event { client: self.number, key, call, outcome, began, ended })
    }

    fn next_write(&mut self) -> Call {
        self.writes += 1;
        Call::Write((u64::from(self.number) << 32) | self.writes)
    }

    fn count(&self, outcome: &Outcome) {
        if matches!(outcome, Outcome::Seen(_) | Outcome::Written) {
            self.shared.answered.fetch_add(1, Ordering::Relaxed);
        }
        if *outcome == Outcome::Written {
            self.shared.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Converts a reply to an outcome; `None` if the call was never sent.
fn outcome(call: Call, answer: CallResult) -> Option<Outcome> {
    let reply = match answer {
        CallResult::Reply(reply) => reply,
        CallResult::Lost(words) => return Some(Outcome::Unknown(words)),
        CallResult::NotSent(_) => return None,
    };
    Some(match (call, reply) {
        (_, Reply::Error(words)) => Outcome::of_error(&String::from_utf8_lossy(&words)),
        (Call::Read, reply) if reply.is_nil() => Outcome::Seen(None),
        (Call::Read, Reply::Bulk(value)) => Outcome::Seen(Some(number(&value))),
        (Call::Write(_), Reply::Simple(words)) if words == b"OK" => Outcome::Written,
        (call, reply) => panic!("the reply to {call:?} is {reply}"),
    })
}

/// Parses a value. Text that is not a number becomes the largest number, which no client writes, so
/// the checks report it.
fn number(value: &[u8]) -> u64 {
    std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::{durability, linearizability};
    use crate::cluster::nodes::{Cluster, ClusterOptions};
    use crate::server::{Forebay, ForebayOptions};

    #[test]
    fn the_history_of_one_node_is_linearizable() {
        let server = Forebay::start(ForebayOptions::default()).unwrap_or_else(|error| panic!("{error}"));
        let mut registers =
            Registers::new(RegisterOptions { keys: 3, rest: Duration::ZERO, ..RegisterOptions::default() });
        registers.add(6, &[server.address()]);
        registers.await_writes(500, Duration::from_secs(20));
        let (mut history, finally) = registers.end(server.address(), Duration::from_secs(20));
        assert!(history.count(|outcome| matches!(outcome, Outcome::Seen(Some(_)))) > 100, "{history}");
        let found = linearizability::violations(&history);
        assert!(found.is_empty(), "{}", found[0]);
        assert!(durability::losses(&history, &finally).is_empty());

        // If one write is removed from the history although a read saw it, both checks must fail.
        let seen = finally[0].1.expect("every key was written");
        history.events.retain(|event| event.call != Call::Write(seen));
        assert!(!linearizability::violations(&history).is_empty());
        assert!(!durability::losses(&history, &finally).is_empty());
    }

    /// With two separate nodes, each key has two owners. The check must notice this.
    #[test]
    fn two_separate_nodes_are_not_linearizable() {
        let [one, other] =
            [(); 2].map(|()| Forebay::start(ForebayOptions::default()).unwrap_or_else(|error| panic!("{error}")));
        let mut registers = Registers::new(RegisterOptions { keys: 3, ..RegisterOptions::default() });
        registers.add(4, &[one.address(), other.address()]);
        registers.await_writes(100, Duration::from_secs(20));
        let (history, _) = registers.end(one.address(), Duration::from_secs(20));
        assert_eq!(linearizability::violations(&history).len(), 3, "{history}");
    }

    /// A node without replicas loses acknowledged writes when it is killed.
    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
    fn a_killed_node_without_replicas_loses_acknowledged_writes() {
        let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..ClusterOptions::default() });
        cluster.nodes[0].restart();
        let mut registers = Registers::new(RegisterOptions { keys: 40, writes: 0.2, ..RegisterOptions::default() });
        registers.add(2, &cluster.addresses());
        registers.await_writes(100, Duration::from_secs(20));
        cluster.nodes[0].kill();
        cluster.nodes[0].restart();
        let (history, finally) = registers.end(cluster.nodes[0].address(), Duration::from_secs(20));
        assert!(!linearizability::violations(&history).is_empty(), "{history}");
        assert!(!durability::losses(&history, &finally).is_empty(), "{history}");
    }
}
