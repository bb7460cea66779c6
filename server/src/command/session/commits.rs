//! A session's waits for the database's commits, in groups with `reads = "current"`.

use forebay_origin::Feed;

/// The waits since the session's latest requests arrived.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AwaitedCommits {
    /// For each feed, true if the wait has succeeded.
    outcomes: [Option<bool>; 3],
    /// True if the request under way may use its keys' entries, whatever the outcomes.
    pub(crate) are_awaited: bool,
}

impl AwaitedCommits {
    /// Lets the next read wait again, because it must see later commits.
    #[inline]
    pub(crate) fn forget(&mut self) {
        self.outcomes = [None; 3];
    }

    pub(crate) fn outcome(&self, feed: Feed) -> Option<bool> {
        self.outcomes[feed as usize]
    }

    pub(crate) fn is_synced(&self, feed: Feed) -> bool {
        self.outcome(feed) == Some(true)
    }

    /// Returns `is_synced`.
    pub(crate) fn note(&mut self, feed: Feed, is_synced: bool) -> bool {
        *self.outcomes[feed as usize].insert(is_synced)
    }
}
