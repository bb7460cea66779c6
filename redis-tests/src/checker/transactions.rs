//! Clients that run transactions on all keys of a set, and record a history for
//! [`transaction_order`](super::transaction_order).

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::history;
use super::transaction_order::{Outcome, Transaction};
use crate::cluster::failover_client::FailoverClient;
use crate::connection::{Connection, ReplyError};
use crate::load::generator::{Generator, await_more};
use crate::reply::Reply;

/// The digits of a number at the beginning of each value. The rest is padding.
const DIGITS: usize = 20;

/// The pause between two transactions of a client.
const REST: Duration = Duration::from_millis(1);

/// Options of the clients.
#[derive(Clone, Debug)]
pub struct TransactionOptions {
    /// The prefix of the keys. At the start of a history, no key with this prefix may exist.
    pub prefix: String,
    pub sets: u32,
    /// The number of keys in each set.
    pub keys: u32,
    /// True if the keys of a set share a slot.
    pub has_hash_tag: bool,
    /// The largest value in bytes.
    pub largest: usize,
    /// True if some clients also read from replicas.
    pub reads_replicas: bool,
    /// How long a client waits for a reply before it gives up and connects to another node.
    pub timeout: Duration,
    pub seed: u64,
}

/// Running clients.
pub struct TransactionClients {
    committed: Arc<AtomicU64>,
    clients: Generator<Vec<Transaction>>,
}

impl TransactionClients {
    /// Starts clients that know `nodes`.
    pub fn start(count: u32, nodes: &[SocketAddr], options: &TransactionOptions) -> Self {
        let (mut all, began) = (Self { committed: Arc::default(), clients: Generator::default() }, Instant::now());
        for number in 0..count {
            let mut client = Client {
                number,
                connection: FailoverClient::new(nodes.to_vec(), number as usize, options.timeout),
                random: StdRng::seed_from_u64(options.seed ^ (u64::from(number) << 32)),
                options: options.clone(),
                writes: 0,
            };
            let committed = Arc::clone(&all.committed);
            all.clients.add(REST, move |history| {
                if let Some(transaction) = client.run(began) {
                    let is_committed = matches!(transaction.outcome, Outcome::Committed(_));
                    committed.fetch_add(u64::from(is_committed), Relaxed);
                    history.push(transaction);
                }
            });
        }
        all
    }

    /// Waits until `more` further transactions have been committed.
    ///
    /// # Panics
    /// When fewer are committed within `limit`.
    pub fn await_commits(&self, more: u64, limit: Duration) {
        await_more(&self.committed, more, limit);
    }

    /// Stops the clients and returns their history.
    pub fn end(self) -> Vec<Transaction> {
        self.clients.end().into_iter().flatten().collect()
    }
}

/// The kinds of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Reads and writes between MULTI and EXEC.
    Multi,
    /// Watches the keys, reads them, and then writes between MULTI and EXEC.
    Watch,
    /// Only reads between MULTI and EXEC.
    Read,
    /// Reads all keys by one command from a replica.
    ReadReplica,
}

struct Client {
    number: u32,
    connection: FailoverClient,
    random: StdRng,
    options: TransactionOptions,
    writes: u64,
}

impl Client {
    /// Runs a transaction. `None` if it was not sent.
    fn run(&mut self, start: Instant) -> Option<Transaction> {
        let set = self.random.random_range(0..self.options.sets);
        let keys: Vec<String> = (0..self.options.keys).map(|key| self.options.name(set, key)).collect();
        let kind = match self.random.random_range(0..10) {
            0..4 => Kind::Multi,
            4..7 => Kind::Watch,
            7 if self.options.reads_replicas => Kind::ReadReplica,
            _ => Kind::Read,
        };
        let written = matches!(kind, Kind::Multi | Kind::Watch).then(|| self.next_number());
        let writes = written.map_or_else(Vec::new, |number| self.writes_of(number, &keys));
        let began = start.elapsed();
        let result = self.connection.with_connection(|connection| match kind {
            Kind::Multi | Kind::Read => run_multi(connection, &keys, writes),
            Kind::Watch => run_watch(connection, &keys, writes),
            Kind::ReadReplica => read_replica(connection, &keys),
        })?;
        let outcome = result.unwrap_or_else(|error| Outcome::Unknown(error.to_string()));
        let (client, may_be_old, ended) = (self.number, kind == Kind::ReadReplica, start.elapsed());
        Some(Transaction { client, set, written, may_be_old, outcome, began, ended })
    }

    fn next_number(&mut self) -> u64 {
        self.writes += 1;
        (u64::from(self.number + 1) << 32) | self.writes
    }

    /// The commands that write a number to all keys. Some replace the whole values. Others change
    /// only the digits of the number, and then replicas of a large value get the command instead of
    /// the value.
    fn writes_of(&mut self, number: u64, keys: &[String]) -> Vec<Vec<String>> {
        let digits = format!("{number:0DIGITS$}");
        let padding = ".".repeat(self.random.random_range(0..=self.options.largest));
        let is_whole = self.random.random_bool(0.5);
        let command = |key: &String| {
            if is_whole {
                request(&["SET", key, &format!("{digits}{padding}")])
            } else {
                request(&["SETRANGE", key, "0", &digits])
            }
        };
        keys.iter().map(command).collect()
    }
}

impl TransactionOptions {
    /// The name of a key.
    pub fn name(&self, set: u32, key: u32) -> String {
        let Self { prefix, .. } = self;
        if self.has_hash_tag { format!("{{{prefix}:{set}}}:{key}") } else { format!("{prefix}:{set}:{key}") }
    }
}

fn request(args: &[&str]) -> Vec<String> {
    args.iter().map(|arg| (*arg).to_owned()).collect()
}

/// The commands that read the numbers of the keys.
fn reads(keys: &[String]) -> impl Iterator<Item = Vec<String>> {
    keys.iter().map(|key| request(&["GETRANGE", key, "0", &(DIGITS - 1).to_string()]))
}

/// Reads all keys and runs the writes in one transaction.
fn run_multi(connection: &mut Connection, keys: &[String], writes: Vec<Vec<String>>) -> Result<Outcome, ReplyError> {
    Ok(match exec(connection, reads(keys).chain(writes))? {
        Ok(replies) => Outcome::Committed(replies[..keys.len()].iter().map(number).collect()),
        Err(outcome) => outcome,
    })
}

/// Watches and reads all keys, and runs the writes in a transaction.
fn run_watch(connection: &mut Connection, keys: &[String], writes: Vec<Vec<String>>) -> Result<Outcome, ReplyError> {
    let watch = std::iter::once("WATCH".to_owned()).chain(keys.iter().cloned()).collect();
    let replies = connection.pipeline(&std::iter::once(watch).chain(reads(keys)).collect::<Vec<_>>())?;
    if let Some(error) = replies.iter().find(|reply| reply.is_error("")) {
        connection.pipeline(&[request(&["UNWATCH"])])?;
        return Ok(Outcome::Refused(error.words()));
    }
    let seen = replies[1..].iter().map(number).collect();
    Ok(match exec(connection, writes)? {
        Ok(_) => Outcome::Committed(seen),
        Err(outcome) => outcome,
    })
}

/// Runs the commands between MULTI and EXEC. Returns their replies, or the outcome if there are
/// none.
fn exec(
    connection: &mut Connection,
    commands: impl IntoIterator<Item = Vec<String>>,
) -> Result<Result<Vec<Reply>, Outcome>, ReplyError> {
    let (multi, exec) = (request(&["MULTI"]), request(&["EXEC"]));
    let requests: Vec<_> = std::iter::once(multi).chain(commands).chain([exec]).collect();
    Ok(match connection.pipeline(&requests)?.pop() {
        Some(Reply::Array(replies)) => Ok(replies),
        Some(Reply::Error(words)) => Err(of_error(&String::from_utf8_lossy(&words))),
        _ => Err(Outcome::Refused("a watched key has changed".to_owned())),
    })
}

fn read_replica(connection: &mut Connection, keys: &[String]) -> Result<Outcome, ReplyError> {
    let read = std::iter::once("MGET".to_owned()).chain(keys.iter().cloned()).collect();
    let replies = connection.pipeline(&[request(&["READONLY"]), read, request(&["READWRITE"])])?;
    Ok(match &replies[1] {
        Reply::Array(values) => Outcome::Committed(values.iter().map(number).collect()),
        reply => of_error(&reply.words()),
    })
}

fn of_error(words: &str) -> Outcome {
    match history::Outcome::of_error(words) {
        history::Outcome::Refused(words) => Outcome::Refused(words),
        _ => Outcome::Unknown(words.to_owned()),
    }
}

/// The number at the beginning of a value; `None` for a missing key.
///
/// # Panics
/// When there is other text.
fn number(value: &Reply) -> Option<u64> {
    let text = value.text().filter(|text| !text.is_empty())?;
    let digits = text.get(..DIGITS).and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
    Some(digits.unwrap_or_else(|| panic!("this is no number: {value}")))
}
