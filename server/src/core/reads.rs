//! Tells other nodes about the reads that they do not see, and learns where replicas answer reads.
//! Nothing here affects a reply: a wrong route costs one more hop.
//!
//! - An owner evicts and refreshes by the uses of its keys. So a node reports a sample of the keys
//!   that its replicas have read.
//! - A process without a replica of a slot prefers one of the slot's nodes ([`nearest`]). It
//!   reports its reads of the slot to that node, which counts them towards a read lease. When the
//!   node names the slot as leased, the process sends the reads there.

mod message;
mod nearest;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_cluster::state::SlotSet;
use forebay_cluster::{NodeNumber, SLOT_COUNT, Topology};
use futures_util::future::join_all;

use super::Core;
use super::member::Cluster;
use super::member::reads::{ReadRoutes, Uses};
use super::roles::Role;
use crate::base::{beat, memory, stall};
use message::ReadReport;
use nearest::Nearest;

/// The time between two rounds of reports, while there are reads.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// A node that has not answered a report after this time gets no reads for its replicas.
const REPORT_TIMEOUT: Duration = Duration::from_millis(300);

/// The most uses that a round reports. They cost the nodes 0.2 % of a CPU. Eviction needs more of
/// them, from half of the memory limit on.
const USES: usize = 1024;
const USES_FOR_EVICTION: usize = 8 * USES;

/// While memory is plentiful, a few uses wait this long for more, because a call costs more than
/// its keys. From this many bytes on, they are sent at once.
const USES_WAIT: Duration = Duration::from_millis(500);
const FEW_USES_BYTES: usize = 16 << 10;

/// A node gets a report about forwarded reads only after this many, so that a large cluster does
/// not spend more on reports than on the reads.
const LEAST_READS: u32 = 16;

/// The state of the task that reports.
struct Reporter<'n> {
    core: &'n Core,
    cluster: &'n Cluster,
    nearest: Nearest,
    /// The reports that have not been sent yet.
    reports: BTreeMap<NodeNumber, ReadReport>,
    /// The slots whose reads each node has last offered to answer.
    offers: HashMap<NodeNumber, SlotSet>,
    /// The last time at which all uses were sent.
    uses_sent_at: Instant,
}

/// Reports this process's reads, for ever.
pub async fn report(core: Arc<Core>) -> ! {
    let Some(cluster) = &core.cluster else { std::future::pending().await };
    let (reports, offers) = Default::default();
    let mut reporter =
        Reporter { core: &core, cluster, nearest: Nearest::new(), reports, offers, uses_sent_at: Instant::now() };
    let _none_yet = cluster.reads.take(USES);
    loop {
        if reporter.reports.values().all(|report| report.bytes_of_uses() == 0) {
            cluster.reads.wait_for_reads().await;
        }
        tokio::time::sleep_until(beat::next(REPORT_INTERVAL, Instant::now()).into()).await;
        reporter.round().await;
    }
}

/// Takes another process's report. The answer is empty if the report has another format.
pub fn answer(core: &Core, request: &[u8]) -> Vec<u8> {
    let (Some(member), Some(report)) = (core.member(), ReadReport::read(request)) else { return Vec::new() };
    if stall::is_on() || core.gates.holds(false, core.clock.unix_millis()) {
        return message::write_offer(&SlotSet::new());
    }
    for (db, name) in report.uses().filter(|(db, _)| *db < core.identity.databases) {
        let key = core.store.key(db, forebay_cluster::slot_of(name), name);
        core.lock_slot(key.slot()).touch(&key);
    }
    if report.reads == 0 || !core.reads_replicas() {
        return message::write_offer(&SlotSet::new());
    }
    let (replication, now) = (&member.replication, member.replication.readable.now());
    for (slot, reads) in report.slots().filter(|(slot, _)| core.roles.get(*slot) == Role::Replica) {
        replication.readable.count_reads(slot, reads);
        replication.note_demand(slot, now);
    }
    let owned = (0..SLOT_COUNT).filter(|slot| core.roles.get(*slot).serves());
    message::write_offer(&replication.readable.leased().chain(owned).collect())
}

impl Reporter<'_> {
    async fn round(&mut self) {
        let is_tight = self.core.settings.memory_budget().is_some_and(|budget| memory::used() > budget / 2);
        let (counts, uses) = self.cluster.reads.take(if is_tight { USES_FOR_EVICTION } else { USES });
        let topology = self.core.topology.load_full();
        let mut has_changed = self.nearest.update(&topology, self.core.identity.zone.as_deref());
        self.add_counts(&counts);
        self.add_uses(&topology, &uses);
        let due = self.take_due(is_tight);
        let answers = join_all(due.iter().map(|(number, report)| self.send(&topology, *number, report))).await;
        for ((number, _), offer) in due.iter().zip(answers).filter(|((_, report), _)| report.reads > 0) {
            has_changed |= self.offers.insert(*number, offer.clone()) != Some(offer);
        }
        self.offers.retain(|number, _| topology.node(*number).is_some());
        self.reports.retain(|number, _| topology.node(*number).is_some());
        if has_changed {
            self.cluster.reads.set_routes(self.routes());
        }
    }

    fn take_due(&mut self, is_tight: bool) -> Vec<(NodeNumber, ReadReport)> {
        let mut least_bytes = FEW_USES_BYTES;
        if is_tight || self.uses_sent_at.elapsed() + REPORT_INTERVAL / 2 >= USES_WAIT {
            (least_bytes, self.uses_sent_at) = (1, Instant::now());
        }
        self.reports.extract_if(.., |_, it| it.bytes_of_uses() >= least_bytes || it.reads >= LEAST_READS).collect()
    }

    fn add_counts(&mut self, counts: &[(u16, u16)]) {
        for &(slot, reads) in counts {
            if let Some(number) = self.nearest.of(slot) {
                // The node has counted the reads that it got itself.
                let is_offered = self.offers.get(&number).is_some_and(|offer| offer.contains(slot));
                self.reports.entry(number).or_default().add_reads(slot, reads, !is_offered);
            }
        }
    }

    fn add_uses(&mut self, topology: &Topology, uses: &Uses) {
        for (slot, db, name) in uses.iter() {
            if let Some(owner) = topology.owner_of(slot).filter(|_| !topology.is_here(slot)) {
                self.reports.entry(owner.number).or_default().add_use(db, name);
            }
        }
    }

    /// Returns the node's offer, which is empty if the node does not answer.
    async fn send(&self, topology: &Topology, number: NodeNumber, report: &ReadReport) -> SlotSet {
        let Some(to) = topology.node(number) else { return SlotSet::new() };
        let call = self.cluster.peers.call(&to.peer_address, topology.epoch(), &report.write(), true);
        let answer = tokio::time::timeout(REPORT_TIMEOUT, call).await.ok().and_then(Result::ok);
        answer.and_then(|answer| message::read_offer(&answer)).unwrap_or_default()
    }

    fn routes(&self) -> ReadRoutes {
        let is_offered = |number: &NodeNumber, slot| self.offers.get(number).is_some_and(|offer| offer.contains(slot));
        let route = |slot| self.nearest.of(slot).filter(|number| is_offered(number, slot));
        ReadRoutes { by_slot: (0..SLOT_COUNT).map(route).collect() }
    }
}
