//! The append-only log: this node's changes since its snapshot, as the effects that replicas get.
//!
//! | Module | Content |
//! |---|---|
//! | `buffer` | the records that wait for the disk, and how far the disk is |
//! | `writer` | the task that writes and syncs them |
//! | `health` | whether the disk takes the log, and what that means for writes |
//! | `slots` | which records a slot adds, as owner and as replica |
//! | `acks` | the syncs of replicas |
//! | [`uses`] | finds the keys that the log's commands need |
//! | [`replay`] | applies the log to the slots of a snapshot |
//!
//! **Invariant.** *The snapshot and the log give each slot its content at one
//! [`Position`](forebay_cluster::state::Position), without the entries that the database has.* So after a
//! crash, the cluster chooses among disks as it does among replicas.
//!
//! 1. A change is appended under the locks of its slots, and all changes of a command are in one frame.
//! 2. A snapshot begins a new segment under the locks of all slots, and names that segment.
//! 3. A full sync is not logged while it runs, so the disk keeps the former content. At its end, the whole
//!    slot is appended at once.
//! 4. If something cannot be appended, the log has a *gap*. Nothing counts as durable until a snapshot
//!    has closed the gap. A slot that is too large for step 3 waits for a snapshot in the same way.
//! 5. With the placement `together`, a transaction spans slots. So a replica's frames are no commit points
//!    while it lacks a slot, and a start ignores them.

mod acks;
mod buffer;
mod health;
pub mod replay;
mod slots;
pub mod uses;
mod writer;

use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crossbeam_utils::atomic::AtomicCell;
use forebay_cluster::files::ReadError;
use forebay_cluster::state::SlotSet;
use forebay_journal::segments::{self, SegmentWriter};
use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;
use tracing::{error, info};

use super::effect::Record;
use super::effect::frames::whole_records;
pub(super) use acks::{DiskAcks, PeerDisk};
use buffer::Buffer;
pub use buffer::{LogStatus, LogTicket, Rotation};
pub use health::LogHealth;

/// A node's log. It also exists while `appendonly` is off, because an earlier run may have left files.
pub struct AppendOnlyLog {
    /// `appendonly`.
    pub is_on: bool,
    directory: PathBuf,
    pub settings: Arc<LogSettings>,
    kind_of: KindOfKey,
    buffer: Mutex<Buffer>,
    /// Held while the disk is used. It is locked before `buffer`.
    files: Mutex<SegmentWriter>,
    has_work: Notify,
    /// Notified when the requests that the next sync expects have come.
    has_gathered: Condvar,
    /// Notified when the disk has more.
    has_changed: Notify,
    needs_snapshot: Notify,
    /// Copies of facts in `buffer`, which each write needs.
    is_behind: AtomicBool,
    may_hold_writes: AtomicBool,
}

/// The settings that `CONFIG SET` may change.
pub struct LogSettings {
    pub fsync: AtomicCell<Fsync>,
    /// `auto-aof-rewrite-min-size`.
    pub rewrite_min_size: AtomicU64,
    /// `auto-aof-rewrite-percentage`.
    pub rewrite_percentage: AtomicU64,
}

/// `appendfsync`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    Always,
    EverySecond,
    No,
}

/// Finds the kind of a key in a database.
pub type KindOfKey = Box<dyn Fn(u16, &[u8]) -> LoggedKey + Send + Sync>;

/// How the changes of a key are logged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LoggedKey {
    AsEffects,
    /// A command may have built on a loaded value, which the log lacks.
    AsValues,
    /// After a restart, its value comes from the database or the write-behind journal.
    Never,
}

impl AppendOnlyLog {
    /// A log without a snapshot, which takes no records yet.
    pub fn new(directory: PathBuf, is_on: bool, settings: Arc<LogSettings>, kind_of: KindOfKey) -> AppendOnlyLog {
        let (buffer, files) = (Buffer::new().into(), SegmentWriter::new(&directory, None).into());
        let (has_work, has_gathered, has_changed, needs_snapshot, is_behind, may_hold_writes) = Default::default();
        AppendOnlyLog {
            is_on,
            directory,
            settings,
            kind_of,
            buffer,
            files,
            has_work,
            has_gathered,
            has_changed,
            needs_snapshot,
            is_behind,
            may_hold_writes,
        }
    }

    /// Checks the segments of a snapshot of `base_size` bytes, and continues them. Returns true if they
    /// were damaged, and then calls `on_damage` before it changes them. Blocks.
    ///
    /// # Errors
    /// When a file cannot be read. The log is then unchanged.
    pub fn recover(&self, first: u64, base_size: u64, on_damage: impl FnOnce()) -> Result<bool, ReadError> {
        let mut slots = SlotSet::new();
        let recovered = segments::recover(&self.directory, first, on_damage, |frame| {
            slots.extend(whole_records(frame).filter_map(Record::slot_of_begin));
        })?;
        *self.files.lock() = SegmentWriter::new(&self.directory, recovered.end);
        let next = recovered.is_cut.then_some(recovered.end.map_or(first, |end| end.segment + 1));
        let size = segments::size(&self.directory);
        self.update(|buffer| buffer.resume(next.filter(|_| self.is_on), slots, (base_size, size)));
        Ok(recovered.was_damaged)
    }

    /// Gives the segments a suffix, because their snapshot is not used. True if there were any. Blocks.
    pub fn set_aside(&self, suffix: &str) -> bool {
        let mut files = self.files.lock();
        *files = SegmentWriter::new(&self.directory, None);
        self.update(Buffer::restart);
        segments::set_aside(&self.directory, suffix)
    }

    /// Keeps the log that begins with the segment `first` also under names with a suffix. Blocks.
    ///
    /// # Errors
    /// When a file cannot be copied.
    pub fn keep_copy(&self, first: u64, suffix: &str) -> io::Result<()> {
        let files = self.files.lock();
        files.end(first).map_or(Ok(()), |end| segments::keep_copy(&self.directory, first, end, suffix))
    }

    /// True if the log may have a slot that its snapshot lacks.
    pub fn may_have(&self, slot: u16) -> bool {
        self.buffer.lock().appended_slots.contains(slot)
    }

    /// Notes a change that the log cannot describe. Call it under the locks of the change.
    pub fn note_gap(&self) {
        self.update(Buffer::suspend);
    }

    /// Notes that a snapshot of `size` bytes is on disk, and removes the segments before it. Blocks.
    pub fn note_snapshot(&self, rotation: Option<Rotation>, size: u64) {
        let mut files = self.files.lock();
        let first = rotation.map(|rotation| rotation.segment);
        if let Err(error) = segments::remove_replaced(&self.directory, first) {
            error!("a segment of the append-only log is no longer needed, but cannot be removed: {error}");
        }
        let Some(rotation) = rotation else { return };
        files.forget_gaps_through(rotation.segment);
        let (was_failing, sizes) = (self.is_failing(), (size, segments::size(&self.directory)));
        self.update(|buffer| buffer.note_snapshot(rotation, sizes));
        if was_failing && !self.is_failing() {
            info!("the append-only log is written again");
        }
    }

    /// Notes that this node has no slots that a snapshot could save.
    pub fn note_nothing_to_save(&self) {
        self.update(Buffer::note_nothing_to_save);
    }

    /// Notes a failed snapshot. If the log has a gap, writes are refused from now on.
    pub fn note_failed_snapshot(&self, reason: &str) {
        self.update(|buffer| buffer.note_failed_snapshot(reason));
    }

    /// True if some changes become durable only by a snapshot.
    pub fn lacks_changes(&self) -> bool {
        self.buffer.lock().lacks_changes()
    }

    /// Waits until the log lacks changes, or has outgrown its snapshot.
    pub async fn rewrite_due(&self) {
        self.wait_until(&self.needs_snapshot, |buffer| self.is_rewrite_due(buffer)).await;
    }

    fn is_rewrite_due(&self, buffer: &Buffer) -> bool {
        let (status, percentage) = (buffer.status(), self.settings.rewrite_percentage.load(Relaxed));
        let limit = (status.base_size / 100).saturating_mul(percentage);
        let is_too_long = percentage > 0 && status.size > limit.max(self.settings.rewrite_min_size.load(Relaxed));
        buffer.lacks_changes() || is_too_long
    }

    /// True if the reply to a write must wait for the disk. With `everysec`, that slows the writers of a
    /// disk that cannot keep up.
    #[inline]
    pub fn delays_replies(&self) -> bool {
        match self.settings.fsync.load() {
            Fsync::Always => true,
            Fsync::EverySecond => self.is_behind.load(Relaxed),
            Fsync::No => false,
        }
    }

    /// True while the disk refuses the log.
    pub fn is_failing(&self) -> bool {
        self.buffer.lock().error.is_some()
    }

    /// Stands for all changes so far of this node's own slots.
    pub fn ticket(&self) -> LogTicket {
        self.buffer.lock().ticket(false)
    }

    /// Asks the writer to sync the ticket's changes now.
    pub fn request_fsync(&self, ticket: LogTicket) {
        let mut buffer = self.buffer.lock();
        let (is_new, expects_more) = (buffer.request_fsync(ticket), buffer.expects_requests());
        drop(buffer);
        if is_new {
            self.has_work.notify_one();
        }
        if is_new && !expects_more {
            self.has_gathered.notify_one();
        }
    }

    pub fn is_durable(&self, ticket: LogTicket) -> bool {
        self.buffer.lock().is_durable(ticket)
    }

    /// Waits until the ticket's changes are on disk. The caller sets a time limit.
    pub async fn durable(&self, ticket: LogTicket) {
        self.request_fsync(ticket);
        self.wait_until(&self.has_changed, |buffer| buffer.is_durable(ticket)).await;
    }

    pub fn status(&self) -> LogStatus {
        self.buffer.lock().status()
    }

    async fn wait_until(&self, change: &Notify, holds: impl Fn(&Buffer) -> bool) {
        loop {
            let changed = pin!(change.notified());
            if holds(&self.buffer.lock()) {
                return;
            }
            changed.await;
        }
    }

    /// Changes the buffer, and wakes all tasks that wait for it.
    fn update<T>(&self, change: impl FnOnce(&mut Buffer) -> T) -> T {
        let mut buffer = self.buffer.lock();
        let result = change(&mut buffer);
        self.is_behind.store(buffer.is_behind(), Relaxed);
        self.may_hold_writes.store(buffer.review_health(), Relaxed);
        let is_rewrite_due = self.is_rewrite_due(&buffer);
        drop(buffer);
        self.has_changed.notify_waiters();
        if is_rewrite_due {
            self.needs_snapshot.notify_waiters();
        }
        self.has_work.notify_one();
        result
    }
}

impl Default for LogSettings {
    /// Redis' defaults.
    fn default() -> LogSettings {
        let (rewrite_min_size, rewrite_percentage) = (AtomicU64::new(64 << 20), AtomicU64::new(100));
        LogSettings { fsync: AtomicCell::new(Fsync::EverySecond), rewrite_min_size, rewrite_percentage }
    }
}

impl Fsync {
    pub const ALL: [Fsync; 3] = [Fsync::EverySecond, Fsync::Always, Fsync::No];

    pub fn as_str(self) -> &'static str {
        match self {
            Fsync::Always => "always",
            Fsync::EverySecond => "everysec",
            Fsync::No => "no",
        }
    }
}
