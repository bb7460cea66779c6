//! One value for each slot, in blocks that clones share.
//!
//! Every node keeps a state and a topology for each epoch, and most epochs move only a few slots.
//! With shared blocks, the next epoch costs time in proportion to these slots, not to all 16384.

use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};

use crate::slot::SLOT_COUNT;

/// The slots of one block. A clone takes a step for each block, and the first change of a block
/// takes a step for each of its slots.
const BLOCK: u16 = 64;

/// One value for each slot. It is serialized as a plain list. Deserialization checks the length,
/// because the data comes from a file or a peer.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Vec<T>", bound(deserialize = "T: Deserialize<'de>"))]
pub(crate) struct PerSlot<T>(Box<[Arc<[T]>]>);

/// The data does not have one value for each slot.
#[derive(Debug, thiserror::Error)]
#[error("{0} slots instead of {SLOT_COUNT}")]
pub(crate) struct WrongSlotCount(usize);

impl<T: Clone> PerSlot<T> {
    /// The same value for every slot.
    pub(crate) fn all(value: T) -> Self {
        let block: Arc<[T]> = vec![value; usize::from(BLOCK)].into();
        PerSlot(vec![block; usize::from(SLOT_COUNT / BLOCK)].into())
    }

    /// Copies the slot's block first, if a clone shares it.
    ///
    /// # Panics
    /// When `slot` is not below [`SLOT_COUNT`].
    pub(crate) fn get_mut(&mut self, slot: u16) -> &mut T {
        &mut Arc::make_mut(&mut self.0[usize::from(slot / BLOCK)])[usize::from(slot % BLOCK)]
    }
}

impl<T> PerSlot<T> {
    /// The value that `of` returns for each slot.
    pub(crate) fn from_fn(mut of: impl FnMut(u16) -> T) -> Self {
        let firsts = (0..SLOT_COUNT).step_by(usize::from(BLOCK));
        PerSlot(firsts.map(|first| (first..first + BLOCK).map(&mut of).collect()).collect())
    }

    /// # Panics
    /// When `slot` is not below [`SLOT_COUNT`].
    #[inline]
    pub(crate) fn get(&self, slot: u16) -> &T {
        &self.0[usize::from(slot / BLOCK)][usize::from(slot % BLOCK)]
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u16, &T)> {
        (0..SLOT_COUNT).map(|slot| (slot, self.get(slot)))
    }

    /// The slots of the blocks that `other` does not share. All other slots have the same values.
    pub(crate) fn unshared(&self, other: &Self) -> impl Iterator<Item = u16> {
        let blocks = (0..SLOT_COUNT).step_by(usize::from(BLOCK)).zip(self.0.iter().zip(&other.0));
        blocks.filter(|(_, (ours, theirs))| !Arc::ptr_eq(ours, theirs)).flat_map(|(first, _)| first..first + BLOCK)
    }
}

impl<T> TryFrom<Vec<T>> for PerSlot<T> {
    type Error = WrongSlotCount;

    fn try_from(values: Vec<T>) -> Result<Self, WrongSlotCount> {
        if values.len() != usize::from(SLOT_COUNT) {
            return Err(WrongSlotCount(values.len()));
        }
        let mut values = values.into_iter();
        Ok(PerSlot((0..SLOT_COUNT / BLOCK).map(|_| values.by_ref().take(usize::from(BLOCK)).collect()).collect()))
    }
}

impl<T: Serialize> Serialize for PerSlot<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter().map(|(_, value)| value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_that_of_a_plain_list() {
        let (values, list) = (PerSlot::from_fn(|slot| slot), Vec::from_iter(0..SLOT_COUNT));
        let bytes = postcard::to_vec(&list).unwrap();
        assert_eq!(postcard::to_vec(&values).unwrap(), bytes);
        assert_eq!(postcard::from_bytes::<PerSlot<u16>>(&bytes).unwrap(), values);
    }

    #[test]
    fn a_change_copies_one_block_and_leaves_clones_as_they_are() {
        let before = PerSlot::all(0);
        let mut after = before.clone();
        *after.get_mut(BLOCK + 1) = 7;
        assert!(before.iter().all(|(_, value)| *value == 0));
        assert!(after.iter().filter(|(_, value)| **value != 0).eq([(BLOCK + 1, &7)]));
        assert!(after.unshared(&before).eq(BLOCK..2 * BLOCK));
    }
}
