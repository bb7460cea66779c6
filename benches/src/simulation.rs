//! Simulates large clusters with the product's code for the state, the placement and the leases.
//! docs/internals/scaling.md explains the method, and what is measured or only counted.

mod cluster;
mod idle;
mod plot;
mod table;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use forebay_cluster::state::MAX_MEMBERS;

use crate::failure::Failure;
use crate::option_values;
use crate::progress::{self, Progress};
use cluster::{Cluster, Cost};
use idle::Idle;

/// Simulates the agreed state, leases, a join and the loss of a zone in large clusters.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The sizes of the simulated clusters.
    #[arg(long, value_delimiter = ',', default_value = "10,30,100,300,1000")]
    #[arg(value_parser = option_values::within(6..=MAX_MEMBERS as u64))]
    members: Vec<usize>,
    /// The size of the real cluster in which the cost of the leader's calls is measured.
    #[arg(long, default_value_t = 10, value_parser = option_values::within(3..=32))]
    nodes: usize,
    /// Also draws the CPU times into this SVG file.
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

/// The results for one size.
struct Size {
    members: usize,
    state_bytes: usize,
    /// The size of the state when all slots are lost, and all members have reported snapshots.
    restoring_bytes: usize,
    /// The CPU time of the leader's decisions on leases in one second.
    leases: Duration,
    replication_connections: usize,
    /// The most slots on one member, as a multiple of the mean.
    fullest: f64,
    join: Cost,
    /// From the failure of a zone until all slots have owners.
    failover: Cost,
    /// From then until all slots have their replicas again.
    repair: Cost,
}

/// Prints the table, and writes the plot.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let mut members = options.members.clone();
    members.sort_unstable();
    members.dedup();
    let progress = Progress::new(1 + members.len());
    progress.step(format!("{} real nodes", options.nodes))?;
    let idle = Idle::measure(&crate::forebay_binary()?, options.nodes)?;
    let (mut cluster, mut sizes) = (Cluster::new(), Vec::new());
    for members in members {
        progress.step(format!("{members} simulated members"))?;
        sizes.push(simulate(&mut cluster, members)?);
    }
    drop(progress);
    println!("{idle}\n\n{}", table::markdown(&sizes, &idle));
    let Some(path) = &options.plot else { return Ok(()) };
    std::fs::write(path, plot::svg(&sizes, &idle)).map_err(|error| Failure::Report { path: path.clone(), error })
}

/// Grows the cluster to `members`. The last join is measured, and a copy of the cluster loses a zone.
fn simulate(cluster: &mut Cluster, members: usize) -> Result<Size, Failure> {
    while cluster.len() + 1 < members {
        progress::unless_interrupted()?;
        cluster.add_member();
    }
    cluster.settle();
    let join = cluster.join();
    let (failover, repair) = cluster.clone().lose_zone();
    Ok(Size {
        members,
        state_bytes: cluster.state_bytes(),
        restoring_bytes: cluster.state_bytes() + cluster.snapshot_report_bytes(),
        leases: cluster.lease_time(),
        replication_connections: cluster.replication_connections(),
        fullest: cluster.fullest(),
        join,
        failover,
        repair,
    })
}

#[cfg(test)]
mod tests {
    use forebay_cluster::SLOT_COUNT;

    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
    fn a_join_copies_some_keys_a_failover_none_and_a_repair_all() {
        let size = simulate(&mut Cluster::new(), 6).unwrap();
        let slots = usize::from(SLOT_COUNT);
        assert!((slots / 2..slots).contains(&size.join.copied), "{}", size.join.copied);
        assert!((slots..slots * 5 / 4).contains(&size.repair.copied), "{}", size.repair.copied);
        assert_eq!(size.failover.copied, 0);
        assert_eq!(size.failover.changes, 6, "two members are declared down, and four report");

        let (sizes, idle) = ([size], Idle { nodes: 3, leader: Duration::from_millis(6), connections: (10, 6) });
        assert!(table::markdown(&sizes, &idle).contains("| leader: calls a second | counted | 100 |"));
        assert!(plot::svg(&sizes, &idle).contains("a join"));
    }
}
