//! The state of a node's snapshots. [`crate::snapshot`] explains them.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use forebay_cluster::state::{ClusterId, Position};
use forebay_store::{Key, Keyspace, LentEntry, UnixMillis};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Node;
use crate::system::memory;

/// A save counts as stalled if it has written nothing for this long, because its disk may hang.
const LONGEST_STEP_MS: i64 = 2_000;

/// The pause of a write that waits for a save.
pub const WRITE_PAUSE: Duration = Duration::from_millis(1);

/// The value of [`Snapshots::step_began`] while no save is under way.
const NO_SAVE: UnixMillis = 0;

/// A node's snapshots.
pub struct Snapshots {
    /// `None` without a data directory.
    pub path: Option<PathBuf>,
    /// `--save`.
    pub interval: Option<Duration>,
    /// `--restore-wait`.
    pub restore_wait: Duration,
    /// The head of the file. `None` if there is no file that can be read.
    pub file: Mutex<Option<Arc<FileHead>>>,
    /// Held while the file is written or loaded.
    pub in_use: Mutex<()>,
    /// The number of saves that were asked for.
    pub requests: watch::Sender<u64>,
    pub status: watch::Sender<SaveStatus>,
    /// The start of the present step of a save.
    step_began: AtomicI64,
    /// Ends a save, because the shutdown's save replaces it.
    pub is_cancelled: AtomicBool,
    /// True if the shutdown saves. `SHUTDOWN SAVE` and `SHUTDOWN NOSAVE` change it.
    pub saves_at_the_end: AtomicBool,
    /// True once the shutdown has fixed the slots that it saves. The node then applies no further
    /// state of its cluster, because one that declares it down would empty them.
    pub is_final: AtomicBool,
    /// True while the node reads its file.
    pub is_loading: AtomicBool,
    pub loaded_keys: AtomicU64,
    pub expired_keys: AtomicU64,
    /// The number of files that this process has kept aside as damaged.
    pub damaged: AtomicU64,
    /// The names of loaded keys that the file had, the most used first, until they are loaded again.
    pub names: Mutex<Vec<Bytes>>,
}

/// The first records of a snapshot, which say whose data it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileHead {
    /// `None` if no member of a cluster has written the file.
    pub cluster: Option<ClusterId>,
    /// For each slot, the position of its data. The default if the file lacks the slot.
    pub positions: Vec<Position>,
    /// The libraries of functions, as the cluster stores them.
    pub libraries: String,
}

/// The results of the saves so far.
#[derive(Clone, Debug)]
pub struct SaveStatus {
    /// All requests up to this number have ended.
    pub served: u64,
    /// The start of the save under way, including its wait for slots.
    pub began_at: Option<UnixMillis>,
    /// The end of the last save, or the start of the process.
    pub saved_at: UnixMillis,
    /// The last time at which the file had all data, or the start of the process.
    pub current_at: UnixMillis,
    pub took: Option<Duration>,
    pub saves: u64,
    pub failures: u64,
    /// Why the last save has failed.
    pub error: Option<String>,
    /// The store's count of changes at the start of the last save.
    pub changes: u64,
}

impl FileHead {
    /// True if the file has all data of the slot.
    pub fn has(&self, slot: u16) -> bool {
        self.positions[usize::from(slot)] != Position::default()
    }
}

impl Snapshots {
    pub fn new(path: Option<PathBuf>, interval: Option<Duration>, restore_wait: Duration, now: UnixMillis) -> Self {
        let status = SaveStatus {
            served: 0,
            began_at: None,
            saved_at: now,
            current_at: now,
            took: None,
            saves: 0,
            failures: 0,
            error: None,
            changes: 0,
        };
        Snapshots {
            path,
            interval,
            restore_wait,
            file: Mutex::default(),
            in_use: Mutex::default(),
            requests: watch::Sender::new(0),
            status: watch::Sender::new(status),
            step_began: AtomicI64::new(NO_SAVE),
            is_cancelled: AtomicBool::new(false),
            saves_at_the_end: AtomicBool::new(interval.is_some()),
            is_final: AtomicBool::new(false),
            is_loading: AtomicBool::new(false),
            loaded_keys: AtomicU64::new(0),
            expired_keys: AtomicU64::new(0),
            damaged: AtomicU64::new(0),
            names: Mutex::default(),
        }
    }

    /// Asks for a save that begins after this call, and returns the number of the request.
    pub fn request(&self) -> u64 {
        let mut number = 0;
        self.requests.send_modify(|requests| {
            *requests += 1;
            number = *requests;
        });
        number
    }

    /// Asks for a save, and waits for its end.
    ///
    /// # Errors
    /// The reason why the save has failed.
    pub async fn save(&self) -> Result<(), String> {
        let (mut status, number) = (self.status.subscribe(), self.request());
        let ended = status.wait_for(|status| status.served >= number).await.map(|status| status.error.clone());
        ended.map_err(|closed| closed.to_string())?.map_or(Ok(()), Err)
    }

    /// See [`Node::check_last_save`].
    #[cold]
    pub(super) fn check_last_save(&self) -> Result<(), String> {
        let status = self.status.borrow();
        let Some(reason) = status.error.as_ref().filter(|_| self.interval.is_some()) else { return Ok(()) };
        Err(format!("MISCONF stop-writes-on-bgsave-error refuses writes until a snapshot is saved: {reason}"))
    }

    #[inline]
    fn is_saving(&self) -> bool {
        self.step_began.load(Relaxed) != NO_SAVE
    }

    fn is_stalled(&self, now: UnixMillis) -> bool {
        now - self.step_began.load(Relaxed) >= LONGEST_STEP_MS
    }

    /// Notes the start of a save's step. `None` at the end of the save.
    pub fn note_step(&self, now: Option<UnixMillis>) {
        self.step_began.store(now.unwrap_or(NO_SAVE), Relaxed);
    }
}

impl Node {
    /// False if no write has to ask [`Self::delays_write`].
    #[inline]
    pub fn may_delay_writes(&self) -> bool {
        self.snapshots.is_saving() || self.store.has_lent()
    }

    /// True if a write should let a save or a transfer read the key first. Beside a stalled save, the
    /// write copies the value instead, unless the copy would evict other keys.
    pub fn delays_write(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool {
        if !keyspace.should_wait_for_snapshot(key) {
            return false;
        }
        if self.store.has_lent() || !self.snapshots.is_stalled(self.clock.unix_millis()) {
            return true;
        }
        let copy = keyspace.peek(key).map_or(0, |entry| entry.memory_usage(Some(LentEntry::SAMPLES)));
        // The size is an estimate.
        let needed = memory::used() + 2 * copy as u64;
        copy >= LentEntry::HUGE && self.settings.memory_budget().is_some_and(|budget| needed > budget)
    }
}
