//! The state of write-behind. [`crate::writes::behind`] explains it.

use std::collections::HashMap;
use std::io;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use forebay_cluster::files::ReadError;
use forebay_cluster::state::{ClusterId, ClusterState};
use forebay_journal::cutoffs::Cutoffs;
use forebay_journal::record::{KeyRecord, Version};
use forebay_journal::{Journal, Live, dead_letters};
use forebay_store::{KEPT, Key, Keyspace};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::schedule::Schedule;
use crate::base::log_limit::LogLimit;
use crate::base::slot_array::SlotArray;

/// Limits on the warnings of write-behind, in lines a minute.
#[derive(Default)]
pub(crate) struct Logs {
    pub(super) retries: LogLimit<20>,
    pub(crate) dead_letters: LogLimit<20>,
    pub(super) more_dead_letters: LogLimit<1>,
}

/// The slots that this node has taken over, and has not claimed yet. Without write-behind, these are all
/// of its slots.
#[derive(Default)]
pub(crate) struct Unclaimed(SlotArray<Option<Takeover>>);

#[derive(Default)]
pub(crate) struct Takeover {
    /// The epoch at which this node took the slot over.
    pub(crate) since: u64,
    /// The epoch at which the former owner had taken the slot over. `None` if this node lacks some
    /// of the former owner's data.
    pub(super) former: Option<NonZero<u64>>,
    /// The slot's pending records are in this node's journal.
    pub(super) is_in_journal: bool,
    /// A record was taken from a journal, or has got fields from one.
    pub(super) has_offers: bool,
    /// This node no longer waits for the reports of other members.
    pub(super) may_flush: bool,
}

impl Unclaimed {
    pub(crate) fn may_flush(&self, slot: u16) -> bool {
        self.get(slot).is_none_or(|takeover| takeover.may_flush)
    }

    pub(crate) fn insert(&mut self, slot: u16, since: u64, former: Option<u64>) {
        self.0[usize::from(slot)] =
            Some(Takeover { since, former: former.and_then(NonZero::new), ..Takeover::default() });
    }

    pub(super) fn get(&self, slot: u16) -> Option<&Takeover> {
        self.0[usize::from(slot)].as_ref()
    }

    pub(super) fn get_mut(&mut self, slot: u16) -> Option<&mut Takeover> {
        self.0[usize::from(slot)].as_mut()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (u16, &mut Takeover)> {
        (0..).zip(self.0.iter_mut()).filter_map(|(slot, takeover)| Some((slot, takeover.as_mut()?)))
    }

    pub(super) fn retain(&mut self, stays: impl Fn(u16, &Takeover) -> bool) {
        for (slot, takeover) in (0..).zip(self.0.iter_mut()) {
            takeover.take_if(|takeover| !stays(slot, takeover));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().all(Option::is_none)
    }
}

impl Behind {
    /// Takes the cutoffs from a new state of the cluster. Call it when the node uses the state's
    /// groups.
    pub fn follow(&self, state: &ClusterState) {
        self.cutoffs.store(Arc::new(Cutoffs::of(state)));
        // [`claim`] may have seen this state before its groups were in use, and found nothing to do.
        let version = state.groups().map_or(0, |groups| groups.version);
        if self.groups_version.swap(version, Relaxed) != version {
            self.claim_again.notify_one();
        }
    }

    pub(crate) fn has_journal(&self) -> bool {
        self.journal.lock().is_some()
    }
}

/// Keys that may be pending at one owner.
pub const MAX_KEYS: usize = 1_000_000;

/// The time between two checks of a write that waits for the journal.
const HANG_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The state of this node's write-behind.
#[derive(Default)]
pub struct Behind {
    pub(crate) directory: Option<PathBuf>,
    pub(super) journal: Mutex<Option<Arc<Journal>>>,
    /// Records that the journal had at the start, and that the database may not have yet.
    pub(super) left_over: Mutex<LeftOver>,
    pub(super) schedule: Mutex<Schedule>,
    pub(super) due: Notify,
    /// False until the first record, so that reads need not look for one.
    pub(super) is_used: AtomicBool,
    /// Decides which records of journals are obsolete.
    pub(super) cutoffs: ArcSwap<Cutoffs>,
    pub(super) unclaimed: Mutex<Unclaimed>,
    /// Notified when this node has taken over slots, or uses other groups.
    pub(super) claim_again: Notify,
    /// The version of the agreed groups that this node has taken last.
    groups_version: AtomicU64,
    /// The cluster of the journal's records, as the directory named it at the start.
    pub(super) named_cluster: Option<ClusterId>,
    /// True once the journal's records have versions of this node's cluster.
    pub(super) is_adopted: AtomicBool,
    pub(super) logs: Logs,
    pub counts: BehindCounts,
}

/// Counters of write-behind since the start.
#[derive(Debug, Default)]
pub struct BehindCounts {
    /// Writes that were acknowledged.
    pub accepted: AtomicU64,
    /// Writes that were refused, because too much was pending, the journal could not be written, or
    /// the key's slot had moved to another node.
    pub refused: AtomicU64,
    /// Records that were written to the database.
    pub flushed: AtomicU64,
    /// Attempts that failed and were repeated.
    pub retried: AtomicU64,
    pub dead_letters: AtomicU64,
}

/// Why a node with a journal cannot start.
#[derive(Debug, thiserror::Error)]
#[error(
    "{path}: {source}\n  hint: nothing was changed. The file may have acknowledged writes that the database lacks, so do \
     not remove it. Let this user read and write it, or copy the data directory to a disk that works"
)]
pub struct JournalError {
    path: PathBuf,
    source: io::Error,
}

impl Behind {
    /// Reads the journal in this directory, if there is one. Without a directory, write-behind is
    /// not possible.
    ///
    /// # Errors
    /// When the journal cannot be read, or opened for writing.
    pub fn open(directory: Option<&Path>, max_bytes: u64) -> Result<Behind, JournalError> {
        let mut behind = Behind {
            directory: directory.map(Path::to_owned),
            schedule: Mutex::new(Schedule::new(max_bytes)),
            ..Behind::default()
        };
        let Some(directory) = directory else { return Ok(behind) };
        let named = super::adoption::named_cluster(directory);
        behind.named_cluster = named.map_err(|ReadError { path, source }| JournalError { path, source })?;
        dead_letters::check(directory);
        if Journal::is_in(directory) {
            let opened = Journal::open(directory);
            let (journal, live) =
                opened.map_err(|source| JournalError { path: directory.join(forebay_journal::FILE), source })?;
            behind.journal = Mutex::new(Some(Arc::new(journal)));
            behind.left_over = Mutex::new(LeftOver::of(live));
        }
        Ok(behind)
    }

    /// The journal. The first write creates it.
    pub(crate) fn journal(&self) -> io::Result<Arc<Journal>> {
        let mut journal = self.journal.lock();
        if let Some(journal) = &*journal {
            return Ok(Arc::clone(journal));
        }
        let Some(directory) = &self.directory else {
            return Err(io::Error::other("writes cannot be saved without --data-dir"));
        };
        Ok(Arc::clone(journal.insert(Arc::new(Journal::create(directory)?))))
    }

    /// The reason why the journal takes no writes.
    pub fn disk_problem(&self) -> Option<String> {
        let journal = self.journal.lock().clone()?;
        let failure = || Some(format!("the write-behind journal cannot be written: {}", journal.error()?));
        if journal.hangs() { Some("the write-behind journal hangs".to_owned()) } else { failure() }
    }

    /// See [`Journal::probe`].
    pub async fn probe_disk(&self) {
        let journal = self.journal.lock().clone();
        if let Some(journal) = journal {
            journal.probe().await;
        }
    }

    /// Returns when the journal hangs. It pauses first, so that a new write gets its refusal instead.
    pub async fn journal_hangs(&self) {
        loop {
            tokio::time::sleep(HANG_CHECK_INTERVAL).await;
            if self.journal.lock().as_ref().is_some_and(|journal| journal.hangs()) {
                return;
            }
        }
    }

    /// True if the start has found damage in the journal.
    pub fn was_damaged(&self) -> bool {
        self.journal.lock().as_ref().is_some_and(|journal| journal.was_damaged)
    }

    /// Closes the journal after everything is written to it.
    pub fn close(&self) {
        let journal = self.journal.lock().clone();
        if let Some(journal) = journal {
            journal.close();
        }
    }

    /// The number of pending keys, their bytes, and the time that the oldest has waited.
    pub fn pending(&self) -> (usize, u64, Duration) {
        let schedule = self.schedule.lock();
        (schedule.len(), schedule.bytes(), schedule.oldest())
    }

    /// True if the key has a pending record. Called with its shard locked.
    pub fn is_pending(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool {
        matches!(self.record(keyspace, key), Some(KeyRecord::Pending { .. }))
    }

    pub(crate) fn record(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Option<KeyRecord> {
        // Groups apply to Redis database 0 only.
        if key.db() != 0 || !self.is_used.load(Relaxed) {
            return None;
        }
        record(keyspace, key)
    }
}

/// The record of the key.
pub(crate) fn record(keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Option<KeyRecord> {
    let entry = keyspace.peek(&key.in_database(KEPT))?;
    let forebay_store::ValueRef::String(text) = entry.value() else { return None };
    KeyRecord::decode(Bytes::from(text.to_vec()))
}

/// The records that the journal had at the start, by slot.
#[derive(Default)]
pub(crate) struct LeftOver(HashMap<u16, Live>);

impl LeftOver {
    pub(crate) fn of(live: Live) -> LeftOver {
        let mut by_slot = HashMap::<u16, Live>::new();
        for (key, record) in live {
            by_slot.entry(forebay_cluster::slot_of(&key)).or_default().insert(key, record);
        }
        LeftOver(by_slot)
    }

    pub(crate) fn take_slot(&mut self, slot: u16) -> Live {
        self.0.remove(&slot).unwrap_or_default()
    }

    pub(crate) fn all(&self) -> Vec<(Bytes, Version, Bytes)> {
        let all = self.0.values().flatten();
        all.map(|(key, (version, record))| (key.clone(), *version, record.clone())).collect()
    }

    pub(crate) fn done(&mut self, key: &Bytes) {
        if let Some(live) = self.0.get_mut(&forebay_cluster::slot_of(key)) {
            live.remove(key);
        }
    }
}
