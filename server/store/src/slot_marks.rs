//! A set of a shard's slots, so that a walk need not visit all others.

/// A set of slots, by their numbers within the shard.
pub(crate) struct SlotMarks(Box<[u64]>);

const WORD_BITS: usize = u64::BITS as usize;

impl SlotMarks {
    pub(crate) fn new(slots: usize) -> SlotMarks {
        SlotMarks(vec![0; slots.div_ceil(WORD_BITS)].into())
    }

    #[inline]
    pub(crate) fn insert(&mut self, slot: usize) {
        self.0[slot / WORD_BITS] |= 1 << (slot % WORD_BITS);
    }

    #[inline]
    pub(crate) fn remove(&mut self, slot: usize) {
        self.0[slot / WORD_BITS] &= !(1 << (slot % WORD_BITS));
    }

    /// The first marked slot from `slot` on.
    pub(crate) fn first_from(&self, slot: usize) -> Option<usize> {
        let first = slot / WORD_BITS;
        let own = self.0.get(first)? & u64::MAX << (slot % WORD_BITS);
        let mut words = std::iter::once(own).chain(self.0[first + 1..].iter().copied()).zip(first..);
        words.find(|(word, _)| *word != 0).map(|(word, number)| number * WORD_BITS + word.trailing_zeros() as usize)
    }

    /// The marked slots in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = usize> + Clone {
        std::iter::successors(self.first_from(0), |slot| self.first_from(slot + 1))
    }

    /// Removes all marks, and returns their slots in ascending order.
    pub(crate) fn take(&mut self) -> Vec<usize> {
        let slots = self.iter().collect();
        self.0.fill(0);
        slots
    }
}
