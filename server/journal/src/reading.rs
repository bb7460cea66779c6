//! Reads all intact lines of a journal, and finds the damaged parts between them. The time is
//! linear in the length of the file, with any damage.

use std::cell::OnceCell;
use std::ops::Range;

use bytes::Bytes;

use super::checksums::{CRC, Checksums};
use super::line::{APPENDED, Fields, Line};
use super::record::KeyRecord;

/// A part of the file that is not an intact line.
pub(super) struct DamagedPart {
    pub(super) bytes: Range<usize>,
    pub(super) loss: Loss,
}

/// The effect of a damaged part.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// Only the line's length was wrong, and the line was read.
    Nothing,
    /// The part begins with a record of this key. The damage may have changed the key.
    Key(Bytes),
    Unknown,
}

/// Calls `found` for each intact line, in their order. `synced` is the length that the file had on
/// disk, or 0 if that is unknown.
pub(super) fn read(content: &Bytes, synced: usize, mut found: impl FnMut(Line)) -> Vec<DamagedPart> {
    let reader = LineReader { content, synced, checksums: OnceCell::new() };
    let (mut at, mut damaged) = (0, Vec::new());
    while at < content.len() {
        let (end, line) = match reader.intact(at) {
            Some(fields) => (fields.end, Some(fields)),
            None => {
                let (part, line) = reader.damaged(at);
                let end = part.bytes.end;
                damaged.push(part);
                (end, line)
            }
        };
        if let Some(fields) = line {
            found(fields.line(content));
        }
        at = end;
    }
    damaged
}

/// True if the file's first line is intact.
pub(super) fn begins_intact(content: &Bytes) -> bool {
    LineReader { content, synced: 0, checksums: OnceCell::new() }.intact(0).is_some()
}

struct LineReader<'c> {
    content: &'c Bytes,
    /// A line ends at this position, because only whole lines are synced.
    synced: usize,
    /// Computed at the first damage.
    checksums: OnceCell<Checksums<'c>>,
}

impl LineReader<'_> {
    /// The intact line at this position.
    fn intact(&self, at: usize) -> Option<Fields> {
        Fields::at(self.content, at).filter(|fields| self.has_its_checksum(fields))
    }

    fn has_its_checksum(&self, fields: &Fields) -> bool {
        let checksum = |body: Range<usize>| match self.checksums.get() {
            Some(checksums) => checksums.of_range(body),
            None => CRC.checksum(&self.content[body]),
        };
        fields.body(self.content.len()).map(checksum) == Some(fields.checksum)
    }

    /// The damaged part that begins at this position, and its line if only the length is wrong.
    fn damaged(&self, at: usize) -> (DamagedPart, Option<Fields>) {
        self.checksums.get_or_init(|| Checksums::of(self.content));
        let fields = Fields::at(self.content, at);
        let next_line = || (at + 1..self.content.len()).find(|next| self.intact(*next).is_some());
        let end = fields.as_ref().and_then(|fields| self.confirmed_end(fields)).or_else(next_line);
        let end = end.unwrap_or(self.content.len());
        let (loss, line) = match fields.map(|fields| Fields { end, ..fields }) {
            Some(fields) if self.has_its_checksum(&fields) => (Loss::Nothing, Some(fields)),
            Some(fields) if fields.kind == APPENDED && !fields.key.is_empty() && fields.key.end <= end => {
                (Loss::Key(self.content.slice(fields.key)), None)
            }
            _ => (Loss::Unknown, None),
        };
        (DamagedPart { bytes: at..end, loss }, line)
    }

    /// The end of a damaged line, if the lengths within its record confirm the line's length. Such
    /// a line is not searched, because its value may contain bytes that look like lines.
    ///
    /// Damaged lengths can look like an interrupted write of a large value, which would hide the
    /// rest of the file. But a write that was synced cannot have been interrupted.
    fn confirmed_end(&self, fields: &Fields) -> Option<usize> {
        if fields.at < self.synced && self.synced < fields.end {
            return None;
        }
        let end = fields.end.min(self.content.len());
        let record = self.content.get(fields.key.end..end).filter(|_| fields.kind == APPENDED)?;
        KeyRecord::may_have_length(record, fields.end - fields.key.end).then_some(end)
    }
}
