//! The limits on the memory that loaded values take outside the cache, for all groups together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::sync::Notify;

/// The limit on one value, and the loaded bytes that clients have not got yet.
#[derive(Debug)]
pub(crate) struct LoadMemory {
    /// `usize::MAX` for no limit.
    max_value: AtomicUsize,
    unsent: AtomicUsize,
    /// Signals that `unsent` has fallen.
    sent: Notify,
}

/// A large reply with loaded values. Its bytes count as unsent until this is dropped.
#[derive(Debug)]
pub struct UnsentReply {
    memory: Arc<LoadMemory>,
    bytes: usize,
}

impl LoadMemory {
    pub(crate) fn new(max_value: usize) -> Self {
        LoadMemory { max_value: AtomicUsize::new(max_value), unsent: AtomicUsize::new(0), sent: Notify::new() }
    }

    /// The most bytes in the rows of one key.
    pub(crate) fn max_value(&self) -> usize {
        self.max_value.load(Relaxed)
    }

    pub(crate) fn set_max_value(&self, bytes: usize) {
        self.max_value.store(bytes, Relaxed);
    }

    pub(crate) fn count_unsent(self: &Arc<Self>, bytes: usize) -> UnsentReply {
        self.unsent.fetch_add(bytes, Relaxed);
        UnsentReply { memory: Arc::clone(self), bytes }
    }

    /// Waits until the unsent replies have at most the size of one value.
    pub(crate) async fn replies_are_sent(&self) {
        loop {
            let sent = self.sent.notified();
            if self.unsent.load(Relaxed) <= self.max_value() {
                return;
            }
            sent.await;
        }
    }
}

impl Drop for UnsentReply {
    fn drop(&mut self) {
        self.memory.unsent.fetch_sub(self.bytes, Relaxed);
        self.memory.sent.notify_waiters();
    }
}
