//! A table with one value for each slot.

use std::ops::{Deref, DerefMut};

use forebay_cluster::SLOT_COUNT;

pub struct SlotArray<T>(Box<[T]>);

impl<T: Default> Default for SlotArray<T> {
    fn default() -> Self {
        SlotArray((0..SLOT_COUNT).map(|_| T::default()).collect())
    }
}

impl<T> Deref for SlotArray<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T> DerefMut for SlotArray<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.0
    }
}
