//! The consistent-hash ring: the order in which each slot prefers the nodes.
//!
//! Each node has points on a circle of 2⁶⁴ positions, in proportion to its weight. A slot has a
//! position on the circle too. It prefers the nodes in the order in which their points follow that
//! position (D. Karger et al., "Consistent Hashing and Random Trees", STOC 1997). So a node that
//! joins becomes the first choice of few slots, and takes them evenly from all other nodes. When it
//! leaves, they return to these nodes.
//!
//! The slots lie on the circle in ascending order. They are hashes of keys already, so hashing them
//! again would gain nothing. This order also gives each node runs of consecutive slots: `CLUSTER
//! SLOTS` then replies with a few hundred ranges instead of ten thousand.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::slot::SLOT_COUNT;
use crate::steps;
use crate::topology::NodeId;

/// Points of a node of weight 1.0.
pub const POINTS: u32 = 150;

/// A position on the circle. Positions increase clockwise.
type RingPosition = u64;

/// The points of all nodes. The methods identify a node by its index in the list that [`Ring::new`]
/// received.
#[derive(Debug)]
pub struct Ring {
    /// Sorted.
    points: Vec<(RingPosition, usize)>,
    /// The points of each node, sorted.
    by_node: Vec<Vec<RingPosition>>,
}

impl Ring {
    /// A ring of nodes with their weights, in thousandths. The same nodes give the same preferences
    /// on every machine, in whatever order they are passed.
    pub fn new<'n>(nodes: impl IntoIterator<Item = (&'n NodeId, u32)>) -> Ring {
        let by_node: Vec<_> = nodes.into_iter().map(|(id, weight)| points_of(id, weight)).collect();
        let numbered =
            by_node.iter().enumerate().flat_map(|(node, points)| points.iter().map(move |point| (*point, node)));
        let mut points: Vec<_> = numbered.collect();
        points.sort_unstable();
        Ring { points, by_node }
    }

    /// All nodes with a weight above 0, in the order in which the slot prefers them.
    pub fn preferences(&self, slot: u16) -> impl Iterator<Item = usize> {
        let position = position_of(slot);
        let first = self.points.partition_point(|(point, _)| *point < position);
        let (before, behind) = self.points.split_at(first);
        let mut seen = vec![false; self.by_node.len()];
        let in_order = behind.iter().chain(before).map(|(_, node)| *node).inspect(|_| steps::count());
        let distinct = in_order.filter(move |node| !std::mem::replace(&mut seen[*node], true));
        // Stops after the last node, instead of going once around the circle.
        distinct.take(self.by_node.iter().filter(|points| !points.is_empty()).count())
    }

    /// The distance from a slot to a node's next point. If a node can take only one of two slots,
    /// it takes the one with the smaller distance. `None` for a node without points.
    pub fn distance(&self, slot: u16, node: usize) -> Option<u64> {
        steps::count();
        let (position, points) = (position_of(slot), &self.by_node[node]);
        let next = points.partition_point(|point| *point < position);
        let point = points.get(next).or_else(|| points.first())?;
        Some(point.wrapping_sub(position))
    }
}

fn points_of(id: &NodeId, weight: u32) -> Vec<RingPosition> {
    steps::count();
    let number = (u64::from(weight) * u64::from(POINTS)).div_ceil(1000);
    let mut points: Vec<_> = (0..number).map(|point| xxh3_64_with_seed(id.as_str().as_bytes(), point)).collect();
    points.sort_unstable();
    points
}

fn position_of(slot: u16) -> RingPosition {
    debug_assert!(slot < SLOT_COUNT);
    u64::from(slot) * (u64::MAX / u64::from(SLOT_COUNT))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(nodes: u8) -> Vec<NodeId> {
        (0..nodes).map(|node| NodeId::from_bytes([node; 20])).collect()
    }

    fn ring(ids: &[NodeId]) -> Ring {
        Ring::new(ids.iter().map(|id| (id, 1000)))
    }

    #[test]
    fn each_slot_lists_every_node_once_and_the_nearest_first() {
        let ring = ring(&ids(7));
        for slot in 0..SLOT_COUNT {
            let mut nodes: Vec<_> = ring.preferences(slot).collect();
            let nearest = (0..7).min_by_key(|node| ring.distance(slot, *node));
            assert_eq!(nodes.first().copied(), nearest, "slot {slot}");
            nodes.sort_unstable();
            assert_eq!(nodes, (0..7).collect::<Vec<_>>(), "slot {slot}");
        }
    }

    #[test]
    fn a_node_that_leaves_changes_no_other_preference() {
        let ids = ids(6);
        let (all, fewer) = (ring(&ids), ring(&ids[..5]));
        for slot in 0..SLOT_COUNT {
            let without: Vec<_> = all.preferences(slot).filter(|node| *node != 5).collect();
            assert_eq!(without, fewer.preferences(slot).collect::<Vec<_>>(), "slot {slot}");
        }
    }

    #[test]
    fn a_node_has_points_in_proportion_to_its_weight() {
        let ids = ids(3);
        let ring = Ring::new(ids.iter().zip([1000, 500, 0]));
        assert_eq!(ring.by_node.iter().map(Vec::len).collect::<Vec<_>>(), [150, 75, 0]);
        assert_eq!(ring.distance(9, 2), None);
        assert_eq!(ring.preferences(9).count(), 2);
    }

    /// Nodes of different versions must compute the same ring, so it is part of the protocol
    /// between nodes.
    #[test]
    fn the_ring_never_changes() {
        let ring = ring(&ids(5));
        let first: Vec<_> = [0, 1, 100, 16383].map(|slot| ring.preferences(slot).collect::<Vec<_>>()).concat();
        assert_eq!(first, RECORDED);
    }

    const RECORDED: [usize; 20] = [2, 1, 0, 4, 3, 2, 1, 0, 4, 3, 1, 0, 2, 4, 3, 2, 1, 0, 4, 3];
}
