//! Empties the databases in the slots of this node.

use forebay_store::Garbage;

use crate::member::LocalMember;
use crate::node::Node;
use crate::replication::Recorded;
use crate::tracking;

/// The result of emptying databases.
#[derive(Default)]
pub struct Flushed {
    pub garbage: Garbage,
    /// The removals that were sent to replicas.
    pub recorded: Recorded,
    /// True if all slots of this node were emptied. If it is false, a slot is moving or this node
    /// has no lease, and the flush must be repeated.
    pub is_settled: bool,
}

/// Empties one database or all of them, in this node's own slots.
pub fn flush(node: &Node, db: Option<u16>) -> Flushed {
    let flushed = match node.member() {
        None => Flushed { garbage: node.store.flush(db), recorded: Recorded::default(), is_settled: true },
        Some(member) if node.has_lease() => flush_own(node, member, db),
        Some(_) => Flushed::default(),
    };
    tracking::flushed(node);
    flushed
}

fn flush_own(node: &Node, member: &LocalMember, db: Option<u16>) -> Flushed {
    let (topology, mut is_settled) = (node.topology.load_full(), true);
    let (garbage, recorded) = member.replication.flush(&node.store, db, &mut |slot| {
        let serves = node.roles.get(slot).serves();
        is_settled &= serves || !topology.is_here(slot);
        serves
    });
    Flushed { garbage, recorded, is_settled }
}
