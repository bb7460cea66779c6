//! The lines of the journal. Numbers are little endian.
//!
//! ```text
//! u32   length of the part after the checksum
//! u32   checksum: CRC-32C of that part
//! u8    1: a record that the database needs; 2: records up to this version are no longer needed
//! u64   epoch, u64 sequence: the version
//! u32   length of the key; the key; the record (empty if the u8 is 2)
//! ```

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};

use super::checksums::CRC;
use super::record::Version;

/// The longest line. At a start, a line that announces a greater length counts as damaged. A record
/// can contain a value twice, as the change for the database and as the entry for reads. A value
/// has at most 512 MiB.
pub(super) const MAX_LENGTH: usize = 1 << 31;

/// The bytes of the length and the checksum.
pub(super) const HEAD: usize = 8;

/// The bytes of a line besides its head, key and record.
pub(super) const FIXED: usize = size_of::<u8>() + 2 * size_of::<u64>() + size_of::<u32>();

pub(super) const APPENDED: u8 = 1;
pub(super) const CONFIRMED: u8 = 2;

pub(super) enum Line {
    Append(Bytes, Version, Bytes),
    Confirm(Bytes, Version),
}

/// The fields of a line before its key. Their checksum is not compared yet.
pub(super) struct Fields {
    /// The position of the line in the file.
    pub(super) at: usize,
    /// The position after the line. It can be beyond the end of the file.
    pub(super) end: usize,
    pub(super) checksum: u32,
    pub(super) kind: u8,
    pub(super) version: Version,
    pub(super) key: Range<usize>,
}

impl Fields {
    /// `None` if no line can begin at this position.
    pub(super) fn at(content: &[u8], at: usize) -> Option<Fields> {
        let kind = *content.get(at + HEAD).filter(|kind| matches!(**kind, APPENDED | CONFIRMED))?;
        let key = at + HEAD + FIXED;
        let mut fields = content.get(at..key)?;
        let (length, checksum, _kind) = (fields.get_u32_le() as usize, fields.get_u32_le(), fields.get_u8());
        let version = Version { epoch: fields.get_u64_le(), sequence: fields.get_u64_le() };
        let key = key..key.saturating_add(fields.get_u32_le() as usize);
        Some(Fields { at, end: (at + HEAD).saturating_add(length), checksum, kind, version, key })
    }

    /// The part of the line that the checksum covers. `None` if the lengths contradict each other,
    /// or if a file of this length does not have the complete line.
    pub(super) fn body(&self, file_length: usize) -> Option<Range<usize>> {
        let has_key = if self.kind == CONFIRMED { self.key.end == self.end } else { self.key.end <= self.end };
        Some(self.at + HEAD..self.end).filter(|body| has_key && body.end <= file_length && body.len() <= MAX_LENGTH)
    }

    /// The line. It must have a [`Fields::body`]. Key and record are copied, because a slice would
    /// keep the whole file in memory for as long as the key has a pending write.
    pub(super) fn line(&self, content: &[u8]) -> Line {
        let key = Bytes::copy_from_slice(&content[self.key.clone()]);
        match self.kind {
            APPENDED => Line::Append(key, self.version, Bytes::copy_from_slice(&content[self.key.end..self.end])),
            _ => Line::Confirm(key, self.version),
        }
    }
}

pub(super) fn put(out: &mut Vec<u8>, kind: u8, key: &[u8], version: Version, record: &[u8]) {
    let start = out.len();
    out.put_u64_le(0);
    out.put_u8(kind);
    out.put_u64_le(version.epoch);
    out.put_u64_le(version.sequence);
    out.put_u32_le(key.len() as u32);
    out.put_slice(key);
    out.put_slice(record);
    let content = start + HEAD;
    let (length, sum) = ((out.len() - content) as u32, CRC.checksum(&out[content..]));
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    out[start + 4..content].copy_from_slice(&sum.to_le_bytes());
}
