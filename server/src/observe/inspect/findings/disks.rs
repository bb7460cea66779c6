//! Findings about disks that are full, fail or hang.

use forebay_cluster::ClusterState;

use super::{Findings, Level};
use crate::node::Node;

const ADVICE: &str = "Make room on the disk, or repair it. The node then takes part again by itself. Until then, its \
                      slots take writes only if they could move to a replica with a good disk";

impl Findings {
    /// The faults that members have announced. Such a member may be down because of its fault.
    pub(super) fn bad_disks(&mut self, node: &Node) {
        let Some(state) = node.cluster.as_ref().map(|cluster| cluster.state().borrow().clone()) else { return };
        for (number, fault) in state.members().filter_map(|it| Some((it.number, state.disk_fault(it)?))) {
            self.add(Level::Error, &format!("Node {number} has a bad disk: {}", fault.reason), ADVICE);
        }
    }

    /// This node's fault, unless the cluster knows of it. While most disks hang, the cluster learns of none.
    pub(super) fn own_disk(&mut self, node: &Node) {
        let is_known = |state: &ClusterState| {
            state.member_by_id(&node.identity.node_id).and_then(|own| state.disk_fault(own)).is_some()
        };
        let fault = node.snapshots.disk_fault.borrow().clone();
        if let Some(fault) = fault.filter(|_| !node.member().is_some_and(|member| is_known(&member.state()))) {
            self.add(Level::Error, &format!("A node has a bad disk: {}", fault.reason), ADVICE);
        }
    }
}
