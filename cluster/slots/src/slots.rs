//! The table of slots: the owner and the replicas of each slot.

use std::fmt;

use arrayvec::ArrayVec;
use serde::{Deserialize, Serialize};

use crate::per_slot::PerSlot;

/// The largest number of nodes that can store one slot, its owner included: the upper limit of
/// `--copies`.
pub const MAX_COPIES: usize = 7;

/// A node's number within its cluster. It is assigned when the node joins, and never reused for
/// another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeNumber(pub u32);

/// The nodes that store one slot: its owner first, then its replicas.
pub type Holders = ArrayVec<NodeNumber, MAX_COPIES>;

/// The owner and the replicas of every slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotTable {
    holders: PerSlot<Holders>,
}

impl fmt::Display for NodeNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl SlotTable {
    /// A table in which no slot has an owner.
    pub fn vacant() -> SlotTable {
        SlotTable { holders: PerSlot::all(Holders::new()) }
    }

    /// Creates the table from the nodes that `of` returns for each slot.
    pub(crate) fn new(of: impl FnMut(u16) -> Holders) -> SlotTable {
        SlotTable { holders: PerSlot::from_fn(of) }
    }

    /// # Panics
    /// When `slot` is not below [`crate::SLOT_COUNT`].
    pub fn holders(&self, slot: u16) -> &Holders {
        self.holders.get(slot)
    }

    /// `None` if the slot has no owner.
    ///
    /// # Panics
    /// When `slot` is not below [`crate::SLOT_COUNT`].
    pub fn owner(&self, slot: u16) -> Option<NodeNumber> {
        self.holders(slot).first().copied()
    }

    /// # Panics
    /// When `slot` is not below [`crate::SLOT_COUNT`].
    pub fn replicas(&self, slot: u16) -> &[NodeNumber] {
        self.holders(slot).get(1..).unwrap_or_default()
    }

    /// Every slot with its owner and its replicas.
    pub fn iter(&self) -> impl Iterator<Item = (u16, &Holders)> {
        self.holders.iter()
    }
}
