//! Moves an entry and its object (a long string or a large collection) to other blocks of memory,
//! so that [`crate::compaction`] can free sparsely used pages.

use super::{Entry, Value, ValueMut};
use crate::allocation::allocated_size;
use crate::collection::LargeObject;
use crate::compaction::Visit;
use crate::string::BigString;

impl Entry {
    /// Reports the entry's memory blocks to the compaction, and moves each block that it has
    /// chosen. Returns the position for [`Self::compact_parts`], or 0 if no part is left.
    pub(crate) fn compact(&mut self, visit: &mut Visit<'_>) -> u64 {
        if self.is_held() {
            return 0;
        }
        match self.value_mut() {
            ValueMut::Plain | ValueMut::Compact(_) => {}
            ValueMut::Big(string) => {
                string.compact(visit);
                self.compact_object(size_of::<BigString>(), visit);
            }
            ValueMut::Large(_) => self.compact_object(size_of::<LargeObject>(), visit),
        }
        if visit.must_move(self.start.as_ptr(), self.shape().allocated()) {
            self.move_allocation();
        }
        self.compact_parts(0, visit)
    }

    /// Continues with a few parts of a large collection. Returns the position of the next one, or 0.
    pub(crate) fn compact_parts(&mut self, cursor: u64, visit: &mut Visit<'_>) -> u64 {
        if !self.is_held()
            && let ValueMut::Large(collection) = self.value_mut()
        {
            return visit.parts(cursor, |cursor, visit| collection.compact(cursor, visit));
        }
        0
    }

    /// Moves the entry's own block.
    fn move_allocation(&mut self) {
        let shape = self.shape();
        let mut moved = Entry::allocate(&shape);
        moved.put(0, self.slice(0, shape.end()));
        // The object is not freed, because it belongs to the new entry now.
        std::mem::replace(self, moved).free_allocation();
    }

    /// Moves the box of the entry's object, if the compaction has chosen it. `bytes` is the size of
    /// the object's type.
    fn compact_object(&mut self, bytes: usize, visit: &mut Visit<'_>) {
        let at = self.value_at(self.head());
        let object = std::ptr::without_provenance(usize::from_le_bytes(self.array(at)));
        if !visit.must_move(object, allocated_size(bytes)) {
            return;
        }
        // SAFETY: the pointer to the old box is overwritten below, before anything reads it.
        match unsafe { self.take_object() } {
            Some(Value::Big(string)) => self.put_object(at, Box::new(*string)),
            Some(Value::Large(object)) => self.put_object(at, Box::new(*object)),
            _ => unreachable!("an object is a long string or a large collection"),
        }
    }
}
