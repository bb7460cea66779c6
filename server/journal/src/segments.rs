//! The files of the append-only log. A snapshot names its first *segment*, and each later segment has
//! the next number. The content is opaque here.
//!
//! A segment is a sequence of frames. All numbers are little endian.
//!
//! ```text
//! u64   the length of the content. The highest bit is set if the frame is a commit point
//! u64   XXH3 of the content, with a seed from the first field, the segment's number and the frame's offset
//!       the content
//! ```
//!
//! The first frame has [`FORMAT`] and the length of the segment before, or [`GAP`] if changes are missing in
//! between. The log ends at its last commit point before a gap or an invalid frame ([`recover`]).

mod recovery;
mod writer;

use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read};
use std::path::{Path, PathBuf};

use forebay_cluster::files::ReadError;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use recovery::{Recovered, keep_copy, recover, set_aside};
pub use writer::SegmentWriter;

/// A segment's name is this, a dot, and its number.
pub const FILE: &str = "appendonly.log";

const FORMAT: &[u8] = b"forebay log 0.15";
const GAP: u64 = u64::MAX;

/// The bytes before a frame's content.
const HEAD: usize = 16;
const COMMIT_POINT: u64 = 1 << 63;

/// The numbers of one log differ by less than this. A new log begins at a random number, so that a
/// snapshot from elsewhere never gets its segments.
const NEARBY: u64 = 1 << 24;

/// A place in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogOffset {
    pub segment: u64,
    pub length: u64,
}

/// The number of a new log's first segment.
pub fn first_number(random: u64) -> u64 {
    random >> 16
}

/// Calls `visit` with the content of each frame, from the segment `first` up to `end`.
///
/// # Errors
/// The first error of `visit`. Also if the files cannot be read, or have changed since [`recover`].
pub fn read<E: From<io::Error> + From<ReadError>>(
    directory: &Path,
    first: u64,
    end: LogOffset,
    mut visit: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let damaged = |number| io::Error::other(format!("{} is damaged", path_of(directory, number).display()));
    for number in first..=end.segment {
        let (mut reader, _) = SegmentReader::open(directory, number)?.ok_or_else(|| damaged(number))?;
        while reader.offset < if number == end.segment { end.length } else { reader.size } {
            reader.next()?.ok_or_else(|| damaged(number))?;
            visit(&reader.content)?;
        }
    }
    Ok(())
}

/// Removes the segments that a new snapshot has replaced. `first` is its first segment, if it has a log.
///
/// # Errors
/// When a file cannot be removed.
pub fn remove_replaced(directory: &Path, first: Option<u64>) -> io::Result<()> {
    let mut replaced = numbers(directory)?.into_iter().filter(|number| !first.is_some_and(|it| follows(it, *number)));
    replaced.try_for_each(|number| remove(&path_of(directory, number)))
}

/// The bytes of all segments, as far as the disk tells.
pub fn size(directory: &Path) -> u64 {
    numbers(directory).into_iter().flatten().filter_map(|number| size_of_segment(directory, number).ok()).sum()
}

struct SegmentReader {
    path: PathBuf,
    file: BufReader<File>,
    number: u64,
    size: u64,
    /// The end of the last valid frame.
    offset: u64,
    content: Vec<u8>,
}

impl SegmentReader {
    /// Also returns the length of the segment before, or [`GAP`]. `None` without a valid first frame.
    fn open(directory: &Path, number: u64) -> Result<Option<(SegmentReader, u64)>, ReadError> {
        let path = path_of(directory, number);
        let file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(ReadError::of(&path))?,
        };
        let size = file.metadata().map_err(ReadError::of(&path))?.len();
        let file = BufReader::new(file);
        let mut reader = SegmentReader { path, file, number, size, offset: 0, content: Vec::new() };
        let length_before = reader.next()?.and_then(|_| reader.content.strip_prefix(FORMAT)?.try_into().ok());
        Ok(length_before.map(|length_before| (reader, u64::from_le_bytes(length_before))))
    }

    /// Reads the next frame, and returns true if it is a commit point. `None` if no valid one follows.
    fn next(&mut self) -> Result<Option<bool>, ReadError> {
        self.read_frame().map_err(ReadError::of(&self.path))
    }

    /// Reads only within the file's size, so each error is one of the disk.
    fn read_frame(&mut self) -> io::Result<Option<bool>> {
        if self.offset + HEAD as u64 > self.size {
            return Ok(None);
        }
        let mut head = [[0; HEAD / 2]; 2];
        self.file.read_exact(head.as_flattened_mut())?;
        let [first, checksum] = head.map(u64::from_le_bytes);
        let length = first & !COMMIT_POINT;
        let end = self.offset + HEAD as u64 + length;
        if end > self.size {
            return Ok(None);
        }
        self.content.resize(usize::try_from(length).map_err(io::Error::other)?, 0);
        self.file.read_exact(&mut self.content)?;
        let at = LogOffset { segment: self.number, length: self.offset };
        Ok((xxh3_64_with_seed(&self.content, seed(at, first)) == checksum).then(|| {
            self.offset = end;
            first & COMMIT_POINT != 0
        }))
    }
}

/// With this seed, a frame is valid only in its place.
fn seed(at: LogOffset, first_field: u64) -> u64 {
    xxh3_64_with_seed([at.length, first_field].map(u64::to_le_bytes).as_flattened(), at.segment)
}

/// True if the segment `number` is `first`, or a later one of the same log.
fn follows(first: u64, number: u64) -> bool {
    number.wrapping_sub(first) < NEARBY
}

fn path_of(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{FILE}.{number}"))
}

fn size_of_segment(directory: &Path, number: u64) -> io::Result<u64> {
    Ok(fs::metadata(path_of(directory, number))?.len())
}

/// True if the directory has a segment. True also if this is unknown.
pub fn exist(directory: &Path) -> bool {
    !numbers(directory).is_ok_and(|numbers| numbers.is_empty())
}

/// The numbers of the directory's segments, in ascending order.
fn numbers(directory: &Path) -> io::Result<Vec<u64>> {
    let names = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    let number = |name: std::ffi::OsString| name.to_str()?.strip_prefix(FILE)?.strip_prefix('.')?.parse().ok();
    let mut numbers: Vec<u64> = names.into_iter().filter_map(number).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests;
