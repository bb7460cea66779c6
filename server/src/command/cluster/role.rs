//! The role of this node in Redis' replication, as ROLE, HELLO and INFO report it.

use forebay_cluster::TopologyNode as Member;

use super::layout::{Layout, Replica};
use crate::command::session::{EntryPort, Session};
use crate::node::Node;

/// A host and a port.
pub(in crate::command) type Address = (String, u16);

/// The role that a client sees. `offset` is explained at [`Layout::offset`].
pub(in crate::command) enum Role {
    /// `replicas` has the replicas that are in sync.
    Master {
        offset: i64,
        replicas: Vec<Address>,
    },
    Replica {
        offset: i64,
        master: Address,
        is_in_sync: bool,
    },
}

impl Role {
    /// Nodes have replicas only at the cluster port, with the placement `together`. The open port
    /// is always a master, because it accepts writes at every node.
    pub(in crate::command) fn of(node: &Node, session: &Session) -> Role {
        let has_roles = session.entry_port == EntryPort::Direct && node.topology.load().is_together();
        let role = has_roles.then(|| Role::within(&Layout::of(node, session))).flatten();
        role.unwrap_or(Role::Master { offset: 0, replicas: Vec::new() })
    }

    /// `None` if this process is not a member.
    fn within(layout: &Layout) -> Option<Role> {
        let here = layout.topology.here()?;
        let address = |node: &Member| (node.host.clone(), layout.port(node));
        if let Some(Replica { master, is_in_sync, .. }) = layout.as_replica(here) {
            return Some(Role::Replica { offset: layout.offset(is_in_sync), master: address(master), is_in_sync });
        }
        let replicas = layout.replicas_of(here).filter(|replica| replica.is_in_sync);
        let replicas = replicas.map(|replica| address(replica.node)).collect();
        Some(Role::Master { offset: layout.offset(true), replicas })
    }
}
