//! Clients that increment counters while nodes die, and repeat only increments that did not run.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::history::Outcome;
use crate::cluster::failover_client::{CallResult, FailoverClient};
use crate::cluster::node::NodeProcess;
use crate::process::eventually;
use crate::reply::Reply;

/// The pause between two increments of a client.
const REST: Duration = Duration::from_millis(2);

/// Running clients, each with its own counter.
pub struct Counters {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<Counter>>,
}

#[derive(Default)]
struct Shared {
    should_stop: AtomicBool,
    acknowledged: AtomicU64,
    /// Rises by one before each kill, and by one after it. So it is odd while a node dies.
    kills: AtomicU32,
}

/// A counter, and the results of its increments.
#[derive(Clone, Debug, Default)]
pub struct Counter {
    pub name: String,
    pub acknowledged: u64,
    /// Increments that may have run.
    pub unsure: u64,
    /// The errors of connections that broke within a request, although no node was being killed.
    pub closed_by_living_nodes: Vec<String>,
}

impl Counters {
    /// Starts the clients.
    pub fn start(clients: usize, nodes: &[SocketAddr], timeout: Duration) -> Self {
        let shared = Arc::<Shared>::default();
        let run = |number: usize| {
            let (shared, client) = (Arc::clone(&shared), FailoverClient::new(nodes.to_vec(), number, timeout));
            let counter = Counter { name: format!("count:{number}"), ..Counter::default() };
            thread::spawn(move || count(client, counter, &shared))
        };
        let clients = (0..clients).map(run).collect();
        Self { shared, clients }
    }

    /// Waits for `more` further acknowledged increments.
    ///
    /// # Panics
    /// When they do not arrive within `limit`.
    pub fn await_increments(&self, more: u64, limit: Duration) {
        let enough = self.shared.acknowledged.load(Relaxed) + more;
        let has_enough = eventually(limit, || self.shared.acknowledged.load(Relaxed) >= enough);
        assert!(has_enough, "fewer than {more} increments within {limit:?}");
    }

    /// Kills a node. From then on, its clients may lose their connections.
    pub fn kill(&self, node: &mut NodeProcess) {
        self.shared.kills.fetch_add(1, SeqCst);
        node.kill();
        self.shared.kills.fetch_add(1, SeqCst);
    }

    /// Stops the clients.
    pub fn end(self) -> Vec<Counter> {
        self.shared.should_stop.store(true, Relaxed);
        self.clients.into_iter().map(|client| client.join().expect("a client does not panic")).collect()
    }
}

impl Counter {
    /// True if the value has each acknowledged increment, and none of them twice.
    pub fn allows(&self, value: u64) -> bool {
        (self.acknowledged..=self.acknowledged + self.unsure).contains(&value)
    }
}

impl fmt::Display for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} acknowledged, {} unsure", self.name, self.acknowledged, self.unsure)
    }
}

fn count(mut client: FailoverClient, mut counter: Counter, shared: &Shared) -> Counter {
    // The number of kills when the client's connection last worked. While the client rests, its node
    // may die, and the next request is then lost.
    let mut worked_at = None;
    while !shared.should_stop.load(Relaxed) {
        let kills = shared.kills.load(SeqCst);
        let result = client.call(&["INCR", &counter.name]);
        let had_worked_at = worked_at.take().unwrap_or(kills);
        if matches!(result, CallResult::Reply(_)) {
            worked_at = Some(kills);
        }
        match result {
            CallResult::Reply(Reply::Integer(_)) => {
                counter.acknowledged += 1;
                shared.acknowledged.fetch_add(1, Relaxed);
            }
            CallResult::Reply(Reply::Error(words)) => {
                let outcome = Outcome::of_error(&String::from_utf8_lossy(&words));
                counter.unsure += u64::from(matches!(outcome, Outcome::Unknown(_)));
            }
            CallResult::Reply(other) => panic!("INCR {}: {other}", counter.name),
            CallResult::Lost(words) => {
                counter.unsure += 1;
                if had_worked_at.is_multiple_of(2) && shared.kills.load(SeqCst) == had_worked_at {
                    counter.closed_by_living_nodes.push(words);
                }
            }
            CallResult::NotSent(_) => {}
        }
        thread::sleep(REST);
    }
    counter
}
