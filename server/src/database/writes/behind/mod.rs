//! Write-behind: the client gets its reply when the write is in the journal, in the cache and in
//! the replicas. The database gets the write later.
//!
//! Each key with such a write has a *record* ([`record`]). The record has all changes that the
//! database still needs, merged into one, and the entry that reads get. The store treats the record
//! like any other entry: it is replicated, moves with its slot, and a promoted replica has it. But
//! eviction, FLUSHDB and FLUSHALL do not remove it. Clients cannot reach it, because it is in a
//! Redis database that `SELECT` refuses ([`KEPT`]).
//!
//! # What must hold
//!
//! 1. *Every acknowledged write reaches the database.* Before the client gets its reply, the record
//!    is synced to the owner's journal ([`journal`]), and stored by every replica that can be
//!    promoted. The record is pending until the database has its changes. Changes that can never
//!    reach the database go to the file of dead letters instead ([`dead_letters`]). After either,
//!    the record is *done* and leaves the journal. So a pending record survives the loss of the
//!    owner (the promoted replica has it), a restart of all nodes (the owner's journal has it), and
//!    an outage of the database.
//! 2. *The order of writes is kept.* Writes of one key take turns, as with write-through. A record
//!    contains everything that is not written yet. So a later record replaces an earlier one, and
//!    writing a record twice does no harm. Each record has a version: the owner's epoch and an
//!    increasing number. When the database has a record, the record is marked as done only if no
//!    later one has replaced it meanwhile. This is checked under the lock of the key's shard. Under
//!    the same lock, the key is removed from the [`schedule`], so that a later write is planned
//!    again. Journals of former owners may have records that the database received long ago.
//!    [`claims`] ensures that these are never written again. If a journal has an older record than
//!    the pending one, the pending record gets only the fields that it lacks. A new owner of a
//!    slot writes nothing to the database until the former owner's last statement has surely ended.
//!    This holds for inherited and for new writes.
//! 3. *Reads return the pending value.* While a record is pending, its key is not loaded. If the
//!    entry is missing because it was evicted, has expired or was invalidated, it is restored from
//!    the record ([`Behind::recall`]).
//! 4. *There are limits.* A write of a further key is refused unless it fits within [`MAX_KEYS`]
//!    keys and the configured number of bytes. Pending keys may grow until twice this number of
//!    bytes is pending, and may always shrink. While the journal cannot be written, all writes are
//!    refused.
//! 5. *No loss is silent.* A start reports damage of the journal and of the dead letters, and keeps
//!    the damaged bytes.
//! 6. *A key holds up only itself.* A locked row, a slow write or a failing group does not delay
//!    other keys ([`lanes`]).
//!
//! Once the database has a value, a string may stay in the cache like a loaded one. Other values
//! are removed, because other clients of the database may have changed other fields or members.

mod adoption;
mod claims;
mod cutoffs;
pub mod dead_letters;
mod flush;
pub mod journal;
mod lanes;
pub mod record;
mod replay;
mod schedule;
mod write;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use forebay_store::{Fill, KEPT, Key, Keyspace, Presence, UnixMillis};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::scratch;
use crate::node::Node;
use crate::replication::Duty;
use claims::Unclaimed;
use cutoffs::Cutoffs;
use journal::Journal;
use record::Record;
use schedule::Schedule;

pub use adoption::{CLUSTER_SUFFIX, adopt, is_journal_report, save_all_pending};
pub use claims::claim;
pub use lanes::{flush, flush_before_the_end};
use replay::LeftOver;
pub use replay::{inherit, put_back, take_from_a_journal};
pub use write::write;

/// Keys that may be pending at one owner.
pub const MAX_KEYS: usize = 1_000_000;

/// The time for which a record that is done is kept. During this time, an older record from a
/// journal is recognized as obsolete, even if the slot could not be claimed ([`claims`]).
const REMEMBERED: UnixMillis = 3_600_000;

/// The lifetime of a pending key's cached entry, if the key was removed or its value has expired.
/// After this time, the next read restores the entry from the record.
const ABSENT: UnixMillis = 1_000;

/// The time for which the first write of a key waits for later writes, so that they are written
/// together.
const LINGER: Duration = Duration::from_millis(300);

/// The state of this node's write-behind.
pub struct Behind {
    directory: Option<PathBuf>,
    journal: Mutex<Option<Arc<Journal>>>,
    /// Records that the journal had at the start, and that the database may not have yet.
    left_over: Mutex<LeftOver>,
    schedule: Mutex<Schedule>,
    due: Notify,
    /// False until the first record, so that reads need not look for one.
    is_used: AtomicBool,
    /// Decides which records of journals are obsolete.
    cutoffs: ArcSwap<Cutoffs>,
    unclaimed: Mutex<Unclaimed>,
    /// Notified when this node has taken over slots, or uses other groups.
    claim_again: Notify,
    /// The version of the agreed groups that this node has taken last.
    groups_version: AtomicU64,
    /// True once the journal's records have versions of this node's cluster ([`adoption`]).
    is_adopted: AtomicBool,
    logs: flush::Logs,
    pub counts: Counts,
}

/// Counters of write-behind since the start.
#[derive(Debug, Default)]
pub struct Counts {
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
            journal: Mutex::default(),
            left_over: Mutex::default(),
            schedule: Mutex::new(Schedule::new(max_bytes)),
            due: Notify::new(),
            is_used: AtomicBool::new(false),
            cutoffs: ArcSwap::default(),
            unclaimed: Mutex::default(),
            claim_again: Notify::new(),
            groups_version: AtomicU64::new(0),
            is_adopted: AtomicBool::new(false),
            logs: flush::Logs::default(),
            counts: Counts::default(),
        };
        let Some(directory) = directory else { return Ok(behind) };
        dead_letters::check(directory);
        if Journal::is_in(directory) {
            let opened = Journal::open(directory);
            let (journal, live) =
                opened.map_err(|source| JournalError { path: directory.join(journal::FILE), source })?;
            behind.journal = Mutex::new(Some(Arc::new(journal)));
            behind.left_over = Mutex::new(LeftOver::of(live));
        }
        Ok(behind)
    }

    /// The journal. The first write creates it.
    fn journal(&self) -> io::Result<Arc<Journal>> {
        let mut journal = self.journal.lock();
        if let Some(journal) = &*journal {
            return Ok(Arc::clone(journal));
        }
        let Some(directory) = &self.directory else {
            return Err(io::Error::other("writes cannot be saved without --data-dir"));
        };
        Ok(Arc::clone(journal.insert(Arc::new(Journal::create(directory)?))))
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

    /// True if the key has a pending record, so that the database's value is outdated and must not
    /// be loaded. A missing entry is restored from the record. Called with the key's shard locked.
    pub fn recall(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool {
        let Some(Record::Pending { entry, .. }) = self.record(keyspace, key) else { return false };
        if keyspace.presence(key) != Presence::Missing {
            return true;
        }
        match entry {
            Some(entry) => {
                let put = keyspace.install(key, &entry);
                debug_assert!(put.is_ok(), "the store can decode an entry that it has encoded");
                if keyspace.presence(key) == Presence::Missing {
                    // The value has expired, but must stay readable until the database has it.
                    let entry = scratch::until(&entry, keyspace.now() + ABSENT);
                    let _put = entry.map(|entry| keyspace.install(key, &entry));
                }
            }
            // The client has removed the key, or the last field of the hash.
            None => put_absent(keyspace, key),
        }
        true
    }

    /// True if the key has a pending record. Called with its shard locked.
    pub fn is_pending(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool {
        matches!(self.record(keyspace, key), Some(Record::Pending { .. }))
    }

    fn record(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Option<Record> {
        // Groups apply to Redis database 0 only.
        if key.db() != 0 || !self.is_used.load(Relaxed) {
            return None;
        }
        record(keyspace, key)
    }
}

/// The epoch at which this node took the slot over. Later owners have a higher one, so the versions
/// of their records are higher, too.
fn owner_since(node: &Node, slot: u16) -> u64 {
    match node.member().map(|member| member.replication.standing(slot).0) {
        Some(Duty::Owner { since, .. }) => since,
        _ => node.topology.load().epoch(),
    }
}

/// The key in Redis database 0. Groups apply to no other one.
fn store_key<'k>(node: &Node, key: &'k [u8]) -> Key<'k> {
    node.store.key(0, forebay_cluster::slot_of(key), key)
}

/// Caches the key as absent for a moment.
fn put_absent(keyspace: &mut Keyspace<'_>, key: &Key<'_>) {
    let fence = keyspace.begin_load(key);
    let now = keyspace.now();
    keyspace.fill(key, None, Fill { deadline: Some(now + ABSENT), filled_at: now, ..Fill::default() }, &fence);
}

/// The record of the key.
fn record(keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Option<Record> {
    let entry = keyspace.peek(&key.in_database(KEPT))?;
    let forebay_store::ValueRef::String(text) = entry.value() else { return None };
    Record::decode(Bytes::from(text.to_vec()))
}
