//! Frees removed values on a separate thread. So a request that removes much data, such as UNLINK
//! or FLUSHALL ASYNC, does not wait until the memory is freed. The thread also returns empty pages
//! to the system.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;

use forebay_store::Garbage;

use super::memory;

/// The number of removals that may wait for the thread. Beyond that, callers free the memory
/// themselves. This slows them down, so that removals cannot outrun the thread.
const MAX_WAITING: usize = 1024;

/// The thread and its queue. Dropping this waits until the thread has freed everything.
pub struct Reclaimer {
    /// `None` only while this is being dropped.
    queue: Option<SyncSender<Job>>,
    thread: Option<JoinHandle<()>>,
    counts: Arc<ValueCounts>,
}

enum Job {
    Free(Garbage),
    ReturnEmptyPages,
}

/// The numbers of values that wait to be freed, and that were freed.
#[derive(Default)]
struct ValueCounts {
    pending: AtomicU64,
    reclaimed: AtomicU64,
}

impl Reclaimer {
    /// Starts the thread.
    ///
    /// # Errors
    /// If the system cannot create the thread.
    pub fn start() -> io::Result<Reclaimer> {
        let (queue, waiting) = sync_channel(MAX_WAITING);
        let counts = Arc::new(ValueCounts::default());
        let counted = Arc::clone(&counts);
        let thread = forebay_tasks::thread("reclaim", move || reclaim(&waiting, &counted))?;
        Ok(Reclaimer { queue: Some(queue), thread: Some(thread), counts })
    }

    /// Takes the garbage and frees it on the thread. If the queue is full, the garbage stays with
    /// the caller, and is freed when the caller drops it.
    pub fn take_over(&self, garbage: &mut Garbage) {
        let Some(queue) = self.queue.as_ref().filter(|_| !garbage.is_empty()) else {
            return;
        };
        let values = garbage.len() as u64;
        self.counts.pending.fetch_add(values, Relaxed);
        if let Err(TrySendError::Full(Job::Free(back)) | TrySendError::Disconnected(Job::Free(back))) =
            queue.try_send(Job::Free(std::mem::take(garbage)))
        {
            self.counts.pending.fetch_sub(values, Relaxed);
            *garbage = back;
        }
    }

    /// Makes the thread return the allocator's empty pages to the system, unless its queue is full.
    pub fn return_empty_pages(&self) {
        let _full = self.queue.as_ref().map(|queue| queue.try_send(Job::ReturnEmptyPages));
    }

    /// The number of values that wait to be freed.
    pub fn pending(&self) -> u64 {
        self.counts.pending.load(Relaxed)
    }

    /// The number of values freed since the start or [`Self::reset`].
    pub fn reclaimed(&self) -> u64 {
        self.counts.reclaimed.load(Relaxed)
    }

    /// Sets [`Self::reclaimed`] back to 0.
    pub fn reset(&self) {
        self.counts.reclaimed.store(0, Relaxed);
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        self.queue = None;
        if let Some(thread) = self.thread.take() {
            let _ended = thread.join();
        }
    }
}

fn reclaim(waiting: &Receiver<Job>, counts: &ValueCounts) {
    for job in waiting {
        match job {
            Job::Free(garbage) => {
                let values = garbage.len() as u64;
                drop(garbage);
                counts.reclaimed.fetch_add(values, Relaxed);
                counts.pending.fetch_sub(values, Relaxed);
            }
            Job::ReturnEmptyPages => drop(memory::give_back(u64::MAX)),
        }
    }
}

#[cfg(test)]
mod tests {
    use forebay_store::{Expiry, Store, StoreConfig};

    use super::*;

    #[test]
    fn garbage_is_freed_and_counted() {
        let store = Store::new(StoreConfig::default());
        let key = store.key(0, 1, b"key");
        store.lock(1, 0).set_string(&key, b"value", Expiry::None);
        let reclaimer = Reclaimer::start().unwrap();
        let counts = Arc::clone(&reclaimer.counts);

        let mut garbage = store.flush(None);
        reclaimer.take_over(&mut garbage);
        assert!(garbage.is_empty());
        drop(reclaimer);
        assert_eq!(counts.reclaimed.load(Relaxed), 1);
        assert_eq!(counts.pending.load(Relaxed), 0);
    }

    #[test]
    fn empty_garbage_is_not_queued() {
        let reclaimer = Reclaimer::start().unwrap();
        reclaimer.take_over(&mut Garbage::default());
        assert_eq!(reclaimer.pending() + reclaimer.reclaimed(), 0);
    }
}
