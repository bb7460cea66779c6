//! The threads of clients that repeat requests until the test stops them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::process::eventually;

/// Running clients. Each collects its results in its own `T`.
#[derive(Default)]
pub(crate) struct Generator<T> {
    should_stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<T>>,
}

impl<T: Default + Send + 'static> Generator<T> {
    /// Adds a client that repeats `request`, and pauses for `rest` after each call.
    pub(crate) fn add(&mut self, rest: Duration, mut request: impl FnMut(&mut T) + Send + 'static) {
        let should_stop = Arc::clone(&self.should_stop);
        self.clients.push(thread::spawn(move || {
            let mut results = T::default();
            while !should_stop.load(Relaxed) {
                request(&mut results);
                thread::sleep(rest);
            }
            results
        }));
    }

    pub(crate) fn len(&self) -> usize {
        self.clients.len()
    }

    /// Stops the clients, and returns the results of each. Panics if a client has panicked.
    pub(crate) fn end(self) -> Vec<T> {
        self.should_stop.store(true, Relaxed);
        self.clients.into_iter().map(|client| client.join().expect("a client does not panic")).collect()
    }
}

/// Waits until a count of successful requests has risen by `more`. Panics after `limit`.
pub(crate) fn await_more(counter: &AtomicU64, more: u64, limit: Duration) {
    let enough = counter.load(Relaxed) + more;
    let is_enough = || counter.load(Relaxed) >= enough;
    assert!(eventually(limit, is_enough), "fewer than {more} requests succeeded within {limit:?}");
}
