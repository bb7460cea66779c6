//! The disk of a machine. Its temporary directory plays the page cache, and the synced content is
//! in memory. As on ext4, a sync of any file also saves the names in its directory.

#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use forebay_cluster::files;

thread_local! {
    /// The files of each directory, by their inodes.
    static SYNCED: RefCell<BTreeMap<PathBuf, BTreeMap<u64, SyncedFile>>> = const { RefCell::new(BTreeMap::new()) };
    /// True while the present machine's disk refuses all writes, as a full one does if it copies on write.
    pub(crate) static IS_FULL: Cell<bool> = const { Cell::new(false) };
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

pub(crate) fn sync(descriptor: i32) -> io::Result<()> {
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
