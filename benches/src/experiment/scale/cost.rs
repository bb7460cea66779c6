//! Measures the processor time that all nodes of a cluster together need for a GET.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use forebay_redis_tests::cluster::node::NodeProcess;
use forebay_redis_tests::cluster::nodes::Cluster;

use crate::failure::Failure;
use crate::load::driver::Driver;
use crate::load::replies::Wire;
use crate::load::tape::Tape;
use crate::load::workload::{Kind, name};
use crate::processor::CpuTime;
use crate::progress;

pub(super) const DESCRIPTION: &str = "For this time, 50 connections send pipelines of 16 GETs to one node at a time. A cluster \
    client asks only for this node's keys, and a plain client for all keys. A single node takes turns with the cluster. The \
    time that the nodes need while idle is subtracted, and the median of five rounds counts.";

const CLIENTS: usize = 50;
const PIPELINE: usize = 16;
const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_millis(400);

/// The time before each round in which the nodes adapt to the workload.
const WARM_UP: Duration = Duration::from_millis(500);

const VALUE_BYTES: usize = 64;

/// The number of requests that are prepared, and then repeated.
const REQUESTS: usize = 100_000;

/// Seconds of processor time for a request.
pub(super) struct Cost {
    /// For a client that asks the owner of each key.
    pub(super) direct: f64,
    /// For a client that asks one node for any key.
    pub(super) plain: f64,
    /// For the same client at a single node, which has all keys.
    pub(super) single: f64,
}

/// Writes the keys that [`Cost::measure`] reads, and returns their numbers.
pub(super) fn write_keys(node: &NodeProcess, count: usize) -> Result<Vec<usize>, Failure> {
    let keys: Vec<usize> = (0..count).collect();
    Driver::connect(node.address(), Wire::Resp, 1, PIPELINE, &Tape::setting(&keys, VALUE_BYTES))?.run_through()?;
    Ok(keys)
}

impl Cost {
    pub(super) fn measure(cluster: &Cluster, single: &Cluster, keys: &[usize]) -> Result<Cost, Failure> {
        let view = cluster.nodes[0].view().ok_or(Failure::NoCluster)?;
        let mut owners = vec![None; usize::from(forebay_cluster::SLOT_COUNT)];
        view.ranges.iter().for_each(|range| owners[range.first..=range.last].fill(range.hosts.first()));
        let all = Tape::getting(keys, REQUESTS);
        let (mut direct, mut plain, mut alone) = (Vec::new(), Vec::new(), Vec::new());
        // The nodes are still busy for a while after a join. Subtracting that would make requests
        // seem cheaper, so the quietest pause counts.
        let (mut idle, mut single_idle) = (f64::INFINITY, f64::INFINITY);
        for node in cluster.nodes.iter().rev().cycle().take(ROUNDS) {
            let host = node.host().to_string();
            let is_owned =
                |key: &usize| owners[usize::from(forebay_cluster::slot_of(&name(Kind::Strings, *key)))] == Some(&host);
            let owned: Vec<usize> = keys.iter().copied().filter(is_owned).collect();
            direct.push(Round::run(cluster, node.direct(), &Tape::getting(&owned, REQUESTS))?);
            plain.push(Round::run(cluster, node.address(), &all)?);
            alone.push(Round::run(single, single.nodes[0].address(), &all)?);
            let (of_cluster, (of_single, ())) = busy_share(cluster, || busy_share(single, || progress::pause(ROUND)))?;
            (idle, single_idle) = (idle.min(of_cluster), single_idle.min(of_single));
        }
        Ok(Cost { direct: median(&direct, idle), plain: median(&plain, idle), single: median(&alone, single_idle) })
    }
}

/// The result of a round of requests.
struct Round {
    /// The nodes' [`busy_share`].
    busy: f64,
    requests_per_second: f64,
}

impl Round {
    fn run(cluster: &Cluster, address: SocketAddr, tape: &Tape) -> Result<Round, Failure> {
        let mut driver = Driver::connect(address, Wire::Resp, CLIENTS, PIPELINE, tape)?;
        driver.warm_up(WARM_UP)?;
        let (busy, sample) = busy_share(cluster, || Ok(driver.run(ROUND)?))?;
        driver.finish()?;
        Ok(Round { busy, requests_per_second: sample.requests as f64 / sample.elapsed.as_secs_f64() })
    }
}

/// Seconds of processor time for a request. `idle` is the nodes' [`busy_share`] without requests.
fn median(rounds: &[Round], idle: f64) -> f64 {
    let mut costs: Vec<_> = rounds.iter().map(|round| (round.busy - idle) / round.requests_per_second).collect();
    costs.sort_by(f64::total_cmp);
    costs[costs.len() / 2]
}

/// The seconds of processor time that all nodes use in each second while `work` runs.
fn busy_share<T>(cluster: &Cluster, work: impl FnOnce() -> Result<T, Failure>) -> Result<(f64, T), Failure> {
    let (before, began) = (processor_time(cluster), Instant::now());
    let result = work()?;
    Ok((processor_time(cluster).saturating_sub(before).as_secs_f64() / began.elapsed().as_secs_f64(), result))
}

/// The processor time of all nodes that run, since their starts.
pub(super) fn processor_time(cluster: &Cluster) -> Duration {
    cluster.nodes.iter().filter_map(NodeProcess::process_id).map(|id| CpuTime::of(id).total).sum()
}
