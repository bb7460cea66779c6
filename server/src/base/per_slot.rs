//! A table with one value for each slot.

use std::ops::Deref;

use forebay_cluster::SLOT_COUNT;

pub struct PerSlot<T>(Box<[T]>);

impl<T: Default> Default for PerSlot<T> {
    fn default() -> Self {
        PerSlot((0..SLOT_COUNT).map(|_| T::default()).collect())
    }
}

impl<T> Deref for PerSlot<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        &self.0
    }
}
