//! Clusters whose nodes the system kills if they need more memory than the manual advises.

use forebay_redis_tests::cluster::node::NodeProcess;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::memory_cap::MemoryCap;
use forebay_redis_tests::sizes::memory_scale;

pub(super) const EVICTS_ANY_KEY: &str = "--maxmemory-policy allkeys-lrfu";

pub(super) fn options(nodes: usize, megabytes: usize, args: &str) -> ClusterOptions {
    ClusterOptions { nodes, ..ClusterOptions::with(&format!("--maxmemory {}mb {args}", megabytes * memory_scale())) }
}

/// Limits a running node to the memory that the manual advises.
pub(super) fn cap(node: &NodeProcess) -> Option<MemoryCap> {
    cap_at(node, advised_container(node))
}

/// The bytes of which `maxmemory` is at most 80 %, and leaves 64 MB free.
pub(super) fn advised_container(node: &NodeProcess) -> u64 {
    let maxmemory = node.connect().figure("memory", "maxmemory");
    maxmemory + (maxmemory / 4).max(64 << 20)
}

/// Starts a node under a limit, which thus holds while it reads its files.
pub(super) fn start_capped(node: &mut NodeProcess, bytes: u64) -> Option<MemoryCap> {
    node.start();
    let cap = cap_at(node, bytes);
    node.await_ready();
    cap
}

pub(super) fn cap_at(node: &NodeProcess, bytes: u64) -> Option<MemoryCap> {
    let cap = MemoryCap::impose(node.process_id()?, bytes);
    if cap.is_none() {
        println!("skipped: the system's memory limit, because this user cannot create a control group");
    }
    cap
}

pub(super) fn stop(node: &mut NodeProcess) {
    node.terminate();
    assert!(node.await_end().success(), "{}", node.output_tail());
}

#[track_caller]
pub(super) fn assert_no_eviction(cluster: &Cluster) {
    for node in cluster.running() {
        assert_eq!(node.connect().figure("stats", "evicted_keys"), 0, "{node}");
    }
}
