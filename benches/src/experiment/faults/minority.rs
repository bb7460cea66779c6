//! Observes both sides of a partition: their Raft leaders, and the writes that they accept.

use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::cluster::node::NodeProcess;
use forebay_redis_tests::cluster::nodes::Cluster;
use forebay_redis_tests::reply::Reply;

use super::is_leader;
use crate::failure::Failure;
use crate::progress;

/// The keys among which one is sought that the minority owns.
const CANDIDATES: usize = 200;

/// The behaviour of the minority during a partition.
#[derive(Clone, Copy)]
pub(super) struct Minority {
    /// The most nodes of both sides that reported to be the Raft leader at one time.
    pub(super) leaders: usize,
    /// The time from the cut to the last write that the minority accepted.
    pub(super) accepted_for: Duration,
    /// The writes that the minority accepted after the majority had accepted one for the same key.
    /// `None` if the majority accepted none.
    pub(super) late_writes: Option<usize>,
}

/// A key that a node of the minority owns, and a node of each side.
pub(super) struct Watch<'c> {
    cluster: &'c Cluster,
    key: String,
    owner: &'c NodeProcess,
    other: &'c NodeProcess,
}

impl Minority {
    /// Call it before the cut. `owner` will be in the minority, and `other` in the majority.
    pub(super) fn prepare(cluster: &Cluster, owner: usize, other: usize) -> Watch<'_> {
        let mut keys: Vec<String> = (0..CANDIDATES).map(|number| format!("contested:{number}")).collect();
        let key = keys.swap_remove(cluster.owned_of(owner, &keys)[0]);
        Watch { cluster, key, owner: &cluster.nodes[owner], other: &cluster.nodes[other] }
    }
}

impl Watch<'_> {
    /// Call it right after the cut.
    pub(super) fn observe(&self, duration: Duration) -> Result<Minority, Failure> {
        let cut = Instant::now();
        thread::scope(|threads| {
            let [by_minority, by_majority] =
                [self.owner, self.other].map(|node| threads.spawn(move || self.write(node, cut + duration)));
            let mut leaders = 0;
            progress::within(duration, || {
                leaders = leaders.max(self.cluster.nodes.iter().filter(|node| is_leader(node)).count());
                false
            })?;
            let [by_minority, by_majority] =
                [by_minority, by_majority].map(|writer| writer.join().expect("a writer gets replies"));
            let accepted_for = by_minority.last().map_or(Duration::ZERO, |(_, answered)| *answered - cut);
            let late_writes = by_majority
                .first()
                .map(|(_, taken_over)| by_minority.iter().filter(|(sent, _)| sent > taken_over).count());
            Ok(Minority { leaders, accepted_for, late_writes })
        })
    }

    /// Writes the key again and again. Returns when each accepted write was sent and answered.
    fn write(&self, node: &NodeProcess, until: Instant) -> Vec<(Instant, Instant)> {
        let mut accepted = Vec::new();
        let mut client = node.connect();
        let _interrupted = progress::within(until - Instant::now(), || {
            let sent = Instant::now();
            if client.command(&format!("SET {} {}", self.key, node.number())) == Reply::ok() {
                accepted.push((sent, Instant::now()));
            }
            false
        });
        accepted
    }
}
