//! The entry of a loaded string that is compressed with a dictionary ([`crate::compression`]). Its
//! value is a counted reference to the dictionary, followed by the compressed bytes.

use std::sync::Arc;

use super::shape::{Head, REFRESH_REPORTED, Shape};
use super::{Entry, Kind, ValueView};
use crate::compression::{Compressed, Dictionary};
use crate::string::{BigString, text_value};

const REFERENCE: usize = size_of::<*const Dictionary>();

/// An entry of the kind [`Kind::Compressed`]. As one pointer, it keeps [`ValueView`] small.
#[derive(Clone, Copy)]
pub(crate) struct CompressedEntry<'e>(pub(super) &'e Entry);

impl<'e> CompressedEntry<'e> {
    pub(crate) fn get(self) -> Compressed<'e> {
        let (entry, head) = (self.0, self.0.head());
        let at = entry.value_at(head);
        // SAFETY: the value of this kind begins with a reference that the entry owns.
        let dictionary = unsafe { entry.object::<Dictionary>(at) };
        Compressed { dictionary: Some(dictionary), bytes: &entry.value_bytes(head, at)[REFERENCE..] }
    }
}

impl Entry {
    /// True if a read must do more than return the value. This takes one comparison.
    #[inline(always)]
    pub(crate) fn is_big_or_compressed(&self) -> bool {
        (Kind::Big.number()..=Kind::Compressed.number()).contains(&self.head().kind_number())
    }

    /// The value, if it is compressed with a dictionary.
    pub(crate) fn compressed(&self) -> Option<Compressed<'_>> {
        (self.head().kind_number() == Kind::Compressed.number()).then(|| CompressedEntry(self).get())
    }

    /// Replaces the string by its compressed bytes, unless the entry would not become smaller.
    pub(crate) fn compress(&mut self, dictionary: &Arc<Dictionary>, bytes: &[u8]) {
        let old = self.shape();
        let new = Shape::new(old.flags, old.key_len, REFERENCE + bytes.len());
        if new.allocated() >= self.allocated() {
            return;
        }
        let mut entry = Entry::allocate(&new);
        entry.put_head(self.access(), Head::new(Kind::Compressed, &new));
        entry.put_key(&new, self.key());
        entry.put_fields(&new, &self.meta());
        entry.put_reference(new.value_at(), Arc::clone(dictionary));
        entry.put(new.value_at() + REFERENCE, bytes);
        *self = entry;
    }

    /// Undoes [`Self::compress`]. Other entries stay as they are.
    pub(crate) fn decompress(&mut self) {
        let Some(plain) = self.compressed().map(Compressed::to_vec) else { return };
        let reported = self.head().flags() & REFRESH_REPORTED;
        self.overwrite(&self.meta(), text_value(&plain, None));
        self.put_head(self.access(), self.head().with_flag(reported));
    }

    /// At least the bytes of the entry with a plain value, as it is sent or saved.
    pub(crate) fn plain_size(&self) -> usize {
        self.allocated()
            + match self.value() {
                ValueView::Compressed(entry) => entry.get().len(),
                ValueView::Big(string @ BigString::Compressed(_)) => string.len(),
                _ => 0,
            }
    }
}
