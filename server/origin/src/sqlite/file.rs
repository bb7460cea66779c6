//! Notices that another file has taken the path of a database. SQLite would keep using the old one.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The file that a connection has open.
#[derive(Debug)]
pub struct OpenFile {
    path: PathBuf,
    /// Device and inode. The system does not reuse them while the file is open.
    identity: Option<(u64, u64)>,
}

impl OpenFile {
    /// Call it before connecting. A replacement in between then costs one more connection, instead
    /// of going unnoticed.
    pub fn at(path: &Path) -> OpenFile {
        OpenFile { path: path.to_owned(), identity: identity(path) }
    }

    /// True if the path leads to another file now.
    pub fn is_replaced(&self) -> bool {
        identity(&self.path).is_some_and(|now| Some(now) != self.identity)
    }
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    std::fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}
