//! The file that stores what Raft must never lose: the node's number, its vote, the log and the
//! last snapshot. It is a database of redb, an embedded key-value store.
//!
//! Every value has a checksum, and redb checks its own pages when the file is opened. So an altered
//! file is refused instead of being misread.
//!
//! If the last commit is damaged, redb takes it for one that a crash has interrupted, and silently
//! returns to the commit before. Raft must not forget a vote or an entry in this way. So the file
//! counts its commits, and is refused if it has fewer than its [`LengthMark`] says.
//!
//! The file keeps room behind its end, so that Raft goes on when other files have filled the disk.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::ops::Bound::Unbounded;
use std::path::{Path, PathBuf};
use std::time::Instant;

use openraft::entry::RaftEntry;
use redb::backends::{FileBackend, InMemoryBackend};
use redb::{
    Builder, Database, DatabaseError, ReadableDatabase, ReadableTable, StorageBackend, StorageError, TableDefinition,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::raft::{Entry, LogId, SnapshotMeta, Vote};
use crate::files::{self, LengthMark, Level, ReadError, SlowWrites};
use crate::slots::NodeNumber;
use crate::state::ClusterId;
use crate::topology::NodeId;

/// The file's name in the data directory.
pub const FILE: &str = "raft.redb";

/// Log entries by index.
const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
/// All other values, by [`Item::name`].
const ITEMS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("items");
/// The version of this file layout.
const LAYOUT: u32 = 1;
/// The size of redb's page cache. A small cache suffices, because the content of the file is also
/// kept in memory.
const PAGE_CACHE: usize = 1 << 20;
/// The room that the file keeps beyond twice its size, in bytes. redb grows a file by doubling it.
const RESERVE: u64 = 4 << 20;
/// The length of a checksum in bytes.
const SEAL: usize = size_of::<u64>();

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error("{path} is in use by another Forebay process\n  hint: every node needs a --data-dir of its own")]
    InUse { path: String },
    #[error(
        "{path} is damaged ({problem}), and no readable {FILE}.summary names this node's cluster and users\n  hint: nothing was \
         removed. If the cluster has other nodes, move the file away and start with --join: this node then receives \
         everything from them. If this is the only node, move the file away, repeat your last `forebay groups apply`, \
         and start with --aclfile if you had users, because they are lost. \
         Do not restore a backup of the file: it lacks later votes and entries that this node has confirmed"
    )]
    Damaged { path: String, problem: String },
    #[error(
        "{path} is not a Raft log of this release of Forebay ({problem})\n  hint: nothing was removed. Install the \
         release that has written the file, or set --data-dir to an empty directory to join as a new node"
    )]
    OtherRelease { path: String, problem: String },
    #[error("{path}: {problem}\n  hint: the data directory must be writable, and its disk must have room")]
    Io { path: String, problem: String },
    #[error("{path}: {problem}\n  hint: make room on its disk")]
    Full { path: String, problem: String },
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Why the content of a file cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unreadable {
    #[error("{0}")]
    Damaged(String),
    /// The checksum is right, so another release has written the content.
    #[error("{0}")]
    OtherRelease(String),
    /// The disk has failed, so the content is unknown.
    #[error("{0}")]
    Io(String),
}

/// This node's identity in its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) cluster: ClusterId,
    pub(super) number: NodeNumber,
    pub(super) id: NodeId,
    /// Only if this node forms the cluster: the number of nodes that store each slot. With it, the
    /// node can complete the forming after a crash.
    pub(super) founder: Option<u8>,
}

/// A snapshot as it is stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct StoredSnapshot {
    pub(super) meta: SnapshotMeta,
    pub(super) state: Vec<u8>,
}

/// The content of the file.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) identity: Option<Identity>,
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    /// The last entry that was removed because a snapshot includes it.
    pub(super) purged: Option<LogId>,
    pub(super) snapshot: Option<StoredSnapshot>,
    pub(super) entries: BTreeMap<u64, Entry>,
}

/// The values outside the log, each of which exists once.
#[derive(Clone, Copy, Debug)]
pub(super) enum Item {
    Layout,
    Identity,
    Vote,
    Committed,
    Purged,
    Snapshot,
    /// The file's random id, and the number of its commits. Earlier releases neither read nor
    /// change it.
    Commits,
}

impl Item {
    /// The value's key in the file. Existing files have these keys, so they must not change.
    fn name(self) -> &'static str {
        match self {
            Item::Layout => "layout",
            Item::Identity => "seat",
            Item::Vote => "vote",
            Item::Committed => "committed",
            Item::Purged => "purged",
            Item::Snapshot => "snapshot",
            Item::Commits => "commits",
        }
    }
}

/// One change of the file.
#[derive(Debug)]
pub(super) enum Edit {
    Put(Item, Vec<u8>),
    Append(u64, Vec<u8>),
    /// Removes this entry and all later ones.
    CutFrom(u64),
    /// Removes this entry and all earlier ones.
    CutThrough(u64),
}

impl Edit {
    pub(super) fn put(item: Item, value: &impl Serialize) -> Edit {
        Edit::Put(item, seal(value))
    }

    pub(super) fn append(entry: &Entry) -> Edit {
        Edit::Append(entry.log_id().index, seal(entry))
    }
}

/// The open file, or a database in memory in its place.
pub(super) struct Disk {
    /// `None` after [`Disk::close`], and after a failed write.
    database: Option<Database>,
    /// `None` for a database in memory.
    file: Option<PathBuf>,
    /// The size of the file when its reserve was allocated.
    reserved_at: Option<u64>,
    /// The file's path, for messages.
    path: String,
    commits: Level,
    /// `None` for a database in memory.
    length_mark: Option<LengthMark>,
    slow_writes: SlowWrites,
}

impl Disk {
    /// Opens or creates the file in `directory`. Without a directory, the data is in memory.
    /// Blocks.
    pub(super) fn open(directory: Option<&Path>) -> Result<(Disk, Contents), DiskError> {
        let Some(path) = directory.map(|directory| directory.join(FILE)) else {
            let name = "the Raft log in memory".to_owned();
            let database = builder().create_with_backend(InMemoryBackend::new());
            return Disk::of(database.map_err(|error| why_not_opened(&name, error))?, name);
        };
        // redb follows some numbers of the file before it has compared their checksum.
        std::panic::catch_unwind(|| Disk::open_file(&path)).unwrap_or_else(|_| {
            Err(DiskError::Damaged { path: path.display().to_string(), problem: "redb cannot read it".to_owned() })
        })
    }

    fn open_file(path: &Path) -> Result<(Disk, Contents), DiskError> {
        let name = path.display().to_string();
        let (mut disk, contents) = Disk::of(open_database(path)?, name)?;
        let (length_mark, level) = LengthMark::open(path)?;
        if level.file == disk.commits.file && level.reached > disk.commits.reached {
            let (found, written) = (disk.commits.reached, level.reached);
            return Err(disk.damage(format!("it has only {found} of the {written} commits that were written")));
        }
        (disk.length_mark, disk.file) = (Some(length_mark), Some(path.to_owned()));
        disk.reserve();
        Ok((disk, contents))
    }

    fn of(database: Database, path: String) -> Result<(Disk, Contents), DiskError> {
        let commits = Level { file: rand::random(), reached: 0 };
        let slow_writes = SlowWrites::default();
        let (database, file, reserved_at, length_mark) = (Some(database), None, None, None);
        let mut disk = Disk { database, file, reserved_at, path, commits, length_mark, slow_writes };
        let contents = disk.load()?;
        Ok((disk, contents))
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// Applies all changes in one transaction, and returns when they are on the disk. Blocks. After
    /// an error, the same changes can be written again if [`Self::can_reopen`], with further ones behind them.
    pub(super) fn write(&mut self, edits: &[Edit]) -> Result<(), DiskError> {
        if let (None, Some(file)) = (&self.database, &self.file) {
            self.database = Some(open_database(file)?);
        }
        let database = self.database.as_ref().ok_or_else(|| self.failure("the file is closed"))?;
        let (commits, began) = (Level { reached: self.commits.reached + 1, ..self.commits }, Instant::now());
        let count = Edit::put(Item::Commits, &(commits.file, commits.reached));
        let written = (|| -> Result<(), redb::Error> {
            let transaction = database.begin_write()?;
            {
                let mut log = transaction.open_table(LOG)?;
                let mut items = transaction.open_table(ITEMS)?;
                for edit in edits.iter().chain([&count]) {
                    match edit {
                        Edit::Put(item, value) => drop(items.insert(item.name(), value.as_slice())?),
                        Edit::Append(index, value) => drop(log.insert(*index, value.as_slice())?),
                        Edit::CutFrom(first) => log.retain_in(*first.., |_, _| false)?,
                        Edit::CutThrough(last) => log.retain_in(..=*last, |_, _| false)?,
                    }
                }
            }
            transaction.commit()?;
            Ok(())
        })();
        if let Err(error) = written {
            if self.can_reopen() {
                // After an error, redb refuses all writes until the file is opened again.
                self.database = None;
                self.database = self.file.as_deref().and_then(|file| open_database(file).ok());
            }
            return Err(match error {
                redb::Error::Io(error) => io_error(self.path.clone(), &error),
                error => self.failure(error),
            });
        }
        self.reserve();
        self.slow_writes.note(&self.path, began);
        self.commits = commits;
        if let Some(length_mark) = &mut self.length_mark {
            length_mark.raise(commits);
        }
        Ok(())
    }

    /// False for a database in memory, and after [`Self::close`].
    pub(super) fn can_reopen(&self) -> bool {
        self.file.is_some()
    }

    /// Closes the file, so that it can be opened again.
    pub(super) fn close(&mut self) {
        (self.database, self.file) = (None, None);
    }

    /// Allocates the reserve again if the file's size has changed. After a failure, the node goes on
    /// without one.
    fn reserve(&mut self) {
        let Some(path) = self.file.as_ref().filter(|_| cfg!(target_os = "linux")) else { return };
        let size = std::fs::metadata(path).map(|metadata| metadata.len()).ok();
        if let Some(size) = size.filter(|size| self.reserved_at != Some(*size)) {
            let reserved = files::open(path).and_then(|file| files::preallocate(&file, 2 * size + RESERVE));
            self.reserved_at = (!reserved.is_err_and(|error| files::is_full(&error))).then_some(size);
        }
    }

    fn load(&mut self) -> Result<Contents, DiskError> {
        // A new file has no tables yet.
        let is_new = {
            let database = self.database.as_ref().ok_or_else(|| self.failure("the file is closed"))?;
            let transaction = database.begin_read().map_err(|error| self.refusal(unreadable(error)))?;
            let tables = transaction.list_tables().map_err(|error| self.refusal(unreadable(error)))?;
            tables.count() == 0
        };
        if is_new {
            self.write(&[Edit::put(Item::Layout, &LAYOUT)])?;
        }
        let database = self.database.as_ref().ok_or_else(|| self.failure("the file is closed"))?;
        let (contents, commits) = read(database).map_err(|unreadable| self.refusal(unreadable))?;
        match commits {
            Some((file, reached)) => self.commits = Level { file, reached },
            // An earlier release has created the file. Its id must be in it before the first vote
            // or entry, or the loss of that commit would look like the file of that release.
            None => self.write(&[])?,
        }
        Ok(contents)
    }

    fn refusal(&self, unreadable: Unreadable) -> DiskError {
        match unreadable {
            Unreadable::Damaged(problem) => self.damage(problem),
            Unreadable::OtherRelease(problem) => DiskError::OtherRelease { path: self.path.clone(), problem },
            Unreadable::Io(problem) => self.failure(problem),
        }
    }

    fn damage(&self, problem: impl ToString) -> DiskError {
        DiskError::Damaged { path: self.path.clone(), problem: problem.to_string() }
    }

    fn failure(&self, problem: impl ToString) -> DiskError {
        DiskError::Io { path: self.path.clone(), problem: problem.to_string() }
    }
}

/// The content of the file, and its [`Item::Commits`].
fn read(database: &Database) -> Result<(Contents, Option<(u64, u64)>), Unreadable> {
    let transaction = database.begin_read().map_err(unreadable)?;
    let items = transaction.open_table(ITEMS).map_err(unreadable)?;
    match item::<u32>(&items, Item::Layout)? {
        Some(LAYOUT) => {}
        Some(other) => return Err(Unreadable::OtherRelease(format!("its layout version is {other}, not {LAYOUT}"))),
        None => return Err(damaged("it has no layout version")),
    }
    let log = transaction.open_table(LOG).map_err(unreadable)?;
    let mut entries: BTreeMap<u64, Entry> = BTreeMap::new();
    for pair in log.iter().map_err(unreadable)? {
        let (index, value) = pair.map_err(unreadable)?;
        let index = index.value();
        let entry: Entry = unseal(value.value())?;
        if entry.index() != index || entries.last_key_value().is_some_and(|(last, _)| last + 1 != index) {
            return Err(damaged(format!("entry {index} is out of place")));
        }
        entries.insert(index, entry);
    }
    let contents = Contents {
        identity: item(&items, Item::Identity)?,
        vote: item(&items, Item::Vote)?,
        committed: item(&items, Item::Committed)?,
        purged: item(&items, Item::Purged)?,
        snapshot: item(&items, Item::Snapshot)?,
        entries,
    };
    Ok((contents, item(&items, Item::Commits)?))
}

/// True if a process has the log in `directory` open. redb locks byte ranges, which `flock` misses.
pub fn log_is_in_use(directory: &Path) -> bool {
    // An exclusive lock needs a file that is open for writing. Closing the file releases the lock.
    let file = File::options().write(true).open(directory.join(FILE));
    file.is_ok_and(|file| matches!(FileBackend::new(file).try_lock_range(Unbounded, Unbounded), Ok(false)))
}

fn open_database(path: &Path) -> Result<Database, DiskError> {
    let name = path.display().to_string();
    let file = files::open(path).map_err(|error| io_error(name.clone(), &error))?;
    let database = builder().create_with_backend(FileBackend::new(file));
    database.map_err(|error| why_not_opened(&name, error))
}

fn io_error(path: String, error: &std::io::Error) -> DiskError {
    let problem = error.to_string();
    if files::is_full(error) { DiskError::Full { path, problem } } else { DiskError::Io { path, problem } }
}

fn builder() -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(PAGE_CACHE).set_check_integrity_on_open(true);
    builder
}

fn why_not_opened(path: &str, error: DatabaseError) -> DiskError {
    let path = path.to_owned();
    match error {
        DatabaseError::DatabaseAlreadyOpen | DatabaseError::LockProtocolMismatch => DiskError::InUse { path },
        // redb reports a file without its magic number as invalid data, and a page beyond the end of
        // the file as an unexpected end.
        DatabaseError::Storage(StorageError::Io(error))
            if !matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) =>
        {
            io_error(path, &error)
        }
        DatabaseError::Storage(
            error @ (StorageError::Backend(_) | StorageError::Unsupported | StorageError::PreviousIo),
        ) => DiskError::Io { path, problem: error.to_string() },
        error => DiskError::Damaged { path, problem: error.to_string() },
    }
}

fn item<T: DeserializeOwned>(
    items: &impl ReadableTable<&'static str, &'static [u8]>,
    item: Item,
) -> Result<Option<T>, Unreadable> {
    let value = items.get(item.name()).map_err(unreadable)?;
    value.map(|value| unseal(value.value())).transpose()
}

pub(super) fn seal(value: &impl Serialize) -> Vec<u8> {
    let encoded = super::wire::encode(value);
    let mut sealed = Vec::with_capacity(SEAL + encoded.len());
    sealed.extend_from_slice(&xxh3_64(&encoded).to_le_bytes());
    sealed.extend_from_slice(&encoded);
    sealed
}

pub(super) fn unseal<T: DeserializeOwned>(sealed: &[u8]) -> Result<T, Unreadable> {
    let (checksum, encoded) = sealed.split_first_chunk::<SEAL>().ok_or_else(|| damaged("a value is too short"))?;
    if u64::from_le_bytes(*checksum) != xxh3_64(encoded) {
        return Err(damaged("a checksum is wrong"));
    }
    postcard::from_bytes(encoded).map_err(|error| Unreadable::OtherRelease(error.to_string()))
}

/// An error of redb is damage, unless the system has failed to read a page.
fn unreadable(error: impl Into<redb::Error>) -> Unreadable {
    match error.into() {
        redb::Error::Io(error) if error.raw_os_error().is_some() => Unreadable::Io(error.to_string()),
        error @ redb::Error::PreviousIo => Unreadable::Io(error.to_string()),
        error => damaged(error),
    }
}

fn damaged(problem: impl ToString) -> Unreadable {
    Unreadable::Damaged(problem.to_string())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use std::fs;
    use std::io;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    /// Storage whose writes can fail.
    #[derive(Debug)]
    struct Failing {
        kept: InMemoryBackend,
        is_broken: Arc<AtomicBool>,
    }

    impl Failing {
        fn check(&self) -> io::Result<()> {
            if self.is_broken.load(Ordering::Relaxed) { Err(io::ErrorKind::ReadOnlyFilesystem.into()) } else { Ok(()) }
        }
    }

    impl StorageBackend for Failing {
        fn len(&self) -> Result<u64, redb::BackendError> {
            self.kept.len()
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
            self.kept.read(offset, out)
        }

        fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
            self.check()?;
            self.kept.set_len(len)
        }

        fn sync_data(&self) -> Result<(), redb::BackendError> {
            Ok(self.check()?)
        }

        fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
            self.check()?;
            self.kept.write(offset, data)
        }
    }

    /// A disk, and the switch that makes its writes fail.
    pub(in super::super) fn failing() -> (Disk, Arc<AtomicBool>) {
        let is_broken = Arc::new(AtomicBool::new(false));
        let backend = Failing { kept: InMemoryBackend::new(), is_broken: Arc::clone(&is_broken) };
        let database = builder().create_with_backend(backend).expect("there is room");
        (Disk::of(database, "/data/raft.redb".to_owned()).expect("a new one").0, is_broken)
    }

    fn identity() -> Identity {
        Identity { cluster: ClusterId([7; 16]), number: NodeNumber(3), id: NodeId::from_bytes([1; 20]), founder: None }
    }

    #[test]
    fn written_values_are_there_after_reopening() {
        let directory = tempfile::tempdir().expect("a directory");
        let (mut disk, empty) = Disk::open(Some(directory.path())).expect("a new file");
        assert!(empty.identity.is_none() && empty.entries.is_empty());
        disk.write(&[Edit::put(Item::Identity, &identity())]).expect("room");
        drop(disk);
        let (_, contents) = Disk::open(Some(directory.path())).expect("our file");
        assert_eq!(contents.identity, Some(identity()));
    }

    #[test]
    fn a_file_that_is_open_already_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let (_first, _) = Disk::open(Some(directory.path())).expect("a new file");
        let refused = Disk::open(Some(directory.path())).err().expect("it is in use");
        assert!(matches!(refused, DiskError::InUse { .. }), "{refused}");
    }

    #[test]
    fn a_file_of_another_program_is_refused_and_left_unchanged() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join(FILE);
        let content = b"This is no database, but somebody may need it. ".repeat(300);
        fs::write(&path, &content).expect("a file");
        let refused = Disk::open(Some(directory.path())).err().expect("no database");
        assert!(matches!(refused, DiskError::Damaged { .. }), "{refused}");
        assert!(refused.to_string().contains(path.to_str().expect("a plain path")), "{refused}");
        assert_eq!(fs::read(&path).expect("still there"), content);
    }

    #[test]
    fn altered_content_is_detected() {
        let directory = tempfile::tempdir().expect("a directory");
        let (mut disk, _) = Disk::open(Some(directory.path())).expect("a new file");
        disk.write(&[Edit::put(Item::Identity, &identity())]).expect("room");
        drop(disk);
        let path = directory.path().join(FILE);
        let whole = fs::read(&path).expect("the file");
        let id = identity().id.as_str().as_bytes().to_vec();
        let at = whole.windows(id.len()).position(|window| window == id).expect("the id stands in the file as it is");
        let mut altered = whole;
        altered[at] ^= 1;
        fs::write(&path, altered).expect("a file");
        let refused = Disk::open(Some(directory.path())).err().expect("damaged");
        assert!(matches!(refused, DiskError::Damaged { .. }), "{refused}");
    }

    /// The content of the file and of its length mark after a crash, with the vote of term 9 as the
    /// last commit.
    fn crashed(directory: &Path) -> [Vec<u8>; 2] {
        let (mut disk, _) = Disk::open(Some(directory)).expect("a new file");
        disk.write(&[Edit::put(Item::Identity, &identity())]).expect("room");
        for term in 1..=9 {
            disk.write(&[Edit::put(Item::Vote, &Vote::new(term, 2))]).expect("room");
        }
        let path = directory.join(FILE);
        [path.clone(), LengthMark::path_of(&path)].map(|path| fs::read(path).expect("a file"))
    }

    /// Opens a damaged copy of the file. Returns true if it is refused.
    fn is_refused_or_complete(content: &[u8], length_mark: &[u8], damage: &str) -> bool {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join(FILE);
        fs::write(&path, content).and_then(|()| fs::write(LengthMark::path_of(&path), length_mark)).expect("room");
        match Disk::open(Some(directory.path())) {
            Ok((_, contents)) => assert_eq!(contents.vote, Some(Vote::new(9, 2)), "{damage}"),
            Err(DiskError::Damaged { .. }) => return true,
            Err(error) => panic!("{damage}: {error}"),
        }
        false
    }

    #[test]
    fn a_damaged_last_commit_is_not_rolled_back_silently() {
        let directory = tempfile::tempdir().expect("a directory");
        let [mut content, length_mark] = crashed(directory.path());
        let vote = seal(&Vote::new(9, 2));
        let at = content.windows(vote.len()).position(|window| window == vote).expect("the vote is in the file");
        content[at] ^= 1;
        assert!(is_refused_or_complete(&content, &length_mark, "the last vote"));
    }

    #[test]
    #[ignore = "takes minutes: run it by make show-disks"]
    fn no_flipped_bit_and_no_cut_changes_the_content() {
        const PAGE: usize = 4096;
        /// redb's header, and the two slots that name its last commits.
        const HEADER: usize = 320;
        let directory = tempfile::tempdir().expect("a directory");
        let [whole, length_mark] = crashed(directory.path());
        let pages = (PAGE..whole.len()).step_by(PAGE).filter(|at| whole[*at] != 0);
        let header = (0..32 * 8).chain((32 * 8..HEADER * 8).step_by(9));
        let (mut tried, mut refused) = (0, 0);
        for bit in header.chain(pages.clone().flat_map(|at| (at * 8..(at + 64) * 8).step_by(7))) {
            let mut content = whole.clone();
            content[bit / 8] ^= 1 << (bit % 8);
            refused += usize::from(is_refused_or_complete(&content, &length_mark, &format!("bit {bit}")));
            tried += 1;
        }
        for length in pages.chain([1, 100, HEADER, whole.len() - PAGE, whole.len() - 1]) {
            refused += usize::from(is_refused_or_complete(&whole[..length], &length_mark, &format!("{length} bytes")));
            tried += 1;
        }
        println!("{refused} of {tried} damaged logs are refused, and the others are complete");
    }

    #[test]
    fn a_log_of_a_later_layout_does_not_count_as_damaged() {
        let directory = tempfile::tempdir().expect("a directory");
        let (mut disk, _) = Disk::open(Some(directory.path())).expect("a new file");
        disk.write(&[Edit::put(Item::Layout, &(LAYOUT + 1))]).expect("room");
        drop(disk);
        let refused = Disk::open(Some(directory.path())).err().expect("another layout");
        assert!(matches!(refused, DiskError::OtherRelease { .. }), "{refused}");
    }

    #[test]
    fn a_wrong_checksum_is_refused() {
        let mut sealed = seal(&identity());
        assert_eq!(unseal::<Identity>(&sealed), Ok(identity()));
        *sealed.last_mut().expect("not empty") ^= 1;
        assert!(unseal::<Identity>(&sealed).is_err());
        assert!(unseal::<Identity>(&sealed[..3]).is_err());
    }
}
