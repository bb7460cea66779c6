//! Waits for a cluster in a way that Ctrl-C can end.

use std::time::Duration;

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::Cluster;

use crate::failure::Failure;
use crate::progress;

/// Starts the nodes that do not run, and waits until all slots are in place.
pub(super) fn start(cluster: &mut Cluster) -> Result<(), Failure> {
    cluster.nodes.iter_mut().filter(|node| !node.is_started()).for_each(NodeProcess::start);
    if settles_within(cluster, TIMEOUT)? { Ok(()) } else { Err(Failure::NoCluster) }
}

/// False if a node is not ready, or a slot is not in place, after `limit`.
pub(super) fn settles_within(cluster: &Cluster, limit: Duration) -> Result<bool, Failure> {
    progress::within(limit, || cluster.running().all(NodeProcess::is_ready) && cluster.is_settled())
}
