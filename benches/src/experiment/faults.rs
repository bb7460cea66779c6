//! Nodes die or are cut off while clients use the cluster.

mod minority;

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use forebay_redis_tests::cluster::network::NetworkKind;
use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::cluster::origin::{GROUPS, OriginDatabase};
use forebay_redis_tests::load::{self, Load, LoadOptions};

use super::plot::Plot;
use super::report::Limit::AtMost;
use super::report::{Figure, Measure, Report, Unit};
use super::{machine, settling};
use crate::failure::Failure;
use crate::progress::{self, Progress};
use minority::Minority;

const ZONES: usize = 3;
const NODES: usize = 2 * ZONES;

/// The time with load before a fault, and after the cluster has healed.
const STEADY: Duration = Duration::from_secs(3);

/// The time for which a fault lasts. It exceeds the longest recovery that the hypothesis allows.
const FAULT: Duration = Duration::from_secs(12);

/// The time in which the cluster must heal.
const HEALING: Duration = Duration::from_secs(90);

/// The cluster has not recovered while a reply takes longer than this.
const SLOW: Duration = Duration::from_millis(200);

/// The distance between two points of the plots.
const STEP: Duration = Duration::from_millis(250);

const REQUESTS: Measure = Measure::new("requests", "requests", Unit::Count);
const FAILED: Measure = Measure::new("failed_ratio", "failed requests", Unit::Share);
const WRONG: Measure = Measure::new("wrong_replies", "wrong replies", Unit::Count);
const RECOVERY: Measure = Measure::new("recovery_seconds", "until the last failed or slow request", Unit::Seconds);
const HEALED: Measure = Measure::new("healed_seconds", "from the repair until all slots are in place", Unit::Seconds);
const LEADERS: Measure = Measure::new("leaders", "most Raft leaders at one time", Unit::Count);
const ACCEPTED: Measure = Measure::new("minority_seconds", "until the minority's last accepted write", Unit::Seconds);
const MINORITY_WRITES: Measure =
    Measure::new("minority_writes", "its writes after the majority took over", Unit::Count);

/// A follower, the leader and a zone die, and a zone is cut off, each under load. Takes two
/// minutes.
#[derive(Args, Debug)]
pub(super) struct Options {
    /// Only these faults. The partition needs root.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Fault::value_variants().to_vec())]
    only: Vec<Fault>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Fault {
    /// A node that does not lead Raft is killed.
    Follower,
    /// The Raft leader is killed.
    Leader,
    /// Both nodes of the leader's zone are killed.
    Zone,
    /// The leader's zone is cut off from the other zones.
    Partition,
}

/// The effects of one fault. Times count from the start of the load.
struct Measured {
    fault: Fault,
    requests: load::Report,
    began: Duration,
    repaired: Duration,
    /// `None` if the cluster has not healed.
    healing: Option<Duration>,
    minority: Option<Minority>,
}

pub(super) fn run(options: &Options) -> Result<Report, Failure> {
    let cuts = options.only.contains(&Fault::Partition);
    machine::check(NODES, if cuts { &["ip", "nft"] } else { &[] })?;
    if cuts && !rustix::process::geteuid().is_root() {
        return Err(Failure::NotRoot);
    }
    let progress = Progress::new(2 * options.only.len());
    let clients = LoadOptions { clients: 48, keys: 10_000, ..LoadOptions::default() };
    let origin = OriginDatabase::start(&clients);
    let mut all = Vec::new();
    for &fault in &options.only {
        progress.step(format!("{}: {NODES} nodes start", fault.name()))?;
        let mut cluster = start(fault, &origin, &clients)?;
        progress.step(format!("{}: the fault and its repair", fault.name()))?;
        all.push(measure(fault, &mut cluster, &clients)?);
    }
    Ok(report(&clients, &all))
}

/// Starts a cluster that has all keys which the clients read.
fn start(fault: Fault, origin: &OriginDatabase, clients: &LoadOptions) -> Result<Cluster, Failure> {
    let options = ClusterOptions { nodes: NODES, ..ClusterOptions::with("--threads 1") };
    let mut cluster = Cluster::prepare(match fault {
        // Nodes in network namespaces cannot reach the database.
        Fault::Partition => ClusterOptions { network: NetworkKind::Namespaces, ..options },
        _ => options.in_front_of(&origin.database.url(), GROUPS),
    });
    for (number, node) in cluster.nodes.iter_mut().enumerate() {
        node.add_args(&["--zone".to_owned(), format!("zone-{}", number % ZONES)]);
    }
    settling::start(&mut cluster)?;
    let mut client = cluster.nodes[0].connect();
    if fault == Fault::Partition {
        let keys = (0..clients.keys).map(|key| format!("{}:{key}", clients.reads));
        let writes: Vec<_> = keys.map(|key| vec!["SET".to_owned(), key.clone(), load::value_of(&key)]).collect();
        client.pipeline(&writes).expect("the node replies");
    } else {
        origin.warm(&mut client);
    }
    Ok(cluster)
}

fn measure(fault: Fault, cluster: &mut Cluster, clients: &LoadOptions) -> Result<Measured, Failure> {
    let mut leader = None;
    progress::within(TIMEOUT, || {
        leader = cluster.nodes.iter().position(is_leader);
        leader.is_some()
    })?;
    let leader = leader.ok_or(Failure::NoCluster)?;
    let (victims, others): (Vec<usize>, Vec<usize>) = (0..NODES).partition(|node| fault.hits(*node, leader));
    // A load balancer sends no clients to a zone that is cut off.
    let is_used = |node: &usize| fault != Fault::Partition || others.contains(node);
    let addresses: Vec<_> = (0..NODES).filter(is_used).map(|node| cluster.nodes[node].address()).collect();
    let load = Load::start(clients, &addresses);
    progress::pause(STEADY)?;
    let (began, minority, repaired);
    if fault == Fault::Partition {
        let watch = Minority::prepare(cluster, leader, others[0]);
        began = load.now();
        cluster.network.cut(&victims, &others);
        minority = Some(watch.observe(FAULT)?);
        repaired = load.now();
        cluster.network.heal();
    } else {
        (began, minority) = (load.now(), None);
        victims.iter().for_each(|node| cluster.nodes[*node].kill());
        progress::pause(FAULT)?;
        repaired = load.now();
        victims.iter().for_each(|node| cluster.nodes[*node].start());
    }
    let healing = Instant::now();
    let is_healed = settling::settles_within(cluster, HEALING + TIMEOUT)?;
    let healing = is_healed.then(|| healing.elapsed());
    progress::pause(STEADY)?;
    Ok(Measured { fault, requests: load.end(), began, repaired, healing, minority })
}

fn is_leader(node: &NodeProcess) -> bool {
    node.info("cluster", "raft_role").as_deref() == Some("leader")
}

impl Fault {
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    fn hits(self, node: usize, leader: usize) -> bool {
        match self {
            Fault::Follower => node == (leader + 1) % NODES,
            Fault::Leader => node == leader,
            Fault::Zone | Fault::Partition => node % ZONES == leader % ZONES,
        }
    }
}

impl Measured {
    fn figures(&self) -> Vec<Figure> {
        let Measured { fault, requests, began, repaired, .. } = self;
        let (case, total) = (&fault.name(), requests.total() as f64);
        // The hypothesis and the goal, for the failed requests and for the seconds of the recovery.
        let [failed, recovery] = match fault {
            Fault::Follower => [(Some(0.001), Some(0.001)), (None, None)],
            Fault::Leader => [(None, None), (Some(7.0), Some(2.0))],
            Fault::Zone => [(Some(0.01), Some(0.001)), (Some(10.0), Some(3.0))],
            Fault::Partition => [(None, None), (None, None)],
        };
        let within = |figure: Figure, (hypothesis, goal): (Option<f64>, Option<f64>)| {
            figure.within(hypothesis.map(AtMost), goal.map(AtMost))
        };
        let healing = self.healing.map_or(f64::NAN, |took| took.as_secs_f64());
        let mut figures = vec![
            REQUESTS.of(case, total),
            within(FAILED.of(case, requests.failed() as f64 / total), failed),
            within(WRONG.of(case, requests.wrong().len() as f64), (None, Some(0.0))),
            within(RECOVERY.of(case, requests.disturbed_for(*began..*repaired, SLOW).as_secs_f64()), recovery),
            within(HEALED.of(case, healing), (Some(HEALING.as_secs_f64()), None)),
        ];
        if let Some(Minority { leaders, accepted_for, late_writes }) = self.minority {
            figures.extend([
                within(LEADERS.of(case, leaders as f64), (Some(1.0), Some(1.0))),
                ACCEPTED.of(case, accepted_for.as_secs_f64()),
                within(
                    MINORITY_WRITES.of(case, late_writes.map_or(f64::NAN, |writes| writes as f64)),
                    (Some(0.0), Some(0.0)),
                ),
            ]);
        }
        figures
    }
}

fn report(clients: &LoadOptions, all: &[Measured]) -> Report {
    let mut right = Plot::new("Correct replies", "seconds since the fault", "replies a second");
    let mut failed = Plot::new("Failed requests", "seconds since the fault", "requests in a quarter second");
    for Measured { fault, requests, began, .. } in all {
        let mut steps = requests.by_end(STEP);
        // The last step is incomplete.
        steps.pop();
        let time = |step: u32| (STEP * (step + 1)).as_secs_f64() - began.as_secs_f64();
        right.add(
            &fault.name(),
            (0..).zip(&steps).map(|(step, count)| (time(step), count.0 as f64 / STEP.as_secs_f64())),
        );
        failed.add(&fault.name(), (0..).zip(&steps).map(|(step, count)| (time(step), count.1 as f64)));
    }
    Report {
        name: "faults",
        title: "Nodes die or are cut off",
        hypothesis: "If a follower dies, fewer than 0.1 % of the requests fail. If the Raft leader dies, the cluster recovers \
                     within 7 s. If a zone dies, fewer than 1 % fail, and it recovers within 10 s. In a partition, there is no \
                     second leader, and the minority refuses writes. After a repair, the cluster heals within 90 s.",
        set_up: vec![
            format!("{NODES} nodes in {ZONES} zones, with default settings and one worker thread each. Each fault gets a new cluster."),
            format!(
                "{} clients each send a request, wait for its reply, and pause for {:?}. A tenth of the requests are writes. \
                 A client never repeats a request. If its node dies, \
                 it connects to another one.",
                clients.clients, clients.rest
            ),
            format!("A fault lasts for {FAULT:?}. Then the nodes start again with their data directories, or the links are restored."),
            format!("Requests are counted from {STEADY:?} before the fault until {STEADY:?} after the cluster has healed."),
            format!("Most requests wait for a new owner, and do not fail. So a reply after more than {SLOW:?} counts as slow."),
            "Nodes are killed by SIGKILL. The zone that dies or is cut off is that of the Raft leader.".to_owned(),
            "In the partition, nftables drops the packets between the zones, and the clients use the majority. Two further \
             clients write one key of the minority, one on each side."
                .to_owned(),
            format!("Clients and servers share {}.", machine::description()),
        ],
        figures: all.iter().flat_map(Measured::figures).collect(),
        plots: vec![right, failed],
    }
}
