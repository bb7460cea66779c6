//! The disk of a machine. Its temporary directory plays the page cache, and the synced content is
//! in memory. As on ext4, a sync of any file also saves the names in its directory.

#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use forebay_cluster::files;
use forebay_cluster::membership::LOG_FILE;

use crate::system::now;

thread_local! {
    /// The files of each directory, by their inodes.
    static SYNCED: RefCell<BTreeMap<PathBuf, BTreeMap<u64, SyncedFile>>> = const { RefCell::new(BTreeMap::new()) };
    /// The disk of the machine that runs. `None` while the simulator itself uses files.
    static PRESENT: Cell<Option<&'static DiskFaults>> = const { Cell::new(None) };
}

/// The faults of a machine's disk, each with its end.
#[derive(Default)]
pub(crate) struct DiskFaults {
    /// All writes fail, as on a full disk that copies on write.
    pub(crate) full_until: Cell<Duration>,
    /// The same, except for the Raft log, which has its reserve.
    pub(crate) nearly_full_until: Cell<Duration>,
    pub(crate) hangs_until: Cell<Duration>,
    pub(crate) writes_fail_until: Cell<Duration>,
    pub(crate) syncs_fail_until: Cell<Duration>,
    pub(crate) failing_read: Cell<Option<FailingRead>>,
    /// The last time at which a call has failed.
    pub(crate) failed_at: Cell<Option<Duration>>,
}

/// One read that fails, if it comes in time.
#[derive(Clone, Copy)]
pub(crate) struct FailingRead {
    /// The start of the file's name.
    pub(crate) file: &'static str,
    /// The reads of such files that succeed before it.
    pub(crate) after: u32,
    pub(crate) until: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    Read,
    Write,
    Sync,
}

struct SyncedFile {
    path: PathBuf,
    content: Vec<u8>,
    /// Keeps another file from getting the inode.
    _open: File,
}

/// The part of a disk that a crash leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Remains {
    Nothing,
    Synced,
    /// The append-only log also keeps some of its later bytes, not always the first ones.
    Torn,
    Written,
}

impl DiskFaults {
    /// True while a node could not start.
    pub(crate) fn refuses_writes(&self) -> bool {
        now() < self.full_until.get().max(self.writes_fail_until.get()).max(self.syncs_fail_until.get())
    }

    /// Lets the calls of `work` meet these faults.
    pub(crate) fn apply_to(&'static self, work: impl FnOnce()) {
        PRESENT.set(Some(self));
        work();
        PRESENT.set(None);
    }

    fn error_of(&self, call: Call, descriptor: i32) -> Option<i32> {
        let lasts = |until: &Cell<Duration>| now() < until.get();
        let error = match call {
            Call::Read if self.fails_read(descriptor) => libc::EIO,
            Call::Write if lasts(&self.full_until) => libc::ENOSPC,
            Call::Write if lasts(&self.nearly_full_until) && name_of(descriptor)? != LOG_FILE => libc::ENOSPC,
            Call::Write if lasts(&self.writes_fail_until) => libc::EIO,
            Call::Sync if lasts(&self.syncs_fail_until) => libc::EIO,
            _ => return None,
        };
        self.failed_at.set(Some(now()));
        Some(error)
    }

    fn fails_read(&self, descriptor: i32) -> bool {
        let is_due =
            |read: &FailingRead| now() < read.until && name_of(descriptor).is_some_and(|it| it.starts_with(read.file));
        let Some(read) = self.failing_read.get().filter(is_due) else { return false };
        self.failing_read.set(read.after.checked_sub(1).map(|after| FailingRead { after, ..read }));
        read.after == 0
    }
}

/// The `errno` with which a call of the present machine fails.
pub(crate) fn error_of(call: Call, descriptor: i32) -> Option<i32> {
    PRESENT.get().filter(|_| descriptor > libc::STDERR_FILENO)?.error_of(call, descriptor)
}

fn name_of(descriptor: i32) -> Option<String> {
    Some(fs::read_link(format!("/proc/self/fd/{descriptor}")).ok()?.file_name()?.to_str()?.to_owned())
}

pub(crate) fn sync(descriptor: i32) -> io::Result<()> {
    let faults = PRESENT.take();
    let copied = copy_to_memory(descriptor);
    PRESENT.set(faults);
    copied
}

fn copy_to_memory(descriptor: i32) -> io::Result<()> {
    let synced = fs::read_link(format!("/proc/self/fd/{descriptor}"))?;
    let directory = synced.parent().filter(|_| !synced.is_dir()).unwrap_or(&synced);
    SYNCED.with_borrow_mut(|disks| {
        let files = disks.entry(directory.to_owned()).or_default();
        let mut former = std::mem::take(files);
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            let open = File::open(&path)?;
            let inode = open.metadata()?.ino();
            let kept = former.remove(&inode).map(|file| file.content).unwrap_or_default();
            let content = if path == synced { fs::read(&path)? } else { kept };
            files.insert(inode, SyncedFile { path, content, _open: open });
        }
        Ok(())
    })
}

/// Calls `end`, which drops a process. The writes of its destructors are undone.
pub(crate) fn crash(directory: &Path, remains: Remains, end: impl FnOnce()) -> io::Result<()> {
    files::create_directory(directory)?;
    let directory = directory.canonicalize()?;
    let synced = SYNCED.with_borrow_mut(|disks| disks.remove(&directory)).unwrap_or_default();
    let read = |path: PathBuf| fs::read(&path).map(|content| (path, content));
    let kept = match remains {
        Remains::Nothing => Vec::new(),
        Remains::Synced => synced.into_values().map(|file| (file.path, file.content)).collect(),
        Remains::Torn => synced.into_values().map(|file| (file.path.clone(), torn(file))).collect(),
        Remains::Written => fs::read_dir(&directory)?.map(|entry| read(entry?.path())).collect::<io::Result<_>>()?,
    };
    end();
    SYNCED.with_borrow_mut(|disks| disks.remove(&directory));
    fs::remove_dir_all(&directory)?;
    files::create_directory(&directory)?;
    kept.iter().try_for_each(|(path, content)| files::store(path, content))
}

fn torn(SyncedFile { path, mut content, .. }: SyncedFile) -> Vec<u8> {
    let is_segment = path.extension().and_then(|it| it.to_str()).is_some_and(|it| it.parse::<u64>().is_ok());
    let written = fs::read(&path).ok().filter(|written| is_segment && written.starts_with(&content));
    if let Some(unsynced) = written.as_ref().map(|written| &written[content.len()..]).filter(|it| !it.is_empty()) {
        let end = rand::random_range(0..=unsynced.len());
        let hole = if rand::random_bool(0.3) { rand::random_range(0..=end) } else { 0 };
        content.extend(std::iter::repeat_n(0, hole).chain(unsynced[hole..end].iter().copied()));
    }
    content
}
