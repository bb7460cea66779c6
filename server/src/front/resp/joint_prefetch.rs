//! Prefetches the keys of several connections together.
//!
//! Without a pipeline, a request has one key, and its lookup waits for three cache misses in a row.
//! So in a busy round, a connection pauses after it has decoded its request, and the next
//! connections read theirs. The first connection that continues prefetches the keys of all of them,
//! so that their cache misses overlap.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::task::Poll;

use arrayvec::ArrayVec;
use forebay_store::{Key, MAX_PREFETCHED, Store};

/// The most connections that pause together. Each of them keeps its buffers meanwhile, and a
/// processor overlaps about this many cache misses.
pub(super) const CONNECTIONS: usize = 16;

/// A connection with more requests does not pause, because its own keys overlap.
pub(super) const MAX_REQUESTS: usize = MAX_PREFETCHED / CONNECTIONS;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Closed,
    Open,
    Paused,
}

thread_local! {
    static STATE: Cell<State> = const { Cell::new(State::Closed) };
    static KEYS: RefCell<ArrayVec<Key<'static>, MAX_PREFETCHED>> = const { RefCell::new(ArrayVec::new_const()) };
}

/// Calls `poll`, in which one connection may pause. If this returns true, the caller must poll the
/// task again in this round, because no waker is registered.
#[inline]
pub(super) fn allow_pause(poll: impl FnOnce()) -> bool {
    STATE.set(State::Open);
    poll();
    STATE.replace(State::Closed) == State::Paused
}

/// Lets no further connection pause in the present call of [`allow_pause`].
pub(super) fn forbid_pause() {
    STATE.set(State::Closed);
}

/// True if the running connection may call [`pause`].
#[inline]
pub(super) fn may_pause() -> bool {
    STATE.get() == State::Open
}

/// Notes a key that the running connection will probably use after its pause.
#[inline]
pub(super) fn announce(key: Key<'_>) {
    let _full = KEYS.with_borrow_mut(|keys| keys.try_push(key.without_name()));
}

/// Waits for the next poll. Then prefetches the announced keys, unless another connection has.
#[inline]
pub(super) fn pause(store: &Store) -> impl Future<Output = ()> {
    std::future::poll_fn(move |_| {
        if may_pause() {
            STATE.set(State::Paused);
            return Poll::Pending;
        }
        KEYS.with_borrow_mut(|keys| {
            if keys.len() > 1 {
                store.prefetch(keys);
            }
            keys.clear();
        });
        Poll::Ready(())
    })
}
