//! The checker for stale values: many sessions read from a cluster, while other sessions change its
//! database by SQL, and faults are injected into both.
//!
//! Nothing expires, so a stale value stays until it is invalidated. The order of the commits comes
//! from the database itself ([`truth`]). The checker reports three kinds of errors: a value that
//! was never committed, a value older than one that the same session has read before, and a key
//! that differs from the database on any node five seconds after the last change.
//!
//! - [`readers`] are sessions that read from any node or from the owners; [`writers`] change rows
//!   by many kinds of statements;
//! - [`committers`] read their own commits;
//! - [`faults`] and [`node_faults`] inject faults; [`guard`] switches off protections against
//!   stale values, and then the checker must find such values;
//! - [`ages`] checks how long a replaced value is served while the database is busy;
//! - [`switchovers`] checks the same while the primary moves to other servers;
//! - [`cache_aside`] is the same workload with redis-server and cache-aside code.
//!
//! The other checkers need no database:
//!
//! - [`registers`] write unique values and keep a [`history`]. [`consistency`] checks it for
//!   [`linearizability`] and [`durability`], and waits for [`equal_replicas`];
//! - [`transactions`] keep a history that [`transaction_order`] checks;
//! - [`register_check`] and [`transaction_check`] run these clients under random faults;
//! - [`counters`] increment keys while nodes die; [`waiting_clients`] block on common keys.

pub mod ages;
pub mod cache_aside;
pub mod committers;
pub mod consistency;
pub mod counters;
pub mod durability;
pub mod equal_replicas;
pub mod faults;
pub mod guard;
pub mod history;
pub mod linearizability;
pub mod node_faults;
pub mod psql;
pub mod readers;
pub mod register_check;
pub mod registers;
pub mod replica;
pub mod switchovers;
pub mod transaction_check;
pub mod transaction_order;
pub mod transactions;
pub mod truth;
pub mod waiting_clients;
pub mod writers;

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use rand::RngExt as _;

use crate::cluster::network::socket;
use crate::cluster::node::PORTS;
use crate::cluster::nodes::{Cluster, ClusterOptions};
use crate::connection::Connection;
use crate::database::Database;
use crate::process::eventually;
use committers::{Committers, OwnReads};
use faults::{Fault, FaultInjector};
use guard::Mutation;
use node_faults::{EXTRA_NODE, NodeFaults};
use psql::Psql;
use readers::{GROUPS, NodeAddresses, ReadResult, Readers, Versions};
use replica::Replica;
use truth::{TABLES, Truth, Version};
use writers::{Writers, Writing};

/// The time between the end of the writes and the comparison of all keys with the database.
const QUIET: Duration = Duration::from_secs(5);

/// Time limit for a node to reply after the last fault.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A shorter round would hardly have a fault.
const SHORTEST_ROUND: Duration = Duration::from_secs(5);

/// The number of keys that the comparison reads at once.
const AT_ONCE: usize = 100;

/// Options of a check.
#[derive(Clone, Debug)]
pub struct Check {
    pub seed: u64,
    /// How long it reads, writes and injects faults. [`check`] ends earlier if it finds a stale
    /// value.
    pub duration: Duration,
    pub keys: u32,
    pub readers: u64,
    pub writers: u64,
    /// Sessions that read their own commits.
    pub committers: u64,
    /// Transactions per second of all writers together.
    pub rate: f64,
    /// The kinds of faults. Each time, the check picks one of them at random.
    pub faults: Vec<Fault>,
    /// Those of `faults` that every run injects, before its `duration` begins.
    pub first_faults: Vec<Fault>,
    /// A protection to switch off.
    pub mutation: Option<Mutation>,
}

/// The result of a check.
#[derive(Debug, Default)]
pub struct Report {
    pub reads: u64,
    pub failed_reads: u64,
    /// The reads that replicas have answered since the last start of their nodes.
    pub replica_reads: u64,
    pub own_reads: OwnReads,
    pub commits: usize,
    /// The injected faults, in their order.
    pub injected_faults: Vec<Fault>,
    /// Values that were never committed, or were older than one that the same session had read
    /// before.
    pub faults: Vec<String>,
    /// Keys that differed from the database after five seconds without changes, with the node.
    pub different: Vec<String>,
    pub took: Duration,
}

impl Report {
    /// True if the checker has found an error.
    pub fn has_faults(&self) -> bool {
        !self.faults.is_empty() || !self.different.is_empty()
    }
}

impl std::fmt::Display for Report {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Report {
            reads,
            failed_reads,
            replica_reads,
            own_reads: OwnReads { after_sync, current },
            commits,
            injected_faults,
            faults,
            different,
            took,
        } = self;
        write!(
            formatter,
            "{reads} reads ({failed_reads} failed, at least {replica_reads} at replicas), own commits read {after_sync} times after FOREBAY.SYNC and {current} times \
             by current reads, {commits} SQL commits, {} faults injected in {took:.0?}: {} values that were stale or never \
             committed, {} keys differ after the last change",
            injected_faults.len(),
            faults.len(),
            different.len(),
        )?;
        for fault in faults.iter().chain(different).take(10) {
            write!(formatter, "\n  {fault}")?;
        }
        Ok(())
    }
}

/// Runs a check.
///
/// # Panics
/// When the cluster or the database does not recover from a fault.
pub fn check(check: &Check) -> Report {
    let mut database = Database::start(&truth::schema(check.keys));
    let mut replica = Replica::of(&database);
    let mut cluster = Cluster::start(options(check, &database, &replica));
    if let Some(mutation) = check.mutation {
        mutation.disable(&cluster);
    }
    let nodes: Vec<NodeAddresses> = (0..=EXTRA_NODE)
        .map(|node| {
            let [open, direct] = [PORTS.resp, PORTS.direct].map(|port| socket(cluster.network.address(node), port));
            NodeAddresses { open, direct, advertised: cluster.advertised(node) }
        })
        .collect();
    let mut report = Report::default();
    let began = Instant::now();
    // Faults of the database can keep the committers waiting for most of a short check.
    let needs_more = |report: &Report| check.committers > 0 && !report.own_reads.are_enough();
    let end = |report: &Report| check.duration + if needs_more(report) { TIMEOUT } else { Duration::ZERO };
    while began.elapsed() < end(&report) && !report.has_faults() {
        let left = check.duration.saturating_sub(began.elapsed()).max(SHORTEST_ROUND);
        // Some stale values are found only by the comparison that follows a round. With a
        // protection switched off, rounds are short, so that this comparison runs often.
        let duration = if check.mutation.is_some() { left.min(Duration::from_secs(20)) } else { left };
        let node_faults = NodeFaults::new(&mut cluster, check.mutation, check.seed ^ report.reads);
        let mut injector = FaultInjector { nodes: node_faults, database: &mut database, replica: &mut replica };
        round(check, duration, &nodes, &mut injector, &mut report);
        report.different = differences(&cluster, &database);
    }
    report.took = began.elapsed();
    report.replica_reads = cluster.running().map(|node| node.counter("replica_reads")).sum();
    report
}

fn options(check: &Check, database: &Database, replica: &Replica) -> ClusterOptions {
    let groups = r#"
[[group]]
name = "item"
key = "item:{id}"
load = "SELECT version || '.' || xid FROM items WHERE id = $1"
as = "string"
absent_ttl = "1d"
invalidated_by = ["items(id)"]

[[group]]
name = "row"
key = "row:{id}"
load = "SELECT version, xid FROM items WHERE id = $1"
as = "hash"
absent_ttl = "1d"
invalidated_by = ["items(id)"]

[[group]]
name = "note"
key = "note:{id}"
load = "SELECT version || '.' || xid FROM notes WHERE id = $1"
as = "string"
absent_ttl = "1d"
invalidated_by = ["notes(id)"]
feed = "notify"

[[group]]
name = "item_now"
key = "item_now:{id}"
load = "SELECT version || '.' || xid FROM items WHERE id = $1"
as = "string"
absent_ttl = "1d"
invalidated_by = ["items(id)"]
reads = "current"

[[group]]
name = "note_now"
key = "note_now:{id}"
load = "SELECT version || '.' || xid FROM notes WHERE id = $1"
as = "string"
absent_ttl = "1d"
invalidated_by = ["notes(id)"]
feed = "notify"
reads = "current"
"#;
    let mut options = ClusterOptions::default().in_front_of(&database.url(), groups);
    options.has_link_proxies =
        check.faults.iter().any(|fault| matches!(fault, Fault::Cut | Fault::CutAndKill | Fault::Partition));
    options.args.extend(["--origin-replica".to_owned(), replica.url()]);
    options
}

/// Reads, writes and injects faults for a while, and checks the versions that were read.
fn round(
    check: &Check,
    duration: Duration,
    nodes: &[NodeAddresses],
    injector: &mut FaultInjector<'_>,
    report: &mut Report,
) {
    let writing = Writing {
        url: injector.database.url(),
        keys: check.keys,
        rate: check.rate / check.writers as f64,
        afterwards: None,
    };
    let seed = check.seed.wrapping_add(report.reads);
    let writers = Writers::start(check.writers, &writing, seed);
    let readers = Readers::start(check.readers, check.keys, nodes.to_vec(), seed + 1_000);
    let committers = Committers::start(check.committers, &readers.shared, &writing.url, seed + 2_000);
    let began = Instant::now();
    let (mut last, mut end) = (None, None);
    while !readers.shared.has_gone_back.load(Relaxed) {
        let certain = check.first_faults.get(report.injected_faults.len()).copied();
        if certain.is_none() && Instant::now() >= *end.get_or_insert_with(|| Instant::now() + duration) {
            break;
        }
        let fault = certain.unwrap_or_else(|| check.faults[injector.nodes.random.random_range(0..check.faults.len())]);
        if last == Some(fault) && check.faults.len() > 1 {
            continue;
        }
        println!("{:6.1?} {fault:?}", began.elapsed());
        last = Some(fault);
        readers.shared.wants_replacement.store(fault == Fault::ReplaceTable, Relaxed);
        injector.inject(fault);
        report.injected_faults.push(fault);
    }
    readers.shared.is_quiet.store(true, Relaxed);
    writers.end();
    thread::sleep(QUIET);
    report.reads += readers.shared.reads.load(Relaxed);
    report.failed_reads += readers.shared.failed.load(Relaxed);
    let mut seen = readers.end();
    seen.extend(committers.end(&mut report.own_reads));
    let truth = Truth::read(&injector.database.url());
    report.commits = truth.commits;
    report.faults.extend(readers::faults(&truth, &seen));
}

/// The keys whose value on a node differs from the database.
fn differences(cluster: &Cluster, database: &Database) -> Vec<String> {
    let rows: Vec<Vec<Option<Version>>> = TABLES.iter().map(|table| rows(&database.url(), table)).collect();
    let mut different = Vec::new();
    for node in cluster.running() {
        let mut connection = node.connect();
        for (group, (name, table)) in GROUPS.iter().enumerate() {
            let ids: Vec<u32> = (1..).take(rows[*table].len()).collect();
            for (ids, rows) in ids.chunks(AT_ONCE).zip(rows[*table].chunks(AT_ONCE)) {
                let read = read_with_retries(&mut connection, node.address(), group, ids);
                for ((id, read), row) in ids.iter().zip(read).zip(rows).filter(|((_, read), row)| read != *row) {
                    let explained = connection.command(&format!("FOREBAY.EXPLAIN {name}:{id}"));
                    let changes = format!(
                        "SELECT * FROM journal WHERE name = '{}' AND id = {id} ORDER BY version DESC LIMIT 3",
                        TABLES[*table]
                    );
                    let changes = database.sql(&changes).replace('\n', ", ");
                    different.push(format!(
                        "{node}: {name}:{id} is {read:?}, in the database {row:?}; last changes: {changes}; {explained}"
                    ));
                }
            }
        }
    }
    different
}

/// Reads keys from a node. The node may still wait for its database, so the read is repeated until
/// the node replies.
fn read_with_retries(connection: &mut Connection, node: SocketAddr, group: usize, ids: &[u32]) -> Versions {
    let mut versions = Vec::new();
    let is_read = eventually(TIMEOUT, || match readers::read(connection, group, ids) {
        Ok(ReadResult::Versions(read)) => {
            versions = read;
            true
        }
        Ok(ReadResult::MovedTo(_) | ReadResult::Error) => false,
        Err(_) => {
            *connection = Connection::open(node).expect("the node accepts connections");
            false
        }
    });
    assert!(is_read, "{node} cannot read {}:{ids:?}", GROUPS[group].0);
    versions
}

fn rows(url: &str, table: &str) -> Vec<Option<Version>> {
    let query = format!(
        "SELECT t.version, t.xid FROM counters LEFT JOIN {table} t USING (id) WHERE name = '{table}' ORDER BY id"
    );
    let rows = Psql::open(url).run(&query).expect("the database answers");
    let row = |row: &String| {
        let (number, transaction) = row.split_once('|').expect("two columns");
        Some(Version { number: number.parse().ok()?, transaction: transaction.parse().ok()? })
    };
    rows.iter().map(row).collect()
}
