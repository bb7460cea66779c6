//! The slots of a shard that the next flush must visit even if they are empty.
//!
//! A replica can still have an entry that its owner has removed. So an empty slot may need a flush,
//! too. With the marks, a flush finds these slots without a visit to all others.

/// A set of slots, by their numbers within the shard.
pub(crate) struct FlushMarks(Box<[u64]>);

const WORD_BITS: usize = u64::BITS as usize;

impl FlushMarks {
    pub(crate) fn new(slots: usize) -> FlushMarks {
        FlushMarks(vec![0; slots.div_ceil(WORD_BITS)].into())
    }

    #[inline]
    pub(crate) fn insert(&mut self, slot: usize) {
        self.0[slot / WORD_BITS] |= 1 << (slot % WORD_BITS);
    }

    /// Removes all marks, and returns their slots in ascending order.
    pub(crate) fn take(&mut self) -> Vec<usize> {
        let mut slots = Vec::new();
        for (number, word) in self.0.iter_mut().enumerate() {
            while *word != 0 {
                slots.push(number * WORD_BITS + word.trailing_zeros() as usize);
                *word &= *word - 1;
            }
        }
        slots
    }
}
