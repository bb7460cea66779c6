//! Clients that increment counters while nodes die, and repeat only increments that did not run.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use std::time::Duration;

use super::history::Outcome;
use crate::cluster::failover_client::{CallResult, FailoverClient};
use crate::cluster::node::NodeProcess;
use crate::load::generator::{Generator, await_more};
use crate::reply::Reply;

/// The pause between two increments of a client.
const REST: Duration = Duration::from_millis(2);

/// Running clients, each with its own counter.
pub struct Counters {
    shared: Arc<Shared>,
    clients: Generator<Counter>,
}

#[derive(Default)]
struct Shared {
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
        let mut all = Self { shared: Arc::default(), clients: Generator::default() };
        for number in 0..clients {
            let client = FailoverClient::new(nodes.to_vec(), number, timeout);
            all.clients.add(REST, increment(client, name(number), Arc::clone(&all.shared)));
        }
        all
    }

    /// Waits for `more` further acknowledged increments.
    ///
    /// # Panics
    /// When they do not arrive within `limit`.
    pub fn await_increments(&self, more: u64, limit: Duration) {
        await_more(&self.shared.acknowledged, more, limit);
    }

    /// Kills a node. From then on, its clients may lose their connections.
    pub fn kill(&self, node: &mut NodeProcess) {
        self.shared.kills.fetch_add(1, SeqCst);
        node.kill();
        self.shared.kills.fetch_add(1, SeqCst);
    }

    /// Stops the clients.
    pub fn end(self) -> Vec<Counter> {
        self.clients.end().into_iter().zip(0..).map(|(counts, at)| Counter { name: name(at), ..counts }).collect()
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

fn name(number: usize) -> String {
    format!("count:{number}")
}

fn increment(mut client: FailoverClient, name: String, shared: Arc<Shared>) -> impl FnMut(&mut Counter) {
    // The number of kills when the client's connection last worked. While the client rests, its node
    // may die, and the next request is then lost.
    let mut worked_at = None;
    move |counter| {
        let kills = shared.kills.load(SeqCst);
        let result = client.call(&["INCR", &name]);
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
            CallResult::Reply(other) => panic!("INCR {name}: {other}"),
            CallResult::Lost(words) => {
                counter.unsure += 1;
                if had_worked_at.is_multiple_of(2) && shared.kills.load(SeqCst) == had_worked_at {
                    counter.closed_by_living_nodes.push(words);
                }
            }
            CallResult::NotSent(_) => {}
        }
    }
}
