//! Finds the end of the log after a start, and removes what lies behind it.
//!
//! A crash can leave any bytes behind the last sync. They are cut off. An invalid frame *before* the
//! last sync is damage, which the length mark or the next segment shows. Then the files are kept aside.
//! An error of the disk is neither: all reads come before the first change, and such an error ends them.

use std::fs;
use std::io::{self, Read};
use std::path::Path;

use forebay_cluster::files::{self, LengthMark, Level, ReadError};
use tracing::{error, warn};

use super::{FILE, GAP, LogOffset, SegmentReader, follows, numbers, path_of, remove, size_of_segment};

/// The state of the log after [`recover`].
pub struct Recovered {
    /// The last commit point.
    pub end: Option<LogOffset>,
    pub was_damaged: bool,
    /// False if the files could not be cut off at `end`, so the log cannot be continued.
    pub is_cut: bool,
}

/// Checks the log that begins with the segment `first`, and calls `visit` with the content of each
/// valid frame. That includes the frames behind the last commit point. `on_damage` is called before
/// a damaged log is changed.
///
/// # Errors
/// When a file cannot be read. The log is then unchanged.
pub fn recover(
    directory: &Path,
    first: u64,
    on_damage: impl FnOnce(),
    mut visit: impl FnMut(&[u8]),
) -> Result<Recovered, ReadError> {
    let (mut valid, mut end) = (None::<LogOffset>, None);
    for segment in first.. {
        let continues = |length_before| valid.is_none_or(|valid| valid.length == length_before);
        let Some((mut reader, _)) = SegmentReader::open(directory, segment)?.filter(|(_, it)| continues(*it)) else {
            break;
        };
        while let Some(commits) = reader.next()? {
            visit(&reader.content);
            end = commits.then_some(LogOffset { segment, length: reader.offset }).or(end);
        }
        valid = Some(LogOffset { segment, length: reader.offset });
    }
    let (mut length_mark, level) = LengthMark::open(&directory.join(FILE))?;
    let was_damaged =
        was_synced_beyond(directory, valid.unwrap_or(LogOffset { segment: first, length: 0 }), first, level)?;
    if was_damaged {
        on_damage();
    }
    let cut = cut(directory, first, end, was_damaged, &mut length_mark);
    if let Err(error) = &cut {
        error!("the end of the append-only log cannot be removed, so a snapshot will replace the log: {error}");
    }
    Ok(Recovered { end, was_damaged, is_cut: cut.is_ok() })
}

/// Adds a suffix to the names of all segments, because their snapshot is not used. Returns true if
/// there were any.
pub fn set_aside(directory: &Path, suffix: &str) -> bool {
    let numbers = numbers(directory).unwrap_or_else(|error| {
        error!("{} cannot be listed, so its {FILE}.* keep their names: {error}", directory.display());
        Vec::new()
    });
    for path in numbers.iter().map(|number| path_of(directory, *number)) {
        if let Err(error) = fs::rename(&path, files::with_suffix(&path, suffix)) {
            error!("{} is not used, and could not be renamed: {error}", path.display());
        }
    }
    !numbers.is_empty()
}

/// Keeps the log from `first` to `end` also under names with a suffix.
///
/// # Errors
/// When a file cannot be copied.
pub fn keep_copy(directory: &Path, first: u64, end: LogOffset, suffix: &str) -> io::Result<()> {
    for number in first..=end.segment {
        let path = path_of(directory, number);
        let aside = files::with_suffix(&path, suffix);
        // The last segment may still grow, so it gets no link.
        if number == end.segment || fs::hard_link(&path, &aside).is_err() {
            let length = if number == end.segment { end.length } else { u64::MAX };
            let mut copy = files::open(&aside)?;
            io::copy(&mut fs::File::open(&path)?.take(length), &mut copy)?;
            copy.sync_all()?;
        }
    }
    Ok(())
}

/// True if the disk once had more of the log than the valid frames up to `valid`.
fn was_synced_beyond(directory: &Path, valid: LogOffset, first: u64, level: Level) -> Result<bool, ReadError> {
    let numbers = numbers(directory).map_err(ReadError::of(directory))?;
    let later = numbers.into_iter().filter(|number| follows(valid.segment + 1, *number));
    let mut opened = later.filter_map(|number| SegmentReader::open(directory, number).transpose());
    Ok(match opened.next().transpose()?.map(|(reader, length_before)| (reader.number, length_before)) {
        // A segment begins only after the one before was synced.
        Some((_, length_before)) if length_before != GAP => true,
        Some((after_gap, _)) if level.file >= after_gap => false,
        _ => follows(first, level.file) && LogOffset { segment: level.file, length: level.reached } > valid,
    })
}

fn cut(
    directory: &Path,
    first: u64,
    end: Option<LogOffset>,
    is_damaged: bool,
    length_mark: &mut LengthMark,
) -> io::Result<()> {
    let kept_length = |number: u64| match end {
        Some(end) if number < end.segment => u64::MAX,
        Some(end) if number == end.segment => end.length,
        _ => 0,
    };
    let (mut too_long, mut bytes) = (Vec::new(), 0);
    for number in numbers(directory)?.into_iter().filter(|number| follows(first, *number)) {
        let excess = size_of_segment(directory, number)?.saturating_sub(kept_length(number));
        if excess > 0 || kept_length(number) == 0 {
            too_long.push(number);
            bytes += excess;
        }
    }
    let place = path_of(directory, end.map_or(first, |end| end.segment));
    let (place, length) = (place.display(), end.map_or(0, |end| end.length));
    if is_damaged {
        let kept = match too_long.len() {
            0 => "The rest of the log is missing".to_owned(),
            _ => format!("The files are kept as {FILE}.*.{}-*", files::DAMAGED),
        };
        error!(
            "the append-only log is damaged after byte {length} of {place}. This node lacks the writes from there on, \
             and gets them only if another node has them. {kept}"
        );
    } else if bytes > 0 {
        warn!("{bytes} bytes after byte {length} of {place} are cut off, because a crash has left them incomplete");
    }
    if is_damaged || !too_long.is_empty() {
        length_mark.clear();
    }
    for number in too_long.into_iter().rev() {
        let path = path_of(directory, number);
        match (kept_length(number), is_damaged) {
            (0, true) => drop(files::move_aside(&path)?),
            (0, false) => remove(&path)?,
            (length, _) => {
                if is_damaged {
                    files::copy_aside(&path)?;
                }
                files::open(&path)?.set_len(length)?;
            }
        }
    }
    // After a crash of the process alone, the last frames may still be in the page cache only.
    end.map_or(Ok(()), |end| files::open(&path_of(directory, end.segment))?.sync_all())?;
    files::sync_directory_of(&path_of(directory, first))?;
    if let Some(end) = end {
        length_mark.raise(Level { file: end.segment, reached: end.length });
    }
    Ok(())
}
