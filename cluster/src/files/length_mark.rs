//! A small file `NAME.mark` that says how much of the file `NAME` was on disk.
//!
//! Checksums cannot show that a file has lost its end, or was set back to an earlier state, because
//! the remaining content is valid. A comparison with the length mark shows it.
//!
//! The length mark is raised after the file was synced, and is not synced itself. So it costs no
//! time, and never claims too much. It is exact after a crash of the process. After a power
//! failure, it may lack the writes of the last 30 seconds, which the kernel had not written yet.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use tracing::warn;
use xxhash_rust::xxh3::xxh3_64;

use super::ReadError;

/// The file has three numbers, little endian: the two of [`Level`], and their checksum.
const NUMBER: usize = size_of::<u64>();
const LENGTH: usize = 3 * NUMBER;

/// The open file. Errors of its writes are only logged, because the node can work without it.
pub struct LengthMark {
    path: PathBuf,
    file: Option<File>,
    has_warned: bool,
}

/// The content of a length mark. The default claims nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Level {
    /// Identifies the file that `reached` describes. A release without length marks may have replaced
    /// that file.
    pub file: u64,
    /// A length or a count.
    pub reached: u64,
}

impl LengthMark {
    /// The path of the length mark of a file.
    pub fn path_of(path: &Path) -> PathBuf {
        super::with_suffix(path, "mark")
    }

    /// The length mark of the file at `path`, for a caller that does not need its level.
    pub fn new(path: &Path) -> LengthMark {
        LengthMark { path: LengthMark::path_of(path), file: None, has_warned: false }
    }

    /// Opens or creates the length mark of the file at `path`, and reads it.
    ///
    /// # Errors
    /// When the disk fails. Without the level, damage could pass for the torn end of a crash.
    pub fn open(path: &Path) -> Result<(LengthMark, Level), ReadError> {
        let mut mark = LengthMark::new(path);
        match mark.read() {
            Ok(level) => Ok((mark, level)),
            Err(error) if super::is_disk_error(&error) => Err(ReadError::of(&mark.path)(error)),
            Err(error) => {
                mark.warn(&error);
                Ok((mark, Level::default()))
            }
        }
    }

    /// Stores a level that the file has reached on disk.
    pub fn raise(&mut self, level: Level) {
        if let Err(error) = self.write(level) {
            self.warn(&error);
        }
    }

    /// Withdraws the claim, and waits for the disk. Call it before the file is shortened or
    /// replaced.
    pub fn clear(&mut self) {
        if let Err(error) = self.write(Level::default()).and_then(File::sync_data) {
            self.warn(&error);
        }
    }

    fn read(&mut self) -> io::Result<Level> {
        let (file, mut content) = (super::open(&self.path)?, Vec::new());
        (&file).take(LENGTH as u64 + 1).read_to_end(&mut content)?;
        let level = decode(&content);
        if level.is_none() && !content.is_empty() {
            let aside = super::move_aside(&self.path)?;
            warn!("{} is damaged, and is written again; it is kept as {}", self.path.display(), aside.display());
        } else {
            self.file = Some(file);
        }
        Ok(level.unwrap_or_default())
    }

    fn write(&mut self, level: Level) -> io::Result<&File> {
        let file = self.file.take().map_or_else(|| super::open(&self.path), Ok)?;
        let file = self.file.insert(file);
        file.write_all_at(&encode(level), 0)?;
        Ok(file)
    }

    fn warn(&mut self, error: &io::Error) {
        if !std::mem::replace(&mut self.has_warned, true) {
            let path = self.path.display();
            warn!("{path} cannot be used, so a start may not notice a lost end of the file next to it: {error}");
        }
    }
}

fn encode(level: Level) -> Vec<u8> {
    let numbers = [level.file.to_le_bytes(), level.reached.to_le_bytes()].concat();
    [&numbers[..], &xxh3_64(&numbers).to_le_bytes()].concat()
}

fn decode(content: &[u8]) -> Option<Level> {
    let (file, rest) = content.split_first_chunk::<NUMBER>()?;
    let level = Level { file: u64::from_le_bytes(*file), reached: u64::from_le_bytes(*rest.first_chunk()?) };
    (encode(level) == content).then_some(level)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_level_survives_reopening_and_a_damaged_one_claims_nothing() {
        let directory = tempfile::tempdir().expect("a directory");
        let (path, level) = (directory.path().join("file"), Level { file: 7, reached: 4096 });
        for place in 0..LENGTH {
            let (mut mark, found) = LengthMark::open(&path).expect("it is readable");
            assert_eq!(found, Level::default());
            mark.raise(level);
            assert_eq!(LengthMark::open(&path).expect("it is readable").1, level);
            let mut content = fs::read(&mark.path).expect("the watermark");
            content[place] ^= 0x10;
            fs::write(&mark.path, content).expect("room");
        }
    }
}
