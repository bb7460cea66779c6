//! The check of transactions: clients run them in a cluster while nodes die and links are cut. The
//! history of each fault must be strictly serializable
//! ([`transaction_order`]).

use std::fmt;
use std::time::{Duration, Instant};

use super::faults::Fault;
use super::guard::Mutation;
use super::node_faults::NodeFaults;
use super::transaction_order::{self, Outcome};
use super::transactions::{TransactionClients, TransactionOptions};
use crate::cluster::network::NetworkKind;
use crate::cluster::node::TIMEOUT;
use crate::cluster::nodes::{Cluster, ClusterOptions};

const CLIENTS: u32 = 12;

/// Sets of keys, and keys in each set. With few sets, transactions of several clients meet.
const SETS: u32 = 4;
const KEYS: u32 = 4;

/// Transactions that must be committed before and after each fault.
const ENOUGH: u64 = 200;

/// Options of a check.
#[derive(Clone, Debug)]
pub struct TransactionCheck {
    pub seed: u64,
    /// How long faults are injected. Each fault is injected at least once. The check ends earlier
    /// if it finds a violation.
    pub duration: Duration,
    /// True if one node owns all slots, and the keys of a transaction have different slots.
    pub is_together: bool,
    /// The largest value in bytes. The changes of a transaction with large values take longer to
    /// send, so more often a node dies after it has sent a part of them.
    pub largest: usize,
    /// The faults, which are injected in turn.
    pub faults: Vec<Fault>,
    /// True if some clients also read from replicas.
    pub reads_replicas: bool,
    /// A protection to switch off.
    pub mutation: Option<Mutation>,
}

/// The result of a check.
#[derive(Debug, Default)]
pub struct TransactionReport {
    pub committed: usize,
    pub refused: usize,
    pub unknown: usize,
    pub injected_faults: usize,
    pub violation: Option<String>,
    pub took: Duration,
}

/// Runs a check.
///
/// # Panics
/// When the cluster does not recover from a fault.
pub fn check(check: &TransactionCheck) -> TransactionReport {
    let mut cluster = Cluster::start(options(check));
    let mut faults = NodeFaults::new(&mut cluster, check.mutation, check.seed);
    faults.settle();
    let (mut report, began) = (TransactionReport::default(), Instant::now());
    while report.violation.is_none()
        && (began.elapsed() < check.duration || report.injected_faults < check.faults.len())
    {
        let fault = check.faults[report.injected_faults % check.faults.len()];
        println!("{:6.1?} {fault:?}", began.elapsed());
        round(check, fault, &mut faults, &mut report);
    }
    report.took = began.elapsed();
    report
}

fn options(check: &TransactionCheck) -> ClusterOptions {
    let placement = if check.is_together { "together" } else { "spread" };
    let mut options = ClusterOptions::with(&format!("--min-acks 2 --placement {placement}"));
    if check.faults.contains(&Fault::Partition) {
        options.network = NetworkKind::Namespaces;
    } else {
        options.has_link_proxies = true;
    }
    options
}

/// Runs transactions on new keys during one fault, and checks their history.
fn round(check: &TransactionCheck, fault: Fault, faults: &mut NodeFaults<'_>, report: &mut TransactionReport) {
    let options = TransactionOptions {
        prefix: format!("round{}", report.injected_faults),
        sets: SETS,
        keys: KEYS,
        has_hash_tag: !check.is_together,
        largest: check.largest,
        reads_replicas: check.reads_replicas,
        timeout: TIMEOUT,
        seed: check.seed.wrapping_add(report.injected_faults as u64),
    };
    let clients = TransactionClients::start(CLIENTS, &faults.cluster.addresses(), &options);
    clients.await_commits(ENOUGH, TIMEOUT);
    let owner = faults.cluster.owner_of(&options.name(0, 0));
    faults.victims = owner..owner + 1;
    faults.inject(fault);
    clients.await_commits(ENOUGH, TIMEOUT);
    let history = clients.end();
    // Keys of earlier rounds would only take memory.
    faults.cluster.nodes[0].connect().command("FLUSHALL");
    report.injected_faults += 1;
    report.violation = transaction_order::violations(&history).first().map(ToString::to_string);
    for transaction in &history {
        *match transaction.outcome {
            Outcome::Committed(_) => &mut report.committed,
            Outcome::Refused(_) => &mut report.refused,
            Outcome::Unknown(_) => &mut report.unknown,
        } += 1;
    }
}

impl fmt::Display for TransactionReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { committed, refused, unknown, injected_faults, violation, took } = self;
        write!(
            f,
            "{committed} transactions committed, {refused} refused, {unknown} of unknown outcome, {injected_faults} \
             faults injected in {took:.0?}: {}",
            violation.as_deref().unwrap_or("strictly serializable")
        )
    }
}
