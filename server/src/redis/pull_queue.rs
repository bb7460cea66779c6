//! The items that another process fetches by long polls: messages of channels, or changes of
//! tracked keys. Listeners pull, because frontends have no port for other nodes.
//!
//! **Invariant.** *The listener gets all items in their order, or the queue ends.* So a gap is
//! always noticed.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// An answer takes no further item once it has this many bytes.
pub(super) const ANSWER_BYTES: usize = 256 << 10;

/// The bytes of an item on the heap besides its content: the count of references, and rounding.
const HEAP_OVERHEAD: usize = 40;

pub(super) struct PullQueue<T> {
    state: Mutex<State<T>>,
    filled: Notify,
}

struct State<T> {
    /// The unconfirmed items, each with its bytes. `None` after the end.
    items: Option<VecDeque<(T, usize)>>,
    bytes: usize,
    pushed: u64,
    heard_at: Instant,
}

impl<T: Clone> PullQueue<T> {
    pub(super) fn new(now: Instant) -> Self {
        let state = State { items: Some(VecDeque::new()), bytes: 0, pushed: 0, heard_at: now };
        PullQueue { state: state.into(), filled: Notify::new() }
    }

    /// Ends the queue unless `has_room` accepts its present length and bytes. False after the end.
    pub(super) fn push(&self, item: T, bytes: usize, has_room: impl FnOnce(usize, usize) -> bool) -> bool {
        let state = &mut *self.state.lock();
        state.pushed += 1;
        state.items.take_if(|items| !has_room(items.len(), Self::held(items.len(), state.bytes)));
        if let Some(items) = &mut state.items {
            items.push_back((item, bytes));
            state.bytes += bytes;
        }
        if state.items.as_ref().is_none_or(|items| items.len() == 1) {
            self.filled.notify_waiters();
        }
        state.items.is_some()
    }

    /// Calls `fetch`, and again if it finds nothing and an item arrives `within` the time.
    pub(super) async fn poll(&self, within: Duration, fetch: impl Fn() -> Option<Vec<T>>) -> Option<Vec<T>> {
        let filled = self.filled.notified();
        self.hear(Instant::now());
        let items = fetch()?;
        if items.is_empty() && tokio::time::timeout(within, filled).await.is_ok() { fetch() } else { Some(items) }
    }

    /// The items of the next answer, after dropping the first `confirmed` ones since the beginning.
    /// `None` after the end, or if more were confirmed before.
    pub(super) fn after(&self, confirmed: u64) -> Option<Vec<T>> {
        let mut state = self.state.lock();
        let done = state.items.as_ref()?.len().checked_sub(state.pushed.checked_sub(confirmed)? as usize)?;
        state.remove(done);
        state.answer()
    }

    /// Removes the items of the next answer, for a listener that starts over if an answer is lost.
    pub(super) fn take(&self) -> Option<Vec<T>> {
        let mut state = self.state.lock();
        state.answer().inspect(|items| state.remove(items.len()))
    }

    pub(super) fn hear(&self, now: Instant) {
        self.state.lock().heard_at = now;
    }

    pub(super) fn end(&self) {
        self.state.lock().items = None;
        self.filled.notify_waiters();
    }

    pub(super) fn has_ended(&self) -> bool {
        self.state.lock().items.is_none()
    }

    /// True after the end, or after more than `silence` without a poll.
    pub(super) fn is_abandoned(&self, silence: Duration, now: Instant) -> bool {
        self.has_ended() || self.state.lock().heard_at + silence < now
    }

    /// The number of items since the beginning.
    pub(super) fn pushed(&self) -> u64 {
        self.state.lock().pushed
    }

    pub(super) fn bytes(&self) -> usize {
        let state = self.state.lock();
        state.items.as_ref().map_or(0, |items| Self::held(items.len(), state.bytes))
    }

    /// True if the queue takes more than `most` bytes. A single item may have any size.
    pub(super) fn exceeds(&self, most: usize) -> bool {
        let state = self.state.lock();
        state.items.as_ref().is_some_and(|items| items.len() > 1 && Self::held(items.len(), state.bytes) > most)
    }

    /// The memory of `count` items with this content. The deque may be half empty.
    fn held(count: usize, content: usize) -> usize {
        count * (2 * size_of::<(T, usize)>() + HEAP_OVERHEAD) + content
    }
}

impl<T: Clone> State<T> {
    fn answer(&self) -> Option<Vec<T>> {
        let mut total = 0;
        let fitting = self.items.as_ref()?.iter().map_while(|(item, bytes)| {
            total += bytes;
            (total - bytes < ANSWER_BYTES).then(|| item.clone())
        });
        Some(fitting.collect())
    }

    fn remove(&mut self, count: usize) {
        let Some(items) = &mut self.items else { return };
        self.bytes -= items.drain(..count).map(|(_, bytes)| bytes).sum::<usize>();
        if items.is_empty() {
            items.shrink_to(ANSWER_BYTES / size_of::<T>());
        }
    }
}
