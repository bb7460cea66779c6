//! Checks that plain keys are linearizable while replicas answer their reads. Clients read and
//! write at all nodes and at a frontend, while faults are injected.

use std::fmt;
use std::time::{Duration, Instant};

use super::faults::Fault;
use super::history::Outcome;
use super::node_faults::{NodeFaults, UNEVEN};
use super::registers::{RegisterOptions, Registers};
use super::{durability, linearizability};
use crate::cluster::link_proxy::LinkConditions;
use crate::cluster::node::TIMEOUT;
use crate::cluster::nodes::{Cluster, ClusterOptions};

const CLIENTS: usize = 16;

/// Writes that must be acknowledged before and after each fault.
const ENOUGH: u64 = 100;

/// The delay of the links to one node in each round. That node learns of a slot's new owner only
/// after this owner has accepted writes.
const SLOW: Duration = Duration::from_millis(20);

/// The same while slots are handed over. On a slow machine, their first writes take longer than [`SLOW`].
const SLOW_IN_HANDOVERS: Duration = Duration::from_millis(80);

/// Options of a check.
#[derive(Clone, Debug)]
pub struct RegisterCheck {
    pub seed: u64,
    /// How long faults are injected. The check ends earlier if it finds a violation.
    pub duration: Duration,
    /// The faults, which are injected in turn, each at least once. The seed chooses the first.
    pub faults: Vec<Fault>,
}

/// The result of a check.
#[derive(Debug, Default)]
pub struct RegisterReport {
    pub reads: usize,
    /// The reads that replicas have answered, without those of nodes that were restarted meanwhile.
    pub replica_reads: u64,
    pub writes: usize,
    pub injected_faults: usize,
    pub violation: Option<String>,
    pub took: Duration,
}

/// Runs a check.
///
/// # Panics
/// When the cluster does not recover from a fault.
pub fn check(check: &RegisterCheck) -> RegisterReport {
    let options = ClusterOptions::with("--min-acks 2 --replica-reads always");
    let mut cluster = Cluster::start(ClusterOptions { has_link_proxies: true, ..options });
    cluster.add_frontend(&[0, 1, 2]);
    let mut faults = NodeFaults::new(&mut cluster, None, check.seed);
    faults.settle();
    let (mut report, began) = (RegisterReport::default(), Instant::now());
    let mut turns = check.faults.iter().cycle().skip(check.seed as usize % check.faults.len());
    let is_over =
        |report: &RegisterReport| report.injected_faults >= check.faults.len() && began.elapsed() >= check.duration;
    while let Some(fault) = turns.next().filter(|_| report.violation.is_none() && !is_over(&report)) {
        println!("{:6.1?} {fault:?}", began.elapsed());
        round(check, *fault, &mut faults, &mut report);
    }
    report.took = began.elapsed();
    report
}

/// Records and checks the history of new keys around one fault.
fn round(check: &RegisterCheck, fault: Fault, faults: &mut NodeFaults<'_>, report: &mut RegisterReport) {
    let (prefix, seed) = (format!("round{}", report.injected_faults), check.seed + report.injected_faults as u64);
    let rest = Duration::from_micros(500);
    let mut registers =
        Registers::new(RegisterOptions { prefix, seed, keys: 16, writes: 0.05, rest, ..Default::default() });
    let (slow, cluster) = (faults.any_node(), &*faults.cluster);
    let addresses: Vec<_> = cluster.running().chain(&cluster.frontends).map(|process| process.address()).collect();
    let before = replica_reads(cluster);
    cluster.set_links(UNEVEN);
    let delay = if matches!(fault, Fault::JoinOrLeave | Fault::Restart) { SLOW_IN_HANDOVERS } else { SLOW };
    cluster.set_links_to(slow, LinkConditions { delay, ..UNEVEN });
    registers.add(CLIENTS, &addresses);
    registers.await_writes(ENOUGH, TIMEOUT);
    faults.inject(fault);
    registers.await_writes(ENOUGH, TIMEOUT);
    let (history, finally) = registers.end(faults.cluster.nodes[0].address(), TIMEOUT);

    report.injected_faults += 1;
    report.reads += history.count(|outcome| matches!(outcome, Outcome::Seen(_)));
    report.writes += history.count(|outcome| *outcome == Outcome::Written);
    let since = |(after, before): (u64, u64)| after.checked_sub(before).unwrap_or(after);
    report.replica_reads += replica_reads(faults.cluster).into_iter().zip(before).map(since).sum::<u64>();
    let loss = durability::losses(&history, &finally).first().map(ToString::to_string);
    report.violation = linearizability::violations(&history).first().map(ToString::to_string).or(loss);
}

fn replica_reads(cluster: &Cluster) -> Vec<u64> {
    cluster.running().map(|node| node.counter("replica_reads")).collect()
}

impl fmt::Display for RegisterReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RegisterReport { reads, replica_reads, writes, injected_faults, violation, took } = self;
        write!(f, "{reads} reads, at least {replica_reads} of them at replicas, {writes} writes, ")?;
        write!(f, "{injected_faults} faults in {took:.0?}: {}", violation.as_deref().unwrap_or("linearizable"))
    }
}
