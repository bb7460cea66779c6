//! CLUSTER SHARDS: each master with its slots and its replicas.

use forebay_cluster::{MemberStatus, TopologyNode};
use forebay_resp::Reply;

use super::layout::{Layout, Replica, Replicas};
use super::ranges::ranges;

pub(super) fn write(layout: &Layout, reply: &mut Reply) {
    let masters: Vec<_> = layout.nodes().filter(|(node, _)| layout.as_replica(node).is_none()).collect();
    reply.array(masters.len());
    for (master, slots) in masters {
        reply.map(2);
        reply.bulk(b"slots");
        let ranges: Vec<_> = ranges(slots).collect();
        reply.array(2 * ranges.len());
        for (first, last) in ranges {
            reply.integer(i64::from(first));
            reply.integer(i64::from(last));
        }
        let replicas = replicas(layout, master, slots);
        reply.field("nodes").array(1 + replicas.len());
        write_node(layout, master, "master", true, reply);
        replicas.iter().for_each(|replica| write_node(layout, replica.node, "replica", replica.is_in_sync, reply));
    }
}

/// The replicas of a shard. Clients may read any of the shard's slots there, so a node with only
/// some of them is left out.
fn replicas<'l>(layout: &'l Layout, master: &'l TopologyNode, slots: &[u16]) -> Vec<Replica<'l>> {
    match layout.replicas {
        Replicas::OfMasters => layout.replicas_of(master).collect(),
        Replicas::OfSlots if !slots.is_empty() => {
            let others = layout.topology.nodes().iter().filter(|node| node.number != master.number);
            let complete = others.filter(|node| layout.has_all(node, slots));
            complete.map(|node| Replica { node, master, is_in_sync: true }).collect()
        }
        Replicas::OfSlots | Replicas::Hidden => Vec::new(),
    }
}

fn write_node(layout: &Layout, node: &TopologyNode, role: &str, is_in_sync: bool, reply: &mut Reply) {
    let health = match node.status {
        MemberStatus::Down | MemberStatus::Lost => "fail",
        MemberStatus::Up | MemberStatus::Leaving | MemberStatus::Draining | MemberStatus::Drained if is_in_sync => {
            "online"
        }
        MemberStatus::Up | MemberStatus::Leaving | MemberStatus::Draining | MemberStatus::Drained => "loading",
    };
    reply.map(7);
    reply.field("id").bulk(node.id.as_str().as_bytes());
    reply.field("port").integer(i64::from(layout.port(node)));
    reply.field("ip").bulk(node.host.as_bytes());
    reply.field("endpoint").bulk(layout.endpoint(node).as_bytes());
    reply.field("role").bulk(role.as_bytes());
    reply.field("replication-offset").integer(layout.offset(is_in_sync));
    reply.field("health").bulk(health.as_bytes());
}
