//! A caller's request to load one key.

use std::fmt;
use std::time::Instant;

use crate::load::waiting::Waiting;
use crate::load::{LoadError, Loaded};
use crate::session::MatchedKey;

/// The function that gets the result of a load. It is called exactly once, on any thread, and must
/// not block.
pub type Recipient = Box<dyn FnOnce(Result<Loaded, LoadError>) + Send>;

#[derive(Debug)]
pub(crate) struct LoadRequest {
    pub(crate) matched: MatchedKey,
    pub(crate) waiter: Waiter,
}

/// A caller that waits. If this is dropped without an answer, the caller gets
/// [`LoadError::Closed`].
pub(crate) struct Waiter {
    /// No query begins for the caller after this time.
    pub(crate) deadline: Instant,
    /// `None` after the answer. Until then, the request counts as a waiting load.
    unanswered: Option<(Recipient, Waiting)>,
}

impl Waiter {
    pub(crate) fn new(recipient: Recipient, waiting: Waiting, deadline: Instant) -> Self {
        Waiter { deadline, unanswered: Some((recipient, waiting)) }
    }

    pub(crate) fn answer(&mut self, result: Result<Loaded, LoadError>) {
        if let Some((recipient, waiting)) = self.unanswered.take() {
            drop(waiting);
            recipient(result);
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.answer(Err(LoadError::Closed));
    }
}

impl fmt::Debug for Waiter {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Waiter").field("deadline", &self.deadline).finish_non_exhaustive()
    }
}
