//! Appends frames to the log's segments. Each call blocks.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use forebay_cluster::files::{self, LengthMark, Level};
use xxhash_rust::xxh3::Xxh3;

use super::{COMMIT_POINT, FILE, FORMAT, GAP, HEAD, LogOffset, follows, path_of, remove, seed};

/// A frame of up to this many bytes is copied, so that it takes one system call.
const JOINED_BYTES: u64 = 16 << 10;

/// After an error, the next frame must begin a segment after a gap.
pub struct SegmentWriter {
    directory: PathBuf,
    file: Option<File>,
    /// The end of the last frame.
    written: Option<LogOffset>,
    /// The last commit point.
    committed: Option<LogOffset>,
    /// Each segment that follows a gap, with the last commit point before it.
    gaps: Vec<(u64, Option<LogOffset>)>,
    is_synced: bool,
    length_mark: Option<LengthMark>,
}

impl SegmentWriter {
    /// Continues the log that ends at `end`, in a new segment.
    pub fn new(directory: &Path, end: Option<LogOffset>) -> SegmentWriter {
        let (directory, gaps) = (directory.to_owned(), Vec::new());
        SegmentWriter { directory, file: None, written: end, committed: end, gaps, is_synced: true, length_mark: None }
    }

    /// Appends one frame to a segment, and creates the segment if it is new. Returns the frame's size.
    ///
    /// # Errors
    /// When the disk fails or is full.
    pub fn append(&mut self, segment: u64, follows_gap: bool, parts: &[&[u8]], commits: bool) -> io::Result<u64> {
        if self.file.is_none() || self.written.is_none_or(|written| written.segment != segment) {
            self.begin(segment, follows_gap)?;
        }
        self.write_frame(parts, commits)
    }

    /// Makes the end of the last frame a commit point.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub fn commit(&mut self) -> io::Result<()> {
        if self.file.is_some() && self.committed != self.written {
            self.write_frame(&[], true)?;
        }
        Ok(())
    }

    /// Returns when all frames are on disk.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub fn sync(&mut self) -> io::Result<()> {
        let Some((file, written)) = self.file.as_ref().zip(self.written).filter(|_| !self.is_synced) else {
            return Ok(());
        };
        file.sync_data().inspect_err(|_| self.file = None)?;
        self.is_synced = true;
        let length_mark = self.length_mark.get_or_insert_with(|| LengthMark::new(&self.directory.join(FILE)));
        length_mark.raise(Level { file: written.segment, reached: written.length });
        Ok(())
    }

    /// The end of the log that begins with the segment `first`. `None` if it has no commit point.
    pub fn end(&self, first: u64) -> Option<LogOffset> {
        let gap = self.gaps.iter().find(|(segment, _)| follows(first + 1, *segment));
        gap.map_or(self.committed, |(_, before)| *before).filter(|end| follows(first, end.segment))
    }

    /// Forgets the gaps that a snapshot has closed.
    pub fn forget_gaps_through(&mut self, first: u64) {
        self.gaps.retain(|(segment, _)| follows(first + 1, *segment));
    }

    fn begin(&mut self, segment: u64, follows_gap: bool) -> io::Result<()> {
        self.sync()?;
        let before = self.written.filter(|written| !follows_gap && written.segment + 1 == segment);
        if before.is_none() {
            self.gaps.push((segment, self.committed));
        }
        let path = path_of(&self.directory, segment);
        (self.file, self.written) = (None, Some(LogOffset { segment, length: 0 }));
        let begun = files::open(&path).and_then(|file| {
            self.file = Some(file);
            self.write_frame(&[FORMAT, &before.map_or(GAP, |before| before.length).to_le_bytes()], false)?;
            files::sync_directory_of(&path)
        });
        begun.inspect_err(|_| {
            self.file = None;
            let _kept = remove(&path);
        })
    }

    fn write_frame(&mut self, parts: &[&[u8]], commits: bool) -> io::Result<u64> {
        let (file, at) = self.file.take().zip(self.written).ok_or_else(|| io::Error::other("no segment is open"))?;
        let length: u64 = parts.iter().map(|part| part.len() as u64).sum();
        let first = if commits { length | COMMIT_POINT } else { length };
        let mut checksum = Xxh3::with_seed(seed(at, first));
        parts.iter().for_each(|part| checksum.update(part));
        let (head, mut end) = ([first, checksum.digest()].map(u64::to_le_bytes), at.length);
        let pieces = [&[head.as_flattened()], parts].concat();
        let joined = (length <= JOINED_BYTES).then(|| pieces.concat());
        for part in joined.as_deref().as_ref().map_or(&pieces[..], std::slice::from_ref) {
            file.write_all_at(part, end)?;
            end += part.len() as u64;
        }
        (self.file, self.written, self.is_synced) = (Some(file), Some(LogOffset { length: end, ..at }), false);
        if commits {
            self.committed = self.written;
        }
        Ok(HEAD as u64 + length)
    }
}
