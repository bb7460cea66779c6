//! Snapshots on disk, so that keys survive the end of all nodes that have them.
//!
//! | Module | Content |
//! |---|---|
//! | [`head`] | Forebay's AUX fields in the RDB file |
//! | [`save`] | writes the file from a snapshot of the store |
//! | [`schedule`] | decides when to save |
//! | [`load`] | decides which slots come from the file |
//! | `reader` | reads them |
//! | `names` | chooses the loaded keys that a restart loads again |
//! | `only_copy` | keeps a single node from starting without its data |
//! | `refusals` | refuses the writes that a bad disk cannot store |
//! | `space` | watches the room on the disk |
//!
//! With `appendonly`, the [log](crate::replication::aof) continues the snapshot, and each save compacts it.
//!
//! A member saves each slot of which it has all data, as owner or replica, with the slot's position.
//! It reads its file for *lost* slots ([`crate::keyspace::snapshot::restore`]), and with a log also for its
//! replicas.
//!
//! **Invariant.** *A snapshot replaces no data that a running node has.*
//!
//! 1. A slot is lost only when the agreed state lists neither an owner nor a replica for it.
//! 2. As soon as another node owns the slot, the loaded data is only the beginning of a new replica.
//!
//! **Invariant.** *After an orderly end of all nodes, nothing is lost.*
//!
//! 1. A node ends its lease, sends its last changes to the replicas, and then saves. So its file has
//!    all writes that it has acknowledged, and so has the data of a replica that takes over.
//! 2. A later owner has higher positions, and a lost slot goes to the highest position.
//! 3. The cluster waits for each member that saves, up to `--restore-wait`.
//! 4. A save does not replace a file that has a slot without an owner, until that slot is loaded.
//!
//! **Invariant.** *After a restart, a transaction is there as a whole or not at all.*
//!
//! 1. A file is of one moment, at which no command is half done. A replica applies all changes of a
//!    command under the same locks, too.
//! 2. With the placement `spread`, a transaction has one slot, and a slot comes from one file.
//! 3. With `together`, a file has all slots. A file with a transaction has higher positions in all
//!    its slots than a file without it.

mod head;
pub mod load;
mod names;
mod only_copy;
mod reader;
mod refusals;
pub mod restore;
pub mod save;
pub mod schedule;
mod space;
pub mod warm;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::time::Duration;

use bytes::Bytes;
use forebay_cluster::files::DiskSpace;
use forebay_cluster::state::{ClusterId, DiskFault, Position, SlotSet};
use forebay_origin::{GroupConfig, Groups, KeyKind, Origin, WriteStrategy};
use forebay_store::{KEPT, Key, Keyspace, LentEntry, UnixMillis};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::base::memory;
use crate::cache::Cache;
use crate::core::Core;
use crate::redis::scripts::Scripts;
use crate::replication::aof::{AppendOnlyLog, KindOfKey, LoggedKey};

/// A save counts as stalled if it has written nothing for this long, because its disk may hang.
const LONGEST_STEP_MS: i64 = 2_000;

/// The pause of a write that waits for a save.
pub const WRITE_PAUSE: Duration = Duration::from_millis(1);

/// The value of [`Snapshots::step_began`] while no save is under way.
const NO_SAVE: UnixMillis = 0;

/// A node's snapshots.
pub struct Snapshots {
    core: Arc<Core>,
    cache: Arc<Cache>,
    scripts: Arc<Scripts>,
    /// `None` without a data directory.
    pub path: Option<PathBuf>,
    /// `None` without a data directory.
    log: Option<Arc<AppendOnlyLog>>,
    /// The room on the data directory's disk, as it was measured last.
    pub disk_space: Mutex<Option<DiskSpace>>,
    /// The present fault of that disk, which all views show.
    pub disk_fault: watch::Sender<Option<DiskFault>>,
    /// `--save`, or the value of `CONFIG SET save`.
    interval: watch::Sender<Option<Duration>>,
    /// `--restore-wait`.
    restore_wait: Duration,
    /// The head of the file. `None` if there is no file that can be read.
    file: Mutex<Option<Arc<FileHead>>>,
    /// Held while the file is written or loaded.
    in_use: Mutex<()>,
    /// The number of saves that were asked for.
    requests: watch::Sender<u64>,
    status: watch::Sender<SaveStatus>,
    /// The start of the present step of a save.
    step_began: AtomicI64,
    /// Ends a save, because the shutdown's save replaces it.
    is_cancelled: AtomicBool,
    /// True if the shutdown saves. `SHUTDOWN SAVE` and `SHUTDOWN NOSAVE` change it.
    pub saves_at_the_end: AtomicBool,
    /// True once the shutdown has fixed the slots that it saves. The node then applies no further
    /// state of its cluster, because one that declares it down would empty them.
    is_final: AtomicBool,
    pub loaded_keys: AtomicU64,
    pub expired_keys: AtomicU64,
    /// The number of files that this process has kept aside as damaged.
    damaged: AtomicU64,
    /// The names of loaded keys that the file had, the most used first, until they are loaded again.
    names: Mutex<Vec<Bytes>>,
    /// The slots that this node loads as a replica, until that has ended ([`load::load_copies`]).
    reserved_copies: Mutex<Option<SlotSet>>,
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
    /// `None` if no append-only log continues the snapshot.
    pub log: Option<LogStart>,
}

/// The place at which the append-only log continues a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogStart {
    pub segment: u64,
    /// The time by which the snapshot's entries were not expired.
    pub saved_at: UnixMillis,
}

/// The results of the saves so far.
#[derive(Clone, Debug, Default)]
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
    pub failures_in_a_row: u64,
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
    pub fn new(
        core: Arc<Core>,
        cache: Arc<Cache>,
        scripts: Arc<Scripts>,
        directory: Option<&Path>,
        (interval, appendonly): (Option<Duration>, bool),
        restore_wait: Duration,
    ) -> Self {
        let log = directory.map(|directory| {
            let (settings, kind_of) = (Arc::clone(&core.settings.log), kind_of_key(cache.origin.clone()));
            Arc::new(AppendOnlyLog::new(directory.to_owned(), appendonly, settings, kind_of))
        });
        if let Some((member, log)) = core.member().zip(log.as_ref()).filter(|_| appendonly) {
            member.replication.set_aof(Arc::clone(log));
        }
        let now = core.identity.started_at;
        let status = SaveStatus { saved_at: now, current_at: now, ..SaveStatus::default() };
        Snapshots {
            core,
            cache,
            scripts,
            path: directory.map(|directory| directory.join(FILE)),
            log,
            disk_space: Mutex::default(),
            disk_fault: watch::Sender::new(None),
            interval: watch::Sender::new(interval),
            restore_wait,
            file: Mutex::default(),
            in_use: Mutex::default(),
            requests: watch::Sender::new(0),
            status: watch::Sender::new(status),
            step_began: AtomicI64::new(NO_SAVE),
            is_cancelled: AtomicBool::new(false),
            saves_at_the_end: AtomicBool::new(interval.is_some()),
            is_final: AtomicBool::new(false),
            loaded_keys: AtomicU64::new(0),
            expired_keys: AtomicU64::new(0),
            damaged: AtomicU64::new(0),
            names: Mutex::default(),
            reserved_copies: Mutex::default(),
        }
    }

    /// The time between two saves. `None` if the node saves only on request.
    pub fn interval(&self) -> Option<Duration> {
        *self.interval.borrow()
    }

    /// Also turns the save at the shutdown on or off.
    pub fn set_interval(&self, interval: Option<Duration>) {
        self.saves_at_the_end.store(interval.is_some(), Relaxed);
        self.interval.send_if_modified(|known| std::mem::replace(known, interval) != interval);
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

    pub fn status(&self) -> SaveStatus {
        self.status.borrow().clone()
    }

    /// The number of saves that were asked for.
    pub fn requests(&self) -> u64 {
        *self.requests.borrow()
    }

    pub fn is_final(&self) -> bool {
        self.is_final.load(Relaxed)
    }

    /// The append-only log, if it is on.
    #[inline]
    pub fn active_log(&self) -> Option<&Arc<AppendOnlyLog>> {
        self.log.as_ref().filter(|log| log.is_on)
    }

    /// True if this node's keys are on its disk after a shutdown.
    pub fn outlast_the_process(&self) -> bool {
        self.saves_at_the_end.load(Relaxed) || self.active_log().is_some()
    }

    /// True if the snapshot with this head, or its log, may have the slot.
    fn may_have(&self, head: &FileHead, slot: u16) -> bool {
        head.has(slot) || head.log.is_some() && self.log.as_ref().is_some_and(|log| log.may_have(slot))
    }

    pub fn has_file(&self) -> bool {
        self.file.lock().is_some()
    }

    /// True while this node loads slots that no other node serves.
    pub fn is_loading(&self) -> bool {
        self.core.gates.is_restoring.load(Relaxed) && self.reserved_copies.lock().is_none()
    }

    /// The files with damaged content that this node has kept aside.
    pub fn damaged_files(&self) -> u64 {
        self.core.identity.damaged_files as u64 + self.damaged.load(Relaxed)
    }

    #[inline]
    pub fn is_saving(&self) -> bool {
        self.step_began.load(Relaxed) != NO_SAVE
    }

    fn is_stalled(&self, now: UnixMillis) -> bool {
        now - self.step_began.load(Relaxed) >= LONGEST_STEP_MS
    }

    /// True if a save is under way, and makes no progress.
    pub fn has_stalled(&self) -> bool {
        self.is_saving() && self.is_stalled(self.core.clock.unix_millis())
    }

    /// Notes the start of a save's step. `None` at the end of the save.
    pub fn note_step(&self, now: Option<UnixMillis>) {
        self.step_began.store(now.unwrap_or(NO_SAVE), Relaxed);
    }

    /// False if no write has to ask [`Self::delays_write`].
    #[inline]
    pub fn may_delay_writes(&self) -> bool {
        self.is_saving() || self.core.store.has_lent()
    }

    /// True if a write should let a save or a transfer read the key first. Beside a stalled save, the
    /// write copies the value instead, unless the copy would exceed `maxmemory`.
    pub fn delays_write(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool {
        if !keyspace.should_wait_for_snapshot(key) {
            return false;
        }
        if self.core.store.has_lent() || !self.is_stalled(self.core.clock.unix_millis()) {
            return true;
        }
        let copy = keyspace.peek(key).map_or(0, |entry| entry.memory_usage());
        let needed = memory::used() + copy as u64;
        copy >= LentEntry::HUGE && self.core.settings.memory_budget().is_some_and(|budget| needed > budget)
    }
}

/// The file's name in the data directory. It is not `dump.rdb`, because the directory may be shared
/// with a Redis server.
pub const FILE: &str = "snapshot.rdb";

/// The suffix of the file which records that no other node has the snapshot's keys.
pub const ONLY_COPY: &str = "required";

/// The suffix of a file that the cluster has not used, but that may still have wanted keys.
pub const UNUSED: &str = "unused";

/// True if a key's value must come from the database after a restart, even if a client has written
/// it. The feed misses the changes in between, and the journal has the pending writes.
pub fn belongs_to_the_database(snapshots: &Snapshots, groups: &Groups, db: u16, key: &[u8]) -> bool {
    let rules = (db == 0).then(|| snapshots.cache.groups.rules_of_row(groups, key)).flatten();
    rules.is_some_and(|rules| follows_the_database(&rules.group))
}

fn follows_the_database(group: &GroupConfig) -> bool {
    group.change_feed().is_some() || group.write != WriteStrategy::None
}

/// The log leaves out the same keys as a snapshot.
fn kind_of_key(origin: Option<Arc<Origin>>) -> KindOfKey {
    Box::new(move |db, key| match &origin {
        _ if db == KEPT || forebay_origin::is_query_key(key) => LoggedKey::Never,
        Some(origin) if db == 0 => match origin.groups().classify(key) {
            Some((rules, KeyKind::Row)) if follows_the_database(&rules.group) => LoggedKey::Never,
            Some((_, KeyKind::Row | KeyKind::Unknown)) => LoggedKey::AsValues,
            _ => LoggedKey::AsEffects,
        },
        _ => LoggedKey::AsEffects,
    })
}
