//! CLUSTER SLOTS: the nodes of each range of slots, with the owner first.

use forebay_cluster::{SLOT_COUNT, TopologyNode};
use forebay_resp::Reply;

use super::layout::{Layout, Replicas, master_of};

/// Consecutive slots with the same owner and the same replicas.
struct Range<'t> {
    first: u16,
    last: u16,
    /// The owner, then the replicas that are named. Never empty.
    nodes: Vec<&'t TopologyNode>,
}

pub(super) fn write(layout: &Layout, reply: &mut Reply) {
    let (first_ranges, ranges) = ranges(layout);
    reply.array(first_ranges.len() + ranges.len());
    first_ranges.iter().chain(&ranges).for_each(|range| range.write(layout, reply));
}

/// All slots in two lists. With [`Replicas::OfSlots`], the first has one slot of each owner,
/// without its replicas. Otherwise it is empty. The second has the other slots.
///
/// This order is for redis-py's `RedisCluster`. The first range that names a node decides whether
/// the client treats that node as a primary or as a replica. It sends FLUSHALL, DBSIZE and SCAN
/// only to primaries. So a node that is both must appear as an owner first.
fn ranges(layout: &Layout) -> (Vec<Range<'_>>, Vec<Range<'_>>) {
    let topology = &layout.topology;
    let in_sync = topology.nodes().iter().filter_map(|node| layout.as_replica(node));
    let in_sync: Vec<_> = in_sync.filter(|replica| replica.is_in_sync).collect();
    let (mut first_ranges, mut ranges) = (Vec::<Range<'_>>::new(), Vec::<Range<'_>>::new());
    for slot in 0..SLOT_COUNT {
        let Some(owner) = master_of(topology, slot) else { continue };
        let mut nodes = vec![owner];
        match layout.replicas {
            Replicas::Hidden => {}
            Replicas::OfMasters => {
                let own = in_sync.iter().filter(|replica| replica.master.number == owner.number);
                nodes.extend(own.map(|replica| replica.node));
            }
            Replicas::OfSlots if first_ranges.iter().any(|range| range.nodes[0].number == owner.number) => {
                nodes.extend(topology.replicas(slot).filter(|replica| replica.number != owner.number));
            }
            Replicas::OfSlots => {
                first_ranges.push(Range { first: slot, last: slot, nodes });
                continue;
            }
        }
        match ranges.last_mut() {
            Some(range) if range.continues_with(slot, &nodes) => range.last = slot,
            _ => ranges.push(Range { first: slot, last: slot, nodes }),
        }
    }
    (first_ranges, ranges)
}

impl Range<'_> {
    fn continues_with(&self, slot: u16, nodes: &[&TopologyNode]) -> bool {
        self.last + 1 == slot && self.nodes.iter().map(|node| node.number).eq(nodes.iter().map(|node| node.number))
    }

    fn write(&self, layout: &Layout, reply: &mut Reply) {
        reply.array(2 + self.nodes.len());
        reply.integer(i64::from(self.first));
        reply.integer(i64::from(self.last));
        for node in &self.nodes {
            reply.array(4);
            reply.bulk(layout.endpoint(node).as_bytes());
            reply.integer(i64::from(layout.port(node)));
            reply.bulk(node.id.as_str().as_bytes());
            // There are no further addresses.
            reply.map(0);
        }
    }
}
