//! Tells whether the disk takes the log, so that a write is held back before it runs.
//!
//! | [`LogHealth`] | A new write | A write that has run, and waits for the disk |
//! |---|---|---|
//! | `Works` | runs | waits |
//! | `Stalled` | waits | with `always`, one more replica's disk may stand in |
//! | `Bad` | is refused, or waits for its slot to move | the same. Without `always`, it is acknowledged |
//!
//! Without `always`, such a write is as safe as those that were acknowledged just before the fault.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::buffer::Buffer;
use super::{AppendOnlyLog, LoggedKey};

pub enum LogHealth {
    Works,
    /// A write or sync takes unusually long.
    Stalled,
    /// The disk is full, fails or hangs.
    Bad {
        reason: String,
        lasts: Duration,
    },
}

/// The writer's progress with its present write.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Progress {
    #[default]
    Usual,
    Stalled,
    Hangs,
}

/// The facts behind [`LogHealth`], besides the buffer's error.
#[derive(Default)]
pub(super) struct Trouble {
    pub(super) progress: Progress,
    bad_since: Option<Instant>,
    /// True if a member has announced a bad disk.
    is_in_cluster: bool,
}

impl AppendOnlyLog {
    /// False if the log works, and the disks of all members, too.
    #[inline]
    pub fn may_hold_writes(&self) -> bool {
        self.may_hold_writes.load(Relaxed)
    }

    pub fn health(&self) -> LogHealth {
        let buffer = self.buffer.lock();
        match buffer.problem().zip(buffer.trouble.bad_since) {
            Some((reason, since)) => LogHealth::Bad { reason: reason.to_owned(), lasts: since.elapsed() },
            None if buffer.trouble.progress == Progress::Stalled => LogHealth::Stalled,
            None => LogHealth::Works,
        }
    }

    /// Waits until the log is [`LogHealth::Bad`].
    pub async fn turned_bad(&self) {
        self.wait_until(&self.has_changed, |buffer| buffer.problem().is_some()).await;
    }

    /// Waits until the log is not [`LogHealth::Works`].
    pub async fn troubled(&self) {
        self.wait_until(&self.has_changed, Buffer::is_troubled).await;
    }

    /// Notes whether any member has announced a bad disk.
    pub fn note_bad_disks(&self, exist: bool) {
        self.update(|buffer| buffer.trouble.is_in_cluster = exist);
    }

    pub fn kind_of(&self, db: u16, key: &[u8]) -> LoggedKey {
        (self.kind_of)(db, key)
    }
}

impl Buffer {
    /// The reason why the disk is bad.
    pub(super) fn problem(&self) -> Option<&str> {
        self.error.as_deref().or((self.trouble.progress == Progress::Hangs).then_some("the disk hangs"))
    }

    /// Call it after each change. Returns [`AppendOnlyLog::may_hold_writes`].
    pub(super) fn review_health(&mut self) -> bool {
        self.trouble.bad_since = self.problem().map(|_| self.trouble.bad_since.unwrap_or_else(Instant::now));
        self.is_troubled() || self.trouble.is_in_cluster
    }

    fn is_troubled(&self) -> bool {
        self.error.is_some() || self.trouble.progress != Progress::Usual
    }
}
