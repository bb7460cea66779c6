//! A cluster grows node by node while clients use it.

mod cost;

use std::time::{Duration, Instant};

use clap::Args;
use forebay_redis_tests::cluster::node::NodeProcess;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::cluster::origin::{GROUPS, OriginDatabase, Table};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::load::{Load, LoadOptions};
use forebay_redis_tests::reply::Reply;

use super::plot::Plot;
use super::report::Limit::{AtLeast, AtMost};
use super::report::{Figure, Measure, Report, Unit};
use super::{machine, settling};
use crate::failure::Failure;
use crate::option_values::within;
use crate::progress::{self, Progress};
use cost::Cost;

/// The size of the cluster at the start.
const FIRST: usize = 3;

/// The time for which the hit ratio is measured before a node starts, and after it has joined.
const STEADY: Duration = Duration::from_secs(1);

/// Processor times on a shared machine vary by about this factor from run to run.
const SAME_COST: f64 = 1.15;

const DEVIATION: Measure =
    Measure::new("key_deviation_ratio", "largest deviation of a node's keys from the mean", Unit::Share);
const CONVERGED: Measure =
    Measure::new("converged_seconds", "from a node's start until all slots are in place", Unit::Seconds);
const BUSY: Measure = Measure::new("busy_processors", "processors that the nodes use meanwhile", Unit::Count);
const DROP: Measure = Measure::new("hit_ratio_drop", "drop of the hit ratio meanwhile", Unit::Share);
const FAILED: Measure = Measure::new("failed_requests", "failed requests meanwhile", Unit::Count);
const CPU: Measure = Measure::new("cpu_seconds_per_request", "processor time of a GET, cluster client", Unit::Seconds);
const CPU_RATIO: Measure = Measure::new("cpu_ratio", "processor time beside three nodes, cluster client", Unit::Times);
const CAPACITY: Measure = Measure::new("capacity_ratio", "capacity beside three nodes, cluster client", Unit::Times);
const PLAIN_CPU: Measure =
    Measure::new("plain_cpu_seconds_per_request", "processor time of a GET, plain client", Unit::Seconds);
const PLAIN_CPU_RATIO: Measure =
    Measure::new("plain_cpu_ratio", "processor time beside three nodes, plain client", Unit::Times);
const PLAIN_CAPACITY: Measure =
    Measure::new("plain_capacity_ratio", "capacity beside three nodes, plain client", Unit::Times);
const READS: Measure = Measure::new("reads_ratio", "reads compared with a single node, cluster client", Unit::Times);
const PLAIN_READS: Measure =
    Measure::new("plain_reads_ratio", "reads compared with a single node, plain client", Unit::Times);

/// A cluster grows from three nodes, one node at a time, under load. Takes four minutes.
#[derive(Args, Debug)]
pub(super) struct Options {
    /// Number of nodes at the end.
    #[arg(long, default_value_t = 12, value_parser = within(4..=32))]
    nodes: usize,
    /// Number of keys.
    #[arg(long, default_value_t = 100_000, value_parser = within(2_000..=200_000))]
    keys: usize,
}

/// The measurements at one size of the cluster.
struct Size {
    nodes: usize,
    deviation: f64,
    cost: Cost,
    /// `None` for the first size.
    join: Option<Join>,
}

/// The effects of a node's join.
struct Join {
    took: Duration,
    /// The processors that all nodes used on average.
    busy: f64,
    hit_ratio_drop: f64,
    failed: usize,
}

pub(super) fn run(options: &Options) -> Result<Report, Failure> {
    machine::check(options.nodes + 1, &[])?;
    let progress = Progress::new(2 * (options.nodes - FIRST + 1));
    progress.step(format!("{FIRST} nodes start and get their keys"))?;
    // Half of the keys are loaded from the database, and half are written for `cost`.
    let clients = LoadOptions { keys: options.keys as u32 / 2, write_share: 0.0, ..LoadOptions::default() };
    let origin = OriginDatabase::start(&clients);
    let with_origin = |args| ClusterOptions::with(args).in_front_of(&origin.database.url(), GROUPS);
    let mut cluster = Cluster::prepare(with_origin("--threads 1"));
    settling::start(&mut cluster)?;
    origin.warm(&mut cluster.nodes[0].connect());
    let keys = cost::write_keys(&cluster.nodes[0], options.keys / 2)?;
    let mut single = Cluster::prepare(ClusterOptions { nodes: 1, ..with_origin("--threads 1 --feed-name single") });
    settling::start(&mut single)?;
    cost::write_keys(&single.nodes[0], keys.len())?;
    let mut sizes = Vec::new();
    for nodes in FIRST..=options.nodes {
        let mut join = None;
        if nodes > FIRST {
            progress.step(format!("node {nodes} joins"))?;
            join = Some(add_node(&mut cluster, &origin, &clients)?);
        }
        progress.step(format!("{nodes} nodes serve requests"))?;
        let cost = Cost::measure(&cluster, &single, &keys)?;
        sizes.push(Size { nodes, deviation: deviation(&cluster), cost, join });
    }
    Ok(report(options, &clients, &sizes))
}

fn add_node(cluster: &mut Cluster, origin: &OriginDatabase, clients: &LoadOptions) -> Result<Join, Failure> {
    let load = Load::start(clients, &cluster.addresses());
    let mut hits = origin.watch(Table::Lasting, &load);
    progress::pause(STEADY)?;
    let before = hits.interval();
    cluster.prepare_node();
    let began = Instant::now();
    let used = cost::processor_time(cluster);
    settling::start(cluster)?;
    let took = began.elapsed();
    let busy = cost::processor_time(cluster).saturating_sub(used).div_duration_f64(took);
    progress::pause(STEADY)?;
    let hit_ratio_drop = before.hit_ratio() - hits.interval().hit_ratio();
    Ok(Join { took, busy, hit_ratio_drop, failed: load.end().failed() })
}

/// The largest difference between the keys that a node owns and the mean, as a share of the mean.
fn deviation(cluster: &Cluster) -> f64 {
    // At the cluster port, DBSIZE counts only the node's own keys.
    let owned = |node: &NodeProcess| match Connection::open(node.direct()).map(|mut client| client.command("DBSIZE")) {
        Ok(Reply::Integer(keys)) => keys as f64,
        other => panic!("DBSIZE at {node}: {other:?}"),
    };
    let keys: Vec<f64> = cluster.nodes.iter().map(owned).collect();
    let mean = keys.iter().sum::<f64>() / keys.len() as f64;
    keys.iter().map(|keys| (keys - mean).abs() / mean).fold(0.0, f64::max)
}

impl Size {
    /// The throughput if each node had a processor of its own, as a multiple of that of `first`.
    fn capacity(&self, first: &Size, cost: fn(&Cost) -> f64) -> f64 {
        (self.nodes as f64 / cost(&self.cost)) / (first.nodes as f64 / cost(&first.cost))
    }

    /// The same throughput, as a multiple of that of a single node.
    fn reads(&self, cost: fn(&Cost) -> f64) -> f64 {
        self.nodes as f64 * self.cost.single / cost(&self.cost)
    }

    fn figures(&self, first: &Size) -> Vec<Figure> {
        let Size { nodes, deviation, cost, .. } = self;
        let mut figures = vec![
            DEVIATION.of(nodes, *deviation).within(Some(AtMost(0.15)), Some(AtMost(0.05))),
            CPU.of(nodes, cost.direct),
            PLAIN_CPU.of(nodes, cost.plain),
            READS.of(nodes, self.reads(|cost| cost.direct)),
            PLAIN_READS.of(nodes, self.reads(|cost| cost.plain)),
        ];
        if let Some(Join { took, busy, hit_ratio_drop, failed }) = self.join {
            figures.extend([
                CPU_RATIO.of(nodes, cost.direct / first.cost.direct).within(None, Some(AtMost(SAME_COST))),
                PLAIN_CPU_RATIO.of(nodes, cost.plain / first.cost.plain).within(None, Some(AtMost(SAME_COST))),
                CAPACITY.of(nodes, self.capacity(first, |cost| cost.direct)).within(Some(AtLeast(1.0)), None),
                PLAIN_CAPACITY.of(nodes, self.capacity(first, |cost| cost.plain)).within(Some(AtLeast(1.0)), None),
                CONVERGED.of(nodes, took.as_secs_f64()).within(Some(AtMost(10.0)), Some(AtMost(5.0))),
                BUSY.of(nodes, busy),
                DROP.of(nodes, hit_ratio_drop).within(Some(AtMost(0.2)), Some(AtMost(0.01))),
                FAILED.of(nodes, failed as f64),
            ]);
        }
        figures
    }
}

fn report(options: &Options, clients: &LoadOptions, sizes: &[Size]) -> Report {
    let first = &sizes[0];
    let line = |y: &dyn Fn(&Size) -> Option<f64>| -> Vec<(f64, f64)> {
        sizes.iter().filter_map(|size| Some((size.nodes as f64, y(size)?))).collect()
    };
    let mut capacity = Plot::new("Reads, if each node had a CPU of its own", "nodes", "times those of a single node");
    capacity.add("cluster clients", line(&|size| Some(size.reads(|cost| cost.direct))));
    capacity.add("plain clients", line(&|size| Some(size.reads(|cost| cost.plain))));
    capacity.add("linear", line(&|size| Some(size.nodes as f64)));
    let mut keys = Plot::new("Distribution of the keys", "nodes", "largest deviation from the mean, %");
    keys.add("measured", line(&|size| Some(size.deviation * 100.0)));
    keys.add("goal", line(&|_| Some(5.0)));
    let mut joins = Plot::new("Time until all slots are in place", "nodes", "seconds");
    joins.add("measured", line(&|size| Some(size.join.as_ref()?.took.as_secs_f64())));
    joins.add("goal", line(&|size| size.join.as_ref().map(|_| 5.0)));
    Report {
        name: "scale",
        title: "A cluster grows under load",
        hypothesis: "While a cluster grows, no node has 15 % more or fewer keys than the mean, and the hit ratio drops by less \
                     than 20 points. A new node has its slots within 10 s, and throughput grows with the nodes.",
        set_up: vec![
            format!(
                "The cluster grows from {FIRST} to {} nodes, each with one worker thread. The columns are these sizes.",
                options.nodes
            ),
            format!("It has {} keys with three copies each. Half of them are loaded from Postgres.", options.keys),
            format!(
                "While a node joins, {} clients read these keys. Postgres counts the keys that are loaded again.",
                clients.clients
            ),
            format!("Clients and servers share {}. So the throughput itself cannot grow.", machine::description()),
            "Instead, capacity is the number of nodes divided by the processor time that all nodes need for a request."
                .to_owned(),
            "This assumes that a load balancer spreads the plain clients evenly over the nodes.".to_owned(),
            cost::DESCRIPTION.to_owned(),
        ],
        figures: sizes.iter().flat_map(|size| size.figures(first)).collect(),
        plots: vec![capacity, keys, joins],
    }
}
