//! Switches off a protection on all nodes. This tests the checks, which must then find the errors
//! that the protection prevents.

use super::faults::Fault;
use crate::cluster::nodes::Cluster;
use crate::connection::Connection;

/// A protection to switch off, and the faults under which it is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mutation {
    /// The name of the protection in `DEBUG GUARD`.
    pub guard: &'static str,
    /// The faults that lead to an error without it.
    pub faults: &'static [Fault],
}

/// All protections against stale values that can be switched off. `Guard` in
/// `docs/internals/consistency.md` describes each of them.
pub const MUTATIONS: &[Mutation] = &[
    Mutation { guard: "drop", faults: &[Fault::NoFault] },
    Mutation { guard: "changes", faults: &[Fault::Eviction, Fault::LaggingReplica] },
    Mutation { guard: "loads", faults: &[Fault::ReplicaOutage] },
    Mutation { guard: "floor", faults: &[Fault::RestartWithLaggingReplica] },
    Mutation { guard: "copies", faults: &[Fault::CutAndKill] },
    Mutation { guard: "retell", faults: &[Fault::Cut] },
    Mutation { guard: "gaps", faults: &[Fault::DropSlot, Fault::CutListener] },
    Mutation { guard: "lease", faults: &[Fault::Pause] },
    Mutation { guard: "read-lease", faults: &[Fault::Pause, Fault::Partition] },
    Mutation { guard: "revalidations", faults: &[Fault::ReplaceTable, Fault::NoFault] },
];

/// The protections of transactions that can be switched off.
pub const TRANSACTION_MUTATIONS: &[Mutation] = &[
    Mutation { guard: "record", faults: &[Fault::CutAndKill] },
    Mutation { guard: "watch", faults: &[Fault::NoFault] },
];

impl Mutation {
    /// Switches the protection off on all nodes that accept connections.
    pub fn disable(self, cluster: &Cluster) {
        for node in cluster.running() {
            if let Ok(mut connection) = Connection::open(node.address()) {
                let _ = connection.call(&["DEBUG", "GUARD", self.guard, "0"]);
            }
        }
    }
}
