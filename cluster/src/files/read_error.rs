//! Tells a disk that fails to read a file from a file whose content is damaged.
//!
//! Damage is final, so a node goes on without the damaged part. A read error may pass, and says nothing
//! about the content. So a node that gets one does not start, and leaves the file as it is.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The system could not read a file of the data directory.
#[derive(Debug, thiserror::Error)]
#[error(
    "{path} cannot be read: {source}\n  hint: the file was left as it is, because its content may be intact. Check the \
     disk and the file's permissions, and start the node again"
)]
pub struct ReadError {
    pub path: PathBuf,
    pub source: io::Error,
}

impl ReadError {
    /// For `map_err`.
    pub fn of(path: &Path) -> impl FnOnce(io::Error) -> ReadError {
        move |source| ReadError { path: path.to_owned(), source }
    }
}

/// True if the disk has failed. False for a file that is missing, forbidden or without room.
pub fn is_disk_error(error: &io::Error) -> bool {
    let is_refusal =
        matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem);
    error.raw_os_error().is_some() && !is_refusal && !super::is_full(error)
}

/// Reads a file that a node can do without. `None` if it is missing or forbidden.
///
/// # Errors
/// When the disk fails.
pub fn read_optional(path: &Path) -> Result<Option<Vec<u8>>, ReadError> {
    match std::fs::read(path) {
        Err(error) if is_disk_error(&error) => Err(ReadError::of(path)(error)),
        read => Ok(read.ok()),
    }
}
