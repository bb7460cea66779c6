//! Remembers that the planned placement is final for the present members.
//!
//! A member that is down keeps its place in the target. Even so, each `Down` asks for the target
//! again, and a zone's failover waits behind one `Down` for each of its members. [`crate::assign`]
//! is a pure function. If it has once returned its own input, it does so again for the same nodes.
//! So the call can be skipped, and nodes with and without this memory reach the same states.

use std::sync::Arc;

use crate::assignment::AssignableNode;
use crate::slots::SlotTable;

/// A target that [`crate::assign`] leaves as it is, and the nodes for which it does. This is a
/// cache: it is not serialized, and comparisons of states ignore it.
#[derive(Clone, Debug, Default)]
pub(super) struct FixedPoint(Option<(Arc<SlotTable>, Arc<[AssignableNode]>)>);

impl FixedPoint {
    pub(super) fn new(target: &Arc<SlotTable>, nodes: Vec<AssignableNode>) -> FixedPoint {
        FixedPoint(Some((Arc::clone(target), nodes.into())))
    }

    /// True if [`crate::assign`] would return `target` for these nodes. It does not read `is_up`.
    pub(super) fn is(&self, target: &Arc<SlotTable>, nodes: &[AssignableNode]) -> bool {
        let Some((known_target, known)) = &self.0 else { return false };
        let is_same = |(known, node): (&AssignableNode, &AssignableNode)| {
            let AssignableNode { number, id, weight, zone, is_up: _ } = known;
            (number, id, weight, zone) == (&node.number, &node.id, &node.weight, &node.zone)
        };
        Arc::ptr_eq(known_target, target) && known.len() == nodes.len() && known.iter().zip(nodes).all(is_same)
    }
}

impl PartialEq for FixedPoint {
    fn eq(&self, _: &FixedPoint) -> bool {
        true
    }
}

impl Eq for FixedPoint {}
