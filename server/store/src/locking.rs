//! The locks of shards: for one shard, or for several at once.

use std::cell::{Cell, UnsafeCell};
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::RawMutex;
use parking_lot::lock_api::{RawMutex as _, RawMutexTimed as _};

use crate::UnixMillis;
use crate::database::NEVER;
use crate::eviction::EvictionScope;
use crate::shard::{Shard, ShardStats};

/// Maximum number of shards in a store.
pub(crate) const MAX_SHARDS: usize = 256;

/// A thread that waits for a lock calls [`LONG_WAIT`] at this interval.
const WAIT_INTERVAL: Duration = Duration::from_millis(5);

/// A thread tries a taken lock this often, for a few microseconds, before it waits. parking_lot yields
/// the CPU much earlier, and another busy process then keeps it for several milliseconds.
const SPINS: u32 = 200;

static LONG_WAIT: OnceLock<fn()> = OnceLock::new();

thread_local! {
    /// The addresses of the cells whose locks this thread has lent to itself
    /// ([`LockedShards::lend`]).
    static LENT: Cell<(usize, usize)> = const { Cell::new((0, 0)) };
}

/// Sets the function that a thread calls every few milliseconds while it waits for a lock. The
/// function must not use a store. Only the first call has an effect.
pub fn on_long_wait(function: fn()) {
    LONG_WAIT.get_or_init(|| function);
}

/// A shard and its lock. They share no cache line with another shard. The first line has the lock
/// and all fields that a read uses.
#[repr(C, align(128))]
pub(crate) struct ShardCell {
    lock: RawMutex,
    /// True while a [`LockedShard`] has borrowed the lock from its own thread.
    is_borrowed: AtomicBool,
    shard: UnsafeCell<Shard>,
    published: PublishedStats,
}

// SAFETY: only the thread that holds the lock can access the shard (`LockedShard` and
// `LockedShards`). Several threads may do so in turn, because a shard is `Send`. All other fields
// are atomic.
unsafe impl Sync for ShardCell where Shard: Send {}

/// The [`ShardStats`] as they were when the shard's lock was last released. They can be read
/// without the lock. They have a cache line of their own, so that reading them does not slow down
/// the threads that use the shard.
#[repr(align(64))]
struct PublishedStats {
    /// The number of entries in each [`EvictionScope`].
    entries: [AtomicUsize; 3],
    next_death: AtomicI64,
    due: AtomicUsize,
    /// How often a thread had to wait for the lock.
    conflicts: AtomicU64,
}

impl ShardCell {
    pub(crate) fn new(shard: Shard) -> Self {
        ShardCell {
            lock: RawMutex::INIT,
            is_borrowed: AtomicBool::new(false),
            shard: UnsafeCell::new(shard),
            published: PublishedStats::new(),
        }
    }

    #[inline]
    pub(crate) fn lock(&self) -> LockedShard<'_> {
        if !self.lock.try_lock() && !self.borrow() {
            self.acquire_after_others();
        }
        LockedShard { cell: self, unsendable: PhantomData }
    }

    /// Borrows the lock, if this thread has lent it.
    #[cold]
    fn borrow(&self) -> bool {
        let (first, end) = LENT.get();
        let is_lent = (first..end).contains(&std::ptr::from_ref(self).addr());
        assert!(!is_lent || !self.is_borrowed.swap(true, Relaxed), "a lock is borrowed once at a time");
        is_lent
    }

    /// `None` if the lock is taken, by another thread or by this one.
    #[inline]
    pub(crate) fn try_lock(&self) -> Option<LockedShard<'_>> {
        // The closure creates the guard only if the lock was acquired. Without the lock, dropping
        // a guard would release a lock that another guard holds.
        self.lock.try_lock().then(|| LockedShard { cell: self, unsendable: PhantomData })
    }

    /// The number of entries of any kind, as in [`ShardStats`].
    pub(crate) fn entries(&self) -> usize {
        self.evictable(EvictionScope::Loaded) + self.evictable(EvictionScope::Keys)
    }

    /// The number of entries in a scope.
    pub(crate) fn evictable(&self, scope: EvictionScope) -> usize {
        self.published.entries[scope as usize].load(Relaxed)
    }

    /// As [`ShardStats::next_death`].
    pub(crate) fn next_death(&self) -> UnixMillis {
        self.published.next_death.load(Relaxed)
    }

    /// As [`ShardStats::due`].
    pub(crate) fn due(&self) -> usize {
        self.published.due.load(Relaxed)
    }

    /// How often a thread had to wait for the lock.
    pub(crate) fn conflicts(&self) -> u64 {
        self.published.conflicts.load(Relaxed)
    }

    /// Resets [`Self::conflicts`] to 0.
    pub(crate) fn reset_conflicts(&self) {
        self.published.conflicts.store(0, Relaxed);
    }

    #[inline]
    fn acquire(&self) {
        if !self.lock.try_lock() {
            self.acquire_after_others();
        }
    }

    #[cold]
    fn acquire_after_others(&self) {
        self.published.conflicts.fetch_add(1, Relaxed);
        for _ in 0..SPINS {
            std::hint::spin_loop();
            if !self.lock.is_locked() && self.lock.try_lock() {
                return;
            }
        }
        while !self.lock.try_lock_for(WAIT_INTERVAL) {
            LONG_WAIT.get().inspect(|function| function());
        }
    }

    /// # Safety
    /// The caller must hold the lock, and must not use the shard afterwards.
    #[inline]
    unsafe fn release(&self) {
        // SAFETY: the lock is still held, and the caller no longer uses the shard.
        let shard = unsafe { &mut *self.shard.get() };
        if shard.stats_have_changed() {
            self.published.store(shard.take_stats());
        }
        // SAFETY: the caller's promise.
        unsafe { self.lock.unlock() };
    }
}

impl PublishedStats {
    fn new() -> Self {
        PublishedStats {
            entries: Default::default(),
            next_death: AtomicI64::new(NEVER),
            due: AtomicUsize::new(0),
            conflicts: AtomicU64::new(0),
        }
    }

    /// Not inlined, because the statistics have seldom changed when a lock is released.
    #[inline(never)]
    fn store(&self, stats: ShardStats) {
        for scope in EvictionScope::ALL {
            self.entries[scope as usize].store(stats.entries.within(scope), Relaxed);
        }
        self.next_death.store(stats.next_death, Relaxed);
        self.due.store(stats.due, Relaxed);
    }
}

/// A locked shard.
pub(crate) struct LockedShard<'s> {
    cell: &'s ShardCell,
    /// This raw pointer makes the guard `!Send`. So a task that may move to another thread cannot
    /// hold the lock across an `await`.
    unsendable: PhantomData<*const ()>,
}

impl Deref for LockedShard<'_> {
    type Target = Shard;

    #[inline]
    fn deref(&self) -> &Shard {
        // SAFETY: the guard holds the lock. The returned reference borrows the guard, so the lock
        // is held as long as the reference exists.
        unsafe { &*self.cell.shard.get() }
    }
}

impl DerefMut for LockedShard<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Shard {
        // SAFETY: as above. The guard is borrowed mutably, so no other reference to the shard
        // exists.
        unsafe { &mut *self.cell.shard.get() }
    }
}

impl Drop for LockedShard<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.cell.is_borrowed.load(Relaxed) {
            return self.cell.is_borrowed.store(false, Relaxed);
        }
        // SAFETY: the guard holds the lock, and no reference to the shard exists any more.
        unsafe { self.cell.release() };
    }
}

/// One or several locked shards, which are found by their numbers.
pub(crate) struct LockedShards<'s> {
    locked: Locked<'s>,
    /// As in [`LockedShard`].
    unsendable: PhantomData<*const ()>,
}

enum Locked<'s> {
    One { number: usize, cell: &'s ShardCell },
    Several { numbers: ShardSet, cells: &'s [ShardCell] },
    All(&'s [ShardCell]),
}

impl<'s> LockedShards<'s> {
    #[inline]
    pub(crate) fn one(cells: &'s [ShardCell], number: usize) -> Self {
        let cell = &cells[number];
        cell.acquire();
        LockedShards { locked: Locked::One { number, cell }, unsendable: PhantomData }
    }

    /// Locks the shards in ascending order. All threads use this order, which prevents deadlocks.
    pub(crate) fn several(cells: &'s [ShardCell], numbers: ShardSet) -> Self {
        numbers.for_each(|number| cells[number].acquire());
        LockedShards { locked: Locked::Several { numbers, cells }, unsendable: PhantomData }
    }

    /// As [`Self::several`], for all shards.
    pub(crate) fn all(cells: &'s [ShardCell]) -> Self {
        cells.iter().for_each(ShardCell::acquire);
        LockedShards { locked: Locked::All(cells), unsendable: PhantomData }
    }

    /// True after [`Self::all`].
    #[inline]
    pub(crate) fn are_all(&self) -> bool {
        matches!(self.locked, Locked::All(_))
    }

    /// Lets `work` use [`ShardCell::lock`] on this thread. `None` unless all shards are locked.
    /// `self` is borrowed mutably meanwhile, so it gives no second reference to a shard.
    pub(crate) fn lend<T>(&mut self, work: impl FnOnce() -> T) -> Option<T> {
        struct Loan;
        impl Drop for Loan {
            fn drop(&mut self) {
                LENT.take();
            }
        }
        let Locked::All(cells) = self.locked else { return None };
        let (cells, _loan) = (cells.as_ptr_range(), Loan);
        LENT.set((cells.start.addr(), cells.end.addr()));
        Some(work())
    }

    /// The shard with this number. `None` if `self` does not hold its lock.
    #[inline]
    pub(crate) fn get(&self, number: usize) -> Option<&Shard> {
        let shard = self.cell(number)?.shard.get();
        // SAFETY: `cell` has checked that `self` holds the lock. The returned reference borrows
        // `self`, so the lock is held as long as the reference exists.
        Some(unsafe { &*shard })
    }

    /// As [`Self::get`].
    #[inline]
    pub(crate) fn get_mut(&mut self, number: usize) -> Option<&mut Shard> {
        let shard = self.cell(number)?.shard.get();
        // SAFETY: as above. `self` is borrowed mutably, so no other reference to the shard exists.
        Some(unsafe { &mut *shard })
    }

    /// The cell of the shard with this number. `None` if `self` does not hold its lock.
    #[inline]
    fn cell(&self, number: usize) -> Option<&'s ShardCell> {
        match &self.locked {
            Locked::One { number: only, cell } => (*only == number).then_some(*cell),
            Locked::Several { numbers, cells } => numbers.contains(number).then(|| &cells[number]),
            Locked::All(cells) => cells.get(number),
        }
    }
}

impl Drop for LockedShards<'_> {
    #[inline]
    fn drop(&mut self) {
        match self.locked {
            // SAFETY: `one` has locked this shard, and no reference to the shard exists any more.
            Locked::One { cell, .. } => unsafe { cell.release() },
            Locked::Several { numbers, cells } => release_all(numbers, cells),
            Locked::All(cells) => release_all((0..cells.len()).collect(), cells),
        }
    }
}

/// Releases the locks that [`LockedShards::several`] has acquired.
fn release_all(numbers: ShardSet, cells: &[ShardCell]) {
    // SAFETY: only the drop of `LockedShards` calls this function. `several` has locked these
    // shards, and no reference to them exists any more.
    numbers.for_each(|number| unsafe { cells[number].release() });
}

/// A set of shard numbers, with one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardSet {
    words: [u64; MAX_SHARDS / 64],
}

impl ShardSet {
    #[inline]
    pub(crate) fn insert(&mut self, number: usize) {
        self.words[number / 64] |= 1 << (number % 64);
    }

    #[inline]
    fn contains(&self, number: usize) -> bool {
        self.words.get(number / 64).is_some_and(|word| word & 1 << (number % 64) != 0)
    }

    /// Visits the numbers in ascending order.
    #[inline]
    fn for_each(self, mut visit: impl FnMut(usize)) {
        for (index, mut word) in self.words.into_iter().enumerate() {
            while word != 0 {
                visit(index * 64 + word.trailing_zeros() as usize);
                // Clears the lowest bit.
                word &= word - 1;
            }
        }
    }
}

impl FromIterator<usize> for ShardSet {
    #[inline]
    fn from_iter<I: IntoIterator<Item = usize>>(numbers: I) -> Self {
        let mut set = ShardSet::default();
        numbers.into_iter().for_each(|number| set.insert(number));
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::{Duration, Instant};

    use proptest::prelude::*;

    use super::*;
    use crate::key::HashSeed;
    use crate::placement::Placement;

    const SHARDS: usize = 8;

    fn cells() -> Box<[ShardCell]> {
        let (placement, seed) = (Placement::new(SHARDS), HashSeed::new(0));
        let shard = |number| Shard::new(number, placement, 1, seed, Default::default(), Default::default());
        (0..SHARDS).map(shard).map(ShardCell::new).collect()
    }

    proptest! {
        #[test]
        fn a_shard_set_is_an_ordered_set(numbers in prop::collection::vec(0..MAX_SHARDS, 0..40)) {
            let set: ShardSet = numbers.iter().copied().collect();
            let model: BTreeSet<usize> = numbers.into_iter().collect();
            let mut visited = Vec::new();
            set.for_each(|number| visited.push(number));
            prop_assert_eq!(visited, model.iter().copied().collect::<Vec<_>>());
            for number in 0..2 * MAX_SHARDS {
                prop_assert_eq!(set.contains(number), model.contains(&number));
            }
        }

        #[test]
        fn only_the_given_shards_are_locked(numbers in prop::collection::vec(0..SHARDS, 0..SHARDS)) {
            let cells = cells();
            let mut shards = LockedShards::several(&cells, numbers.iter().copied().collect());
            for number in 0..SHARDS {
                let locked = numbers.contains(&number);
                prop_assert_eq!(shards.get(number).map(Shard::number), locked.then_some(number));
                prop_assert_eq!(shards.get_mut(number).is_some(), locked);
                prop_assert_eq!(cells[number].try_lock().is_none(), locked);
            }
            drop(shards);
            prop_assert!(cells.iter().all(|cell| cell.try_lock().is_some()));
        }
    }

    #[test]
    fn lent_locks_stay_closed_to_other_threads() {
        let cells = cells();
        assert!(LockedShards::one(&cells, 0).lend(|| ()).is_none());
        let mut all = LockedShards::all(&cells);
        all.lend(|| cells[3].lock().counters.hits = 7).unwrap();
        assert_eq!(all.get(3).map(|shard| shard.counters.hits), Some(7));
        assert!(cells[3].try_lock().is_none());
        drop(all);
        assert!(cells.iter().all(|cell| cell.try_lock().is_some()));
    }

    #[test]
    fn a_read_touches_one_cache_line_of_the_cell() {
        let end_of_hits = std::mem::offset_of!(ShardCell, shard) + Shard::END_OF_READ_FIELDS;
        assert!(end_of_hits <= 64, "a read uses the first {end_of_hits} bytes of the cell, but a cache line has 64");
    }

    #[test]
    fn a_failed_try_lock_does_not_release_the_lock() {
        let cells = cells();
        let held = cells[0].lock();
        for _ in 0..3 {
            assert!(cells[0].try_lock().is_none());
        }
        drop(held);
        assert!(cells[0].try_lock().is_some());
    }

    #[test]
    fn locking_one_shard_leaves_the_others_free() {
        let cells = cells();
        let mut shards = LockedShards::one(&cells, 3);
        assert_eq!(shards.get_mut(3).map(|shard| shard.number()), Some(3));
        assert!(shards.get(2).is_none() && shards.get(MAX_SHARDS).is_none());
        assert!(cells[3].try_lock().is_none() && cells[2].try_lock().is_some());
        drop(shards);
        assert!(cells[3].try_lock().is_some());
    }

    #[test]
    fn a_lock_excludes_other_threads_and_counts_conflicts() {
        let cells = cells();
        std::thread::scope(|threads| {
            let mut held = cells[0].lock();
            threads.spawn(|| assert_eq!(LockedShards::one(&cells, 0).get(0).map(|shard| shard.counters.hits), Some(1)));
            let deadline = Instant::now() + Duration::from_secs(20);
            while cells[0].conflicts() == 0 {
                assert!(Instant::now() < deadline, "no thread has waited for the lock");
                std::thread::yield_now();
            }
            held.counters.hits = 1;
        });
        cells[0].reset_conflicts();
        drop(cells[0].lock());
        assert_eq!(cells[0].conflicts(), 0);
    }

    #[test]
    fn stats_are_published_when_the_lock_is_released() {
        let cells = cells();
        let mut shard = cells[1].lock();
        shard.set_next_death(77);
        assert_eq!(cells[1].next_death(), NEVER);
        drop(shard);
        assert_eq!(cells[1].next_death(), 77);
    }
}
