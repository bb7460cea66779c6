//! Creates, replaces and keeps aside the files of the data directory. They contain keys, values and
//! SQL, so only their owner may use them, under any umask.

mod disk_wait;
mod length_mark;
mod read_error;

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

pub use self::disk_wait::{AwaitedWrite, DiskWait, HANGS_AFTER};
pub use self::length_mark::{LengthMark, Level};
pub use self::read_error::{ReadError, is_disk_error, read_optional};

pub const FILE_MODE: u32 = 0o600;
pub const DIRECTORY_MODE: u32 = 0o700;

/// Damaged content of the file `NAME` is kept as `NAME.damaged-TIME`, with the Unix time in
/// milliseconds.
pub const DAMAGED: &str = "damaged";

/// A write that takes longer than this is logged. A healthy disk needs some milliseconds, and a
/// Raft election starts after 150 to 300 ms.
const SLOW_WRITE_TIME: Duration = Duration::from_millis(250);

/// The least time between two warnings about slow writes of one file.
const BETWEEN_WARNINGS: Duration = Duration::from_secs(60);

/// Creates the directory and its missing parents. Directories that exist stay as they are.
///
/// # Errors
/// When a directory cannot be created.
pub fn create_directory(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().take_while(|path| !path.as_os_str().is_empty() && !path.is_dir());
    for directory in missing.collect::<Vec<_>>().into_iter().rev() {
        match DirBuilder::new().mode(DIRECTORY_MODE).create(directory) {
            // The umask may have removed rights of the owner. Some file systems have no modes.
            Ok(()) => drop(fs::set_permissions(directory, Permissions::from_mode(DIRECTORY_MODE))),
            // Another process has created it meanwhile.
            Err(_) if directory.is_dir() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Opens a file for reading and writing, and creates it if it is missing.
///
/// # Errors
/// When the file cannot be opened or created.
pub fn open(path: &Path) -> io::Result<File> {
    match options().open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => options().create(true).open(path).map(private),
        opened => opened,
    }
}

/// Replaces the file, and returns when the new one is on disk. A crash leaves either the former
/// file or the complete new one.
///
/// # Errors
/// When the file cannot be written.
pub fn store(path: &Path, content: &[u8]) -> io::Result<()> {
    replace(path, content)?;
    sync_directory_of(path)
}

/// As [`store`], and returns the open file. The caller must call [`sync_directory_of`].
///
/// # Errors
/// When the file cannot be written. The former file is then unchanged.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<File> {
    replace_with(path, |file| file.write_all(content)).map(|(file, ())| file)
}

/// As [`replace`], with the content that `write` writes. Also returns the result of `write`.
///
/// # Errors
/// As [`replace`], and when `write` fails.
pub fn replace_with<T, E: From<io::Error>>(
    path: &Path,
    write: impl FnOnce(&mut File) -> Result<T, E>,
) -> Result<(File, T), E> {
    let temporary = with_suffix(path, "new");
    // A crash may have left this file. In a shared directory, it could also be another user's link.
    let _missing = fs::remove_file(&temporary);
    let mut file = create_new(&temporary)?;
    let replaced = write(&mut file).and_then(|result| {
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        Ok(result)
    });
    replaced.map(|result| (file, result)).inspect_err(|_| drop(fs::remove_file(&temporary)))
}

/// Tries whether the disk takes `length` further bytes next to `path`. The file itself stays as it is.
///
/// # Errors
/// When the disk is full or fails.
pub fn probe(path: &Path, length: usize) -> io::Result<()> {
    let temporary = with_suffix(path, "new");
    let _missing = fs::remove_file(&temporary);
    let mut file = create_new(&temporary)?;
    file.write_all(&vec![0; length]).and_then(|()| file.sync_data()).and(fs::remove_file(&temporary))
}

/// Saves `parts` in a new file `NAME.LABEL-TIME` next to `path`, and returns its path.
///
/// # Errors
/// When the file cannot be written. No part of it is left then.
pub fn save_beside(path: &Path, label: &str, parts: &[impl AsRef<[u8]>]) -> io::Result<PathBuf> {
    let (aside, mut file) = create_beside(path, label)?;
    let written = parts.iter().try_for_each(|part| file.write_all(part.as_ref()));
    let saved = written.and_then(|()| file.sync_all()).and_then(|()| sync_directory_of(path));
    saved.inspect_err(|_| drop(fs::remove_file(&aside)))?;
    Ok(aside)
}

/// Renames a damaged file to `NAME.damaged-TIME`, and returns this path.
///
/// # Errors
/// When the directory cannot be changed.
pub fn move_aside(path: &Path) -> io::Result<PathBuf> {
    let (aside, _empty) = create_beside(path, DAMAGED)?;
    fs::rename(path, &aside).inspect_err(|_| drop(fs::remove_file(&aside)))?;
    sync_directory_of(path)?;
    Ok(aside)
}

/// Copies a damaged file to `NAME.damaged-TIME`.
///
/// # Errors
/// When the copy cannot be written. No part of it is left then.
pub fn copy_aside(path: &Path) -> io::Result<()> {
    let (aside, mut copy) = create_beside(path, DAMAGED)?;
    let copied = File::open(path).and_then(|mut file| io::copy(&mut file, &mut copy)).and_then(|_| copy.sync_all());
    copied.and_then(|()| sync_directory_of(path)).inspect_err(|_| drop(fs::remove_file(&aside)))
}

/// Renames all files `*.SUFFIX` in the directory of `file` to `*.SUFFIX-TIME`, with one time, so
/// that other files can take their names.
///
/// # Errors
/// When the directory cannot be read or changed.
pub fn date_files_beside(file: &Path, suffix: &str, is_ours: impl Fn(&str) -> bool) -> io::Result<()> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory_of(file))? {
        let entry = entry?;
        let is_named = |name: &str| is_ours(name) && name.rsplit('.').next() == Some(suffix);
        paths.extend(entry.file_name().to_str().is_some_and(is_named).then(|| entry.path()));
    }
    let dated = |path: &Path, time: u128| path.with_extension(format!("{suffix}-{time}"));
    let mut time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    while paths.iter().any(|path| dated(path, time).exists()) {
        time += 1;
    }
    paths.iter().try_for_each(|path| fs::rename(path, dated(path, time)))
}

/// Waits until the name of a new file is on disk.
///
/// # Errors
/// When the directory cannot be opened or synced.
pub fn sync_directory_of(file: &Path) -> io::Result<()> {
    File::open(directory_of(file))?.sync_all()
}

fn directory_of(file: &Path) -> &Path {
    file.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// True if a write has failed because the disk or the user's quota is full.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Allocates the blocks for the first `length` bytes of the file, and keeps its size. Writes there
/// then succeed on a full disk, unless the file system copies on write.
///
/// # Errors
/// When the disk is full, or its file system cannot do that, as with NFS.
pub fn preallocate(file: &File, length: u64) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    return Ok(rustix::fs::fallocate(file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, length)?);
    #[cfg(not(target_os = "linux"))]
    return Err(io::Error::new(ErrorKind::Unsupported, format!("{length} bytes of {file:?} cannot be reserved")));
}

/// The room on a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    pub free: u64,
    pub size: u64,
}

impl DiskSpace {
    /// # Errors
    /// When the directory does not exist.
    pub fn of(directory: &Path) -> io::Result<DiskSpace> {
        let status = rustix::fs::statvfs(directory)?;
        let bytes = |blocks: u64| blocks.saturating_mul(status.f_frsize);
        Ok(DiskSpace { free: bytes(status.f_bavail), size: bytes(status.f_blocks) })
    }
}

/// The path `NAME.SUFFIX`.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{suffix}"));
    name.into()
}

/// Creates a file under a name that no earlier file has, even if the clock was set back.
fn create_beside(path: &Path, label: &str) -> io::Result<(PathBuf, File)> {
    let mut time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    loop {
        let aside = with_suffix(path, &format!("{label}-{time}"));
        match create_new(&aside) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => time += 1,
            created => return created.map(|file| (aside, file)),
        }
    }
}

fn create_new(path: &Path) -> io::Result<File> {
    options().create_new(true).open(path).map(private)
}

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(FILE_MODE);
    options
}

/// Restores the owner's rights to a new file, which the umask may have removed.
fn private(file: File) -> File {
    let _has_no_modes = file.set_permissions(Permissions::from_mode(FILE_MODE));
    file
}

/// Warns of slow writes of one file, at a limited rate.
#[derive(Default)]
pub struct SlowWrites {
    warned: Option<Instant>,
}

impl SlowWrites {
    /// Notes a write that has just ended.
    pub fn note(&mut self, path: impl std::fmt::Display, began: Instant) {
        let took = began.elapsed();
        if took > SLOW_WRITE_TIME && self.warned.is_none_or(|warned| warned.elapsed() > BETWEEN_WARNINGS) {
            self.warned = Some(Instant::now());
            tracing::warn!("the disk is slow: a write to {path} took {} ms", took.as_millis());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_kept_aside_never_replaces_an_earlier_one() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file");
        let keep = |number: u8| {
            store(&path, &[number]).expect("room");
            let aside = if number < 10 { move_aside(&path) } else { save_beside(&path, DAMAGED, &[[number]]) };
            aside.expect("room")
        };
        let kept: Vec<PathBuf> = (0..20).map(keep).collect();
        for (number, aside) in (0..).zip(kept) {
            assert_eq!(fs::read(aside).expect("it is kept"), [number]);
        }
    }

    #[test]
    fn a_link_in_place_of_the_temporary_file_is_not_followed() {
        let directory = tempfile::tempdir().expect("a directory");
        let (path, other) = (directory.path().join("file"), directory.path().join("other"));
        fs::write(&other, "other").expect("room");
        std::os::unix::fs::symlink(&other, with_suffix(&path, "new")).expect("a link");
        store(&path, b"ours").expect("room");
        assert_eq!([&path, &other].map(|path| fs::read_to_string(path).expect("a file")), ["ours", "other"]);
    }
}
