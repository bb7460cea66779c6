//! One value for each slot, in blocks that clones share.
//!
//! Every node keeps a state and a topology for each epoch, and most epochs move only a few slots.
//! With shared blocks, the next epoch costs time in proportion to these slots, not to all 16384.
//! Equal neighbours share a block, too, so the table of a single node takes hardly any memory.

use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};

use crate::slot::SLOT_COUNT;

/// The slots of one block. A clone takes a step for each block, and the first change of a block
/// takes a step for each of its slots.
const BLOCK: u16 = 64;

/// One value for each slot. It is serialized as a plain list. Deserialization checks the length,
/// because the data comes from a file or a peer.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Vec<T>", bound(deserialize = "T: Deserialize<'de> + PartialEq"))]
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

impl<T: PartialEq> PerSlot<T> {
    /// The value that `of` returns for each slot.
    pub(crate) fn from_fn(of: impl FnMut(u16) -> T) -> Self {
        Self::from_values((0..SLOT_COUNT).map(of))
    }

    /// Replaces a slot's value. If all slots are set in order, equal blocks are shared.
    pub(crate) fn set(&mut self, slot: u16, value: T)
    where
        T: Clone,
    {
        *self.get_mut(slot) = value;
        if slot % BLOCK == BLOCK - 1 {
            share_last(&mut self.0[..=usize::from(slot / BLOCK)]);
        }
    }

    fn from_values(mut values: impl Iterator<Item = T>) -> Self {
        let mut blocks = Vec::new();
        for _ in 0..SLOT_COUNT / BLOCK {
            blocks.push(values.by_ref().take(usize::from(BLOCK)).collect());
            share_last(&mut blocks);
        }
        PerSlot(blocks.into())
    }
}

/// Replaces the last block by the one before it, if they are equal.
fn share_last<T: PartialEq>(blocks: &mut [Arc<[T]>]) {
    if let [.., before, last] = blocks
        && before == last
    {
        *last = Arc::clone(before);
    }
}

impl<T> PerSlot<T> {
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

impl<T: PartialEq> TryFrom<Vec<T>> for PerSlot<T> {
    type Error = WrongSlotCount;

    fn try_from(values: Vec<T>) -> Result<Self, WrongSlotCount> {
        if values.len() != usize::from(SLOT_COUNT) {
            return Err(WrongSlotCount(values.len()));
        }
        Ok(PerSlot::from_values(values.into_iter()))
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
    fn equal_neighbours_share_a_block_until_one_of_them_changes() {
        let distinct = |values: &PerSlot<u16>| values.0.chunk_by(Arc::ptr_eq).count();
        let mut values = PerSlot::from_fn(|slot| slot / (SLOT_COUNT / 2));
        assert_eq!(distinct(&values), 2);
        (0..SLOT_COUNT).for_each(|slot| values.set(slot, 7));
        assert_eq!(distinct(&values), 1);
        values.set(0, 8);
        assert!(values.iter().filter(|(_, value)| **value != 7).eq([(0, &8)]));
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
