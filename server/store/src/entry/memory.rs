//! The memory of an entry: its allocation, the access to its bytes, and the pointer to its object.

use std::alloc::{alloc, dealloc, handle_alloc_error};
use std::mem::ManuallyDrop;
use std::ptr::NonNull;
use std::sync::Arc;

use super::shape::Shape;
use super::{Entry, Kind, Value};
use crate::compression::Dictionary;

impl Entry {
    /// Allocates an entry without content. The caller must write every part of the shape before it
    /// reads any.
    pub(super) fn allocate(shape: &Shape) -> Entry {
        let layout = shape.layout();
        // SAFETY: an entry has a header, so its size is not zero.
        let start = unsafe { alloc(layout) };
        Entry { start: NonNull::new(start).unwrap_or_else(|| handle_alloc_error(layout)) }
    }

    /// Frees the allocation but not the object, which belongs to another entry.
    pub(super) fn free_allocation(self) {
        let layout = self.shape().layout();
        let start = ManuallyDrop::new(self).start;
        // SAFETY: `start` was allocated with this layout, and nothing uses the entry any more.
        unsafe { dealloc(start.as_ptr(), layout) };
    }

    /// Takes ownership of the entry's object. `None` if the value is stored within the entry. A
    /// compressed entry gives up its share in the dictionary.
    ///
    /// # Safety
    /// The object must not be used through this entry afterwards.
    pub(super) unsafe fn take_object(&self) -> Option<Value<'static>> {
        let head = self.head();
        let at = self.value_at(head);
        match head.kind() {
            // SAFETY: the kind determines the type of the object. The caller ensures that the entry
            // does not use the object again.
            Kind::Big => Some(Value::Big(unsafe { self.boxed(at) })),
            // SAFETY: as above.
            Kind::Large | Kind::Timed => Some(Value::Large(unsafe { self.boxed(at) })),
            Kind::Compressed => {
                // SAFETY: as above. `put_reference` has stored the pointer of an `Arc`.
                drop(unsafe { Arc::from_raw(self.start.add(at).cast::<*const Dictionary>().read_unaligned()) });
                None
            }
            _ => None,
        }
    }

    #[inline]
    pub(super) fn array<const N: usize>(&self, at: usize) -> [u8; N] {
        // SAFETY: callers stay within the entry's shape; byte arrays need no alignment.
        unsafe { self.start.add(at).cast().read() }
    }

    #[inline]
    pub(super) fn u32_at(&self, at: usize) -> u32 {
        u32::from_le_bytes(self.array(at))
    }

    #[inline]
    pub(super) fn slice(&self, at: usize, len: usize) -> &[u8] {
        // SAFETY: callers stay within the entry's shape, all of which has been written.
        unsafe { std::slice::from_raw_parts(self.start.add(at).as_ptr(), len) }
    }

    #[inline]
    pub(super) fn put(&mut self, at: usize, bytes: &[u8]) {
        // SAFETY: callers stay within the entry's shape. `bytes` cannot overlap the entry, because
        // `self` is borrowed uniquely.
        unsafe { self.start.add(at).copy_from_nonoverlapping(NonNull::from(bytes).cast(), bytes.len()) };
    }

    /// Moves bytes within the entry.
    #[inline]
    pub(super) fn shift(&mut self, from: usize, to: usize, len: usize) {
        // SAFETY: callers keep both ranges within the entry's allocation, and the bytes at `from`
        // have been written.
        unsafe { self.start.add(to).copy_from(self.start.add(from), len) };
    }

    /// # Safety
    /// At this offset there must be a pointer to a `T` that the entry owns.
    pub(super) unsafe fn object<T>(&self, at: usize) -> &T {
        // SAFETY: the caller's promise.
        unsafe { self.start.add(at).cast::<NonNull<T>>().read_unaligned().as_ref() }
    }

    /// # Safety
    /// As for `object`.
    pub(super) unsafe fn object_mut_at<T>(&mut self, at: usize) -> &mut T {
        // SAFETY: the caller's promise; the entry is borrowed uniquely.
        unsafe { self.start.add(at).cast::<NonNull<T>>().read_unaligned().as_mut() }
    }

    /// # Safety
    /// As for `object`, and the pointer must not be used again.
    pub(super) unsafe fn boxed<T>(&self, at: usize) -> Box<T> {
        // SAFETY: the caller's promise; `put_object` has stored the pointer of a box.
        unsafe { Box::from_raw(self.start.add(at).cast::<*mut T>().read_unaligned()) }
    }

    pub(super) fn put_object<T>(&mut self, at: usize, object: Box<T>) {
        // SAFETY: callers stay within the entry's shape.
        unsafe { self.start.add(at).cast().write_unaligned(Box::into_raw(object)) };
    }

    pub(super) fn put_reference(&mut self, at: usize, dictionary: Arc<Dictionary>) {
        // SAFETY: callers stay within the entry's shape.
        unsafe { self.start.add(at).cast().write_unaligned(Arc::into_raw(dictionary)) };
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if self.head().kind().is_object() {
            // SAFETY: the entry is not used after this.
            drop(unsafe { self.take_object() });
        }
        let layout = self.shape().layout();
        // SAFETY: `start` was allocated with this layout.
        unsafe { dealloc(self.start.as_ptr(), layout) };
    }
}
