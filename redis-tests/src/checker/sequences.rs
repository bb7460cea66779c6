//! Checks what a history of single keys cannot show: the order of a pipeline's writes, and expiry
//! on nodes whose clocks differ.
//!
//! A *sequence* is a key to which one client writes 1, 2, 3 and so on. The same pipeline then
//! writes the number to a second key, the sequence's *marker*. Every few numbers expire. All
//! clients share the latest [`Stage`] that one of them has seen, and no later read may show an
//! earlier one.
//!
//! No node fails, because a deadline passes by the clock of the present owner.

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};

use super::guard::Mutation;
use super::node_faults::UNEVEN;
use crate::cluster::nodes::{Cluster, ClusterOptions};
use crate::connection::Connection;
use crate::reply::Reply;

/// Each node has the writer of one sequence, and so has the frontend.
const SEQUENCES: usize = 4;
const READERS_PER_PROCESS: usize = 3;

/// The node that owns all slots.
const OWNER: usize = 0;

/// The shifts of the other nodes' clocks, in seconds.
const CLOCKS: [&str; 2] = ["+30", "-30"];

/// The multiples of this number expire.
const EXPIRING: u64 = 10;
const TTL: Duration = Duration::from_millis(100);

/// A reader's pause between two reads, and a writer's longest pause between two writes.
const READ_REST: Duration = Duration::from_micros(500);
const WRITE_REST: Duration = Duration::from_millis(20);

/// Options of a check.
#[derive(Clone, Debug)]
pub struct SequenceCheck {
    pub seed: u64,
    /// The check ends earlier if it finds a violation.
    pub duration: Duration,
    /// A protection to switch off.
    pub mutation: Option<Mutation>,
}

/// The result of a check.
#[derive(Debug)]
pub struct SequenceReport {
    pub reads: u64,
    pub replica_reads: u64,
    pub writes: u64,
    pub violation: Option<String>,
    pub took: Duration,
}

/// Twice the number of a write, plus one after its expiry.
type Stage = u64;

/// The state that all clients share.
struct Run {
    sequences: Vec<Sequence>,
    ends: Instant,
    reads: AtomicU64,
    violation: OnceLock<String>,
}

struct Sequence {
    key: String,
    marker: String,
    seen: AtomicU64,
    /// The last expiring number that was sent, and the earliest time at which it may be gone.
    expiring: Mutex<(u64, Instant)>,
}

/// The GETs of a reader's pipeline.
#[derive(Clone, Copy)]
enum Reading {
    KeyAlone,
    MarkerAlone,
    MarkerFirst,
}

/// Runs a check.
///
/// # Panics
/// When a request fails.
pub fn check(check: &SequenceCheck) -> SequenceReport {
    let cluster = start_cluster();
    if let Some(mutation) = check.mutation {
        mutation.disable(&cluster);
    }
    cluster.set_links(UNEVEN);
    let addresses: Vec<_> = cluster.running().chain(&cluster.frontends).map(|process| process.address()).collect();
    let (began, sequences) = (Instant::now(), (0..SEQUENCES).map(Sequence::new).collect());
    let run = &Run { sequences, ends: began + check.duration, reads: AtomicU64::new(0), violation: OnceLock::new() };
    let mut seeds = StdRng::seed_from_u64(check.seed);
    thread::scope(|scope| {
        for (process, (address, sequence)) in addresses.iter().zip(&run.sequences).enumerate() {
            let random = StdRng::from_rng(&mut seeds);
            scope.spawn(move || run.write(sequence, *address, random));
            for _ in 0..READERS_PER_PROCESS {
                let random = StdRng::from_rng(&mut seeds);
                scope.spawn(move || run.read(*address, process == OWNER, random));
            }
        }
    });
    SequenceReport {
        reads: run.reads.load(Relaxed),
        replica_reads: cluster.running().map(|node| node.counter("replica_reads")).sum(),
        writes: run.sequences.iter().map(|sequence| sequence.seen.load(SeqCst) / 2).sum(),
        violation: run.violation.get().cloned(),
        took: began.elapsed(),
    }
}

/// A pipeline for several slots keeps its order only with `--placement together`.
fn start_cluster() -> Cluster {
    let options = ClusterOptions::with("--placement together --replica-reads always --hot-key-reads 20");
    let mut cluster = Cluster::start(ClusterOptions { nodes: 1, has_link_proxies: true, ..options });
    for shift in CLOCKS {
        let node = cluster.prepare_node();
        cluster.nodes[node].shift_clock(shift);
        cluster.nodes[node].restart();
    }
    cluster.await_settled();
    cluster.add_frontend(&[OWNER]);
    assert_eq!(cluster.owner_of("any"), OWNER, "the first node has not kept its slots");
    cluster
}

impl Run {
    fn goes_on(&self) -> bool {
        self.violation.get().is_none() && Instant::now() < self.ends
    }

    fn write(&self, sequence: &Sequence, address: SocketAddr, mut random: StdRng) {
        let mut connection = Connection::open(address).expect("the node accepts connections");
        for number in (1_u64..).take_while(|_| self.goes_on()) {
            let set = |key: &str| vec!["SET".to_owned(), key.to_owned(), number.to_string()];
            let (mut requests, expires) = ([set(&sequence.key), set(&sequence.marker)], number % EXPIRING == 0);
            if expires {
                requests[0].extend(["PX".to_owned(), TTL.as_millis().to_string()]);
                // Half of the time, because a node reads its clock only once for several requests.
                *sequence.expiring.lock().expect("no client panics") = (number, Instant::now() + TTL / 2);
            }
            assert_eq!(connection.pipeline(&requests).expect("the node replies"), [Reply::ok(), Reply::ok()]);
            sequence.seen.fetch_max(2 * number, SeqCst);
            while expires && sequence.seen.load(SeqCst) == 2 * number && self.goes_on() {
                thread::sleep(READ_REST);
            }
            thread::sleep(random.random_range(Duration::ZERO..WRITE_REST));
        }
    }

    fn read(&self, address: SocketAddr, is_owner: bool, mut random: StdRng) {
        let mut connection = Connection::open(address).expect("the node accepts connections");
        while self.goes_on() {
            let number = random.random_range(0..SEQUENCES);
            let sequence = &self.sequences[number];
            // Only the owner reads every second marker, so that no replica asks for its slot. Its
            // write then has no suspension of its own to wait for.
            let read = match random.random_range(0..3) {
                0 if is_owner || number % 2 == 0 => sequence.read(&mut connection, Reading::MarkerAlone),
                1 if is_owner || number % 2 == 0 => sequence.read(&mut connection, Reading::MarkerFirst),
                _ => sequence.read(&mut connection, Reading::KeyAlone),
            };
            if let Err(violation) = read {
                self.violation.get_or_init(|| format!("{} at {address} {violation}", sequence.key));
            }
            self.reads.fetch_add(1, Relaxed);
            thread::sleep(READ_REST);
        }
    }
}

impl Sequence {
    /// A missing key counts as the expired number 0.
    fn new(number: usize) -> Sequence {
        let (key, marker) = (format!("sequence:{number}"), format!("marker:{number}"));
        Sequence { key, marker, seen: AtomicU64::new(1), expiring: Mutex::new((0, Instant::now())) }
    }

    fn read(&self, connection: &mut Connection, reading: Reading) -> Result<(), String> {
        let before = self.seen.load(SeqCst);
        match reading {
            Reading::KeyAlone => self.note(before, get(connection, [&self.key])[0]),
            Reading::MarkerAlone => {
                self.seen.fetch_max(2 * get(connection, [&self.marker])[0].unwrap_or(0), SeqCst);
                Ok(())
            }
            Reading::MarkerFirst => {
                let [marker, value] = get(connection, [&self.marker, &self.key]);
                self.note(before.max(2 * marker.unwrap_or(0)), value)
            }
        }
    }

    /// Checks and shares a value of the key that was read after the stage `before`.
    fn note(&self, before: Stage, value: Option<u64>) -> Result<(), String> {
        let stage = match value {
            Some(number) if 2 * number >= before => 2 * number,
            Some(number) => return Err(format!("is {number} after {}", describe(before))),
            None => self.first_expiry_from(before).ok_or_else(|| format!("is missing after {}", describe(before)))?,
        };
        self.seen.fetch_max(stage, SeqCst);
        Ok(())
    }

    /// The first stage from `stage` on in which the key is missing. `None` if it cannot have begun.
    fn first_expiry_from(&self, stage: Stage) -> Option<Stage> {
        let number = (stage / 2).next_multiple_of(EXPIRING);
        let last = *self.expiring.lock().expect("no client panics");
        let may_be_over = number < last.0 || number == last.0 && last.1 <= Instant::now();
        may_be_over.then_some(2 * number + 1)
    }
}

fn get<const N: usize>(connection: &mut Connection, keys: [&String; N]) -> [Option<u64>; N] {
    let replies = connection.pipeline(&keys.map(|key| vec!["GET".to_owned(), key.clone()])).expect("the node replies");
    let number = |reply: &Reply| reply.words().parse().unwrap_or_else(|_| panic!("a reply for {keys:?} is {reply}"));
    std::array::from_fn(|at| (!replies[at].is_nil()).then(|| number(&replies[at])))
}

fn describe(stage: Stage) -> String {
    format!("a client has seen {}{}", if stage % 2 == 1 { "the expiry of " } else { "" }, stage / 2)
}

impl fmt::Display for SequenceReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SequenceReport { reads, replica_reads, writes, violation, took } = self;
        write!(f, "{reads} reads, {replica_reads} of them at replicas, {writes} writes in {took:.0?}: ")?;
        f.write_str(violation.as_deref().unwrap_or("in order"))
    }
}
