//! Writes the snapshot file. This blocks, so it runs on a thread of its own.

use std::fs::File;
use std::io;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use forebay_cluster::state::Position;
use forebay_cluster::{SLOT_COUNT, files};
use forebay_origin::Groups;
use forebay_rdb::{Checksum, RdbVersion, write};
use forebay_store::{SavedEntry, StoreSnapshot};

use super::head::FOREIGN;
use super::names::Names;
use super::{FileHead, LogStart, Snapshots, belongs_to_the_database, names};
use crate::base::guards::Guard;
use crate::base::memory;
use crate::redis::scripts;
use crate::replication::SlotRole;
use crate::replication::aof::Rotation;

/// The buffer is written when it has this many bytes.
const BUFFER: usize = 128 << 10;

/// The file is synced after each so many bytes. One sync of everything would delay those of the Raft
/// log and the journal.
const SYNC_EVERY: usize = 8 << 20;

/// The copies that writes leave for a save may take this share of the used memory, but at least
/// [`LEAST_COPIES`] bytes.
const COPIES_SHARE: u64 = 10;
const LEAST_COPIES: u64 = 16 << 20;

/// The conditions of a save.
#[derive(Clone, Copy)]
pub struct SaveTerms {
    /// The file stays if nothing has changed.
    pub skips_unchanged: bool,
    /// The save fails if it would drop a slot from the file that this node is being sent again.
    pub keeps_all_slots: bool,
}

/// The result of a save.
pub enum Saved {
    Written {
        keys: u64,
        bytes: u64,
        /// The store's count of changes at the start.
        changes: u64,
    },
    /// The file has all data of this node already.
    Unchanged,
}

/// The reason why no snapshot was saved. The former file is then unchanged.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    #[error("this node has no data directory: start it with --data-dir")]
    NoDirectory,
    #[error("this node lacks slots that it is about to get: try again when the cluster has settled")]
    Incomplete,
    #[error("clients wrote faster than the disk, and the copies took a tenth of the memory: use a faster disk")]
    Overrun,
    #[error("the node is shutting down")]
    Cancelled,
    #[error("the save has failed with an internal error: see the log")]
    Internal,
    #[error("the file cannot be written: {0}")]
    Io(#[from] io::Error),
}

/// Replaces the file by a snapshot of this moment.
///
/// # Errors
/// See [`SaveError`].
pub fn save(snapshots: &Snapshots, terms: SaveTerms) -> Result<Saved, SaveError> {
    let path = snapshots.path.as_deref().ok_or(SaveError::NoDirectory)?;
    let _alone = snapshots.in_use.lock();
    let saved = forebay_tasks::catch("save", || save_to(snapshots, path, terms));
    snapshots.note_step(None);
    saved.unwrap_or(Err(SaveError::Internal))
}

fn save_to(snapshots: &Snapshots, path: &Path, terms: SaveTerms) -> Result<Saved, SaveError> {
    let former = snapshots.file.lock().clone();
    let log = former.as_ref().and_then(|former| former.log).filter(|_| snapshots.active_log().is_some());
    if terms.skips_unchanged
        && former.as_deref() == Some(&FileHead { log, ..head(snapshots) })
        && !snapshots.core.store.has_changed_since_snapshot()
    {
        return Ok(Saved::Unchanged);
    }
    let (limit, changes) = ((memory::used() / COPIES_SHARE).max(LEAST_COPIES), snapshots.core.store.counters().changes);
    snapshots.note_step(Some(snapshots.core.clock.unix_millis()));
    let now = snapshots.core.time_of_replicas(snapshots.core.clock.unix_millis());
    let (snapshot, begun) =
        snapshots.core.store.snapshot(now, limit as usize, || begin(snapshots, former.as_deref(), terms));
    let Some((mut head, rotation)) = begun? else { return Ok(Saved::Unchanged) };
    head.log = rotation.map(|rotation| LogStart { segment: rotation.segment, saved_at: now });
    let (keys, bytes) = write_file(snapshots, path, snapshot, &head)?;
    *snapshots.file.lock() = Some(Arc::new(head));
    super::only_copy::update(snapshots);
    snapshots.log.iter().for_each(|log| log.note_snapshot(rotation, bytes));
    Ok(Saved::Written { keys, bytes, changes })
}

/// Fixes the slots of a snapshot and its place in the log, under the locks of all shards. `None` if the
/// node has no slots.
fn begin(
    snapshots: &Snapshots,
    former: Option<&FileHead>,
    terms: SaveTerms,
) -> Result<Option<(FileHead, Option<Rotation>)>, SaveError> {
    let head = head(snapshots);
    if lacks_slots(snapshots, &head, former, terms) {
        return Err(SaveError::Incomplete);
    }
    if !(0..SLOT_COUNT).any(|slot| head.has(slot)) {
        snapshots.active_log().into_iter().for_each(|log| log.note_nothing_to_save());
        return Ok(None);
    }
    let rotation = snapshots.core.member().and_then(|member| member.replication.rotate_aof(|slot| head.has(slot)));
    Ok(Some((head, rotation)))
}

impl Snapshots {
    /// False if a save would fail now, even one that need not keep all slots.
    pub fn can_save(&self) -> bool {
        let (former, terms) = (self.file.lock().clone(), SaveTerms { skips_unchanged: false, keeps_all_slots: false });
        !lacks_slots(self, &head(self), former.as_deref(), terms)
    }
}

/// The head of a snapshot of this moment.
fn head(snapshots: &Snapshots) -> FileHead {
    let libraries = scripts::encode(&snapshots.scripts.libraries.load());
    let Some(member) = snapshots.core.member() else {
        return FileHead { cluster: None, positions: vec![FOREIGN; SLOT_COUNT.into()], libraries, log: None };
    };
    let positions: Vec<Position> = (0..SLOT_COUNT).map(|slot| member.replication.exact_position(slot)).collect();
    FileHead { cluster: member.membership.cluster(), positions, libraries, log: None }
}

/// True if a file with this head would be worse than the former one, or could tear a transaction.
fn lacks_slots(snapshots: &Snapshots, head: &FileHead, former: Option<&FileHead>, terms: SaveTerms) -> bool {
    let Some(member) = snapshots.core.member() else { return false };
    let topology = snapshots.core.topology.load();
    // An owner's writes may be nowhere else, so it saves even a part of the slots.
    let needs_all = topology.is_together() && !(0..SLOT_COUNT).any(|slot| topology.is_here(slot));
    let is_behind = || (0..SLOT_COUNT).any(|slot| member.replication.is_behind(slot));
    if needs_all && is_behind() && snapshots.core.guards.has(Guard::CommitPoints) {
        return true;
    }
    (0..SLOT_COUNT).filter(|slot| !head.has(*slot)).any(|slot| {
        let is_assigned = member.replication.status(slot).0 != SlotRole::Away;
        let is_needed = topology.owner_of(slot).is_none() || is_assigned && terms.keeps_all_slots;
        is_needed && former.is_some_and(|former| snapshots.may_have(former, slot)) || is_assigned && needs_all
    })
}

/// Returns the numbers of keys and bytes.
fn write_file(
    snapshots: &Snapshots,
    path: &Path,
    mut snapshot: StoreSnapshot<'_>,
    head: &FileHead,
) -> Result<(u64, u64), SaveError> {
    let mut records = Records::begin(snapshots, head);
    let (_, bytes) = files::replace_with(path, |file| {
        let mut output = Output { snapshots, file, checksum: Checksum::default(), bytes: 0, unsynced: 0 };
        while let Some(unlocked) = snapshot.step(&mut |entry| records.add(entry)).map_err(|_| SaveError::Overrun)? {
            unlocked.try_for_each(|entry| records.add_in_pieces(entry, &mut output))?;
            output.take_if_full(&mut records.buffer)?;
            forebay_tasks::fail_point("save");
            if snapshots.is_cancelled.load(Relaxed) {
                return Err(SaveError::Cancelled);
            }
            // Without this, the system would more often take the CPU away while a shard is locked.
            std::thread::yield_now();
            snapshots.note_step(Some(snapshots.core.clock.unix_millis()));
        }
        drop(snapshot);
        write::aux(&mut records.buffer, names::FIELD, &std::mem::take(&mut records.names).encode());
        Ok(output.end(&mut records.buffer)?)
    })?;
    files::sync_directory_of(path)?;
    Ok((records.keys, bytes))
}

/// Turns entries into records.
struct Records<'h> {
    snapshots: &'h Snapshots,
    head: &'h FileHead,
    groups: Option<Arc<Groups>>,
    buffer: Vec<u8>,
    db: Option<u16>,
    keys: u64,
    names: Names,
}

impl<'h> Records<'h> {
    fn begin(snapshots: &'h Snapshots, head: &'h FileHead) -> Records<'h> {
        let mut buffer = Vec::with_capacity(2 * BUFFER);
        write::header(&mut buffer, RdbVersion::SNAPSHOT);
        super::head::write(head, &mut buffer);
        for library in &snapshots.scripts.libraries.load().all {
            write::function(&mut buffer, &library.source);
        }
        let groups = snapshots.cache.served_groups();
        Records { snapshots, head, groups, buffer, db: None, keys: 0, names: Names::default() }
    }

    fn add(&mut self, saved: SavedEntry<'_>) {
        if self.begin_key(saved) {
            write::entry(&mut self.buffer, RdbVersion::SNAPSHOT, saved.key(), &saved.entry());
        }
    }

    /// As [`Self::add`], but a large value passes through the buffer in pieces.
    fn add_in_pieces(&mut self, saved: SavedEntry<'_>, output: &mut Output<'_>) -> io::Result<()> {
        if !self.begin_key(saved) {
            return Ok(());
        }
        write::entry_in_pieces(&mut self.buffer, saved.key(), &saved.entry(), &mut |buffer| output.take_if_full(buffer))
    }

    /// True if the entry's value belongs in the file.
    fn begin_key(&mut self, saved: SavedEntry<'_>) -> bool {
        if !self.head.has(saved.slot) {
            return false;
        }
        let is_of_database =
            |groups: &Arc<Groups>| belongs_to_the_database(self.snapshots, groups, saved.db, saved.key());
        if saved.entry().fill().is_some() || self.groups.as_ref().is_some_and(is_of_database) {
            if !forebay_origin::is_query_key(saved.key()) {
                self.names.add(saved.key(), saved.rank());
            }
            return false;
        }
        if self.db.replace(saved.db) != Some(saved.db) {
            write::select_db(&mut self.buffer, saved.db);
        }
        self.keys += 1;
        true
    }
}

/// The new file.
struct Output<'f> {
    snapshots: &'f Snapshots,
    file: &'f mut File,
    checksum: Checksum,
    bytes: u64,
    unsynced: usize,
}

impl Output<'_> {
    fn take_if_full(&mut self, buffer: &mut Vec<u8>) -> io::Result<()> {
        if buffer.len() < BUFFER {
            return Ok(());
        }
        self.checksum.update(buffer);
        self.file.write_all(buffer)?;
        self.bytes += buffer.len() as u64;
        self.unsynced += buffer.len();
        buffer.clear();
        // A worker that waits for this CPU would otherwise get it only at the scheduler's next tick.
        std::thread::yield_now();
        if self.unsynced >= SYNC_EVERY {
            self.unsynced = 0;
            self.file.sync_data()?;
        }
        self.snapshots.note_step(Some(self.snapshots.core.clock.unix_millis()));
        Ok(())
    }

    /// Returns the length of the file.
    fn end(self, buffer: &mut Vec<u8>) -> io::Result<u64> {
        write::end(buffer, self.checksum);
        self.file.write_all(buffer)?;
        Ok(self.bytes + buffer.len() as u64)
    }
}
