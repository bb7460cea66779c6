//! Lets writes change a large collection while a snapshot or a transfer reads it.
//!
//! A *branch* is a second index over the elements of a shared collection, the *original*. It takes
//! a fraction of a whole copy's time and memory. The key continues with the branch, and the reader
//! with the original. The segments of a large hash table count as elements, so a branch copies
//! only those that it changes.
//!
//! **Invariant.** *No element of an original is changed or freed while the original exists.*
//!
//! 1. The branch owns the elements. An original that has a branch never changes again, and forgets
//!    its elements when it is dropped.
//! 2. The original holds a [`Keeper`]. While that exists, the branch changes no element in place,
//!    and hands each one that it would free to the keeper ([`Keeping`]).
//! 3. A branch can become an original itself. Then the former keeper holds the new one, so the
//!    elements outlast both originals.

use std::collections::HashSet;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, fence};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::LargeCollection;

/// A collection that a reader shares with its key.
pub(super) struct SharedCollection {
    pub(super) collection: LargeCollection,
    /// On if the collection is a branch whose original still exists.
    former: Keeping,
    /// Locked while the branch is built.
    branching: Mutex<Branching>,
    /// True while a [`BranchJob`] exists.
    has_job: AtomicBool,
}

#[derive(Default)]
struct Branching {
    /// Set once a branch was built.
    keeper: Option<Arc<Keeper>>,
    /// The branch, until a change takes it.
    ready: Option<LargeCollection>,
}

/// Builds a branch without a lock of the store, so that a write need not build it.
pub struct BranchJob(Arc<SharedCollection>);

#[derive(Default)]
struct Keeper {
    /// The memory that the branch has given up, and that the original may still read.
    kept: Mutex<Vec<Box<dyn Send>>>,
    /// The addresses of the branch's own elements. They are freed at once, so the keeper never has more
    /// elements than the original.
    added: Mutex<HashSet<usize>>,
}

/// A branch's link to the keeper. It is on while the original exists.
#[derive(Clone, Default)]
pub(crate) struct Keeping(Option<Weak<Keeper>>);

/// A buffer of elements, which a branch copies before it changes it.
#[derive(Default)]
pub(crate) struct ElementBytes {
    bytes: Vec<u8>,
    keeping: Keeping,
}

impl SharedCollection {
    pub(super) fn new(collection: LargeCollection, former: Keeping) -> SharedCollection {
        SharedCollection { collection, former, branching: Mutex::default(), has_job: AtomicBool::new(false) }
    }

    pub(super) fn has_branch(&self) -> bool {
        self.branching.try_lock().is_some_and(|branching| branching.ready.is_some())
    }

    /// `None` if a job exists already.
    pub(super) fn job(self: &Arc<Self>) -> Option<BranchJob> {
        (!self.has_job.swap(true, Relaxed)).then(|| BranchJob(Arc::clone(self)))
    }

    /// A collection with the same elements that may be changed, and its link to a keeper.
    pub(super) fn into_own(mut self: Arc<Self>) -> (LargeCollection, Keeping) {
        if let Some(alone) = Arc::get_mut(&mut self)
            && alone.branching.get_mut().keeper.is_none()
        {
            return (std::mem::replace(&mut alone.collection, LargeCollection::empty()), alone.former.clone());
        }
        self.build_branch();
        let mut branching = self.branching.lock();
        match branching.ready.take() {
            Some(branch) => (branch, Keeping(branching.keeper.as_ref().map(Arc::downgrade))),
            None => (self.collection.duplicate(), Keeping::default()),
        }
    }

    fn build_branch(&self) {
        let mut branching = self.branching.lock();
        if branching.keeper.is_none() {
            let keeper = branching.keeper.insert(Arc::default());
            self.former.release(Arc::clone(keeper));
            let keeping = Keeping(Some(Arc::downgrade(keeper)));
            // SAFETY: this is the first branch. With a keeper, `self` gives out no mutable reference to its
            // collection, and forgets the elements before it drops the keeper.
            branching.ready = Some(unsafe { self.collection.branch(&keeping) });
        }
    }
}

impl Drop for SharedCollection {
    fn drop(&mut self) {
        if self.branching.get_mut().keeper.is_some() {
            self.collection.forget_elements();
        }
    }
}

impl BranchJob {
    /// At least the bytes that the branch allocates for its index.
    pub fn bytes(&self) -> usize {
        self.0.collection.branch_bytes()
    }

    /// Builds the branch.
    pub fn run(self) {
        self.0.build_branch();
    }
}

impl Drop for BranchJob {
    fn drop(&mut self) {
        self.0.has_job.store(false, Relaxed);
    }
}

impl Keeping {
    /// If this is false, nothing else reads the elements.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.0.is_some() && self.keeper().is_some()
    }

    /// Drops `owner`, but not before the original.
    #[inline]
    pub(crate) fn release(&self, owner: impl Send + 'static) {
        if self.0.is_some() {
            self.release_to_keeper(owner);
        }
    }

    /// Notes a new element, which the original lacks.
    #[inline]
    pub(crate) fn add_element(&self, start: NonNull<u8>) {
        if self.0.is_some() {
            self.with_added(|added| added.insert(start.addr().get()));
        }
    }

    /// As [`Self::release`], for the element at `start`.
    #[inline]
    pub(crate) fn release_element(&self, start: NonNull<u8>, element: impl Send + 'static) {
        if self.0.is_some() && self.with_added(|added| added.remove(&start.addr().get())) == Some(false) {
            self.release_to_keeper(element);
        }
    }

    #[cold]
    fn with_added(&self, change: impl FnOnce(&mut HashSet<usize>) -> bool) -> Option<bool> {
        Some(change(&mut self.keeper()?.added.lock()))
    }

    #[cold]
    fn release_to_keeper(&self, owner: impl Send + 'static) {
        if let Some(keeper) = self.keeper() {
            keeper.kept.lock().push(Box::new(owner));
        }
    }

    fn keeper(&self) -> Option<Arc<Keeper>> {
        let keeper = self.0.as_ref()?.upgrade();
        // A failed upgrade does not order the reads of the original before the caller's writes.
        fence(Acquire);
        keeper
    }
}

impl ElementBytes {
    /// # Safety
    /// As for [`LargeCollection::branch`].
    pub(crate) unsafe fn branch(&self, keeping: &Keeping) -> ElementBytes {
        // SAFETY: the copy becomes the only owner, and leaves the bytes alone while `self` exists.
        ElementBytes { bytes: unsafe { std::ptr::read(&self.bytes) }, keeping: keeping.clone() }
    }

    pub(crate) fn forget(&mut self) {
        std::mem::forget(std::mem::take(&mut self.bytes));
    }

    #[cold]
    fn end_keeping(&mut self) {
        let keeping = std::mem::take(&mut self.keeping);
        if keeping.is_on() {
            // The capacity stays, because the collection has counted it.
            let mut copy = Vec::with_capacity(self.bytes.capacity());
            copy.extend_from_slice(&self.bytes);
            keeping.release(std::mem::replace(&mut self.bytes, copy));
        }
    }
}

impl From<Vec<u8>> for ElementBytes {
    fn from(bytes: Vec<u8>) -> ElementBytes {
        ElementBytes { bytes, keeping: Keeping::default() }
    }
}

impl Clone for ElementBytes {
    fn clone(&self) -> ElementBytes {
        self.bytes.clone().into()
    }
}

impl Deref for ElementBytes {
    type Target = Vec<u8>;

    #[inline(always)]
    fn deref(&self) -> &Vec<u8> {
        &self.bytes
    }
}

impl DerefMut for ElementBytes {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        if self.keeping.0.is_some() {
            self.end_keeping();
        }
        &mut self.bytes
    }
}

impl Drop for ElementBytes {
    #[inline]
    fn drop(&mut self) {
        self.keeping.release(std::mem::take(&mut self.bytes));
    }
}

#[cfg(test)]
mod tests;
