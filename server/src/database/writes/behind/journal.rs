//! The journal: acknowledged writes that are not in the database yet, on disk. The file is a
//! sequence of lines in this binary format. Numbers are little endian.
//!
//! ```text
//! u32   length of the part after the checksum
//! u32   checksum: CRC-32C of that part
//! u8    1: a record that the database needs; 2: records up to this version are no longer needed
//! u64   epoch, u64 sequence: the version
//! u32   length of the key; the key; the record (empty if the u8 is 2)
//! ```
//!
//! A thread writes the file. Messages that arrive while it waits for the disk are written and
//! synced together. Each record of a key replaces all earlier ones. If a write fails, the file is
//! truncated to its last good length, and the waiting clients get an error. At a start, an
//! incomplete end is cut off, and damage before the end is skipped and logged. When most of a long
//! file is no longer needed, it is rewritten.

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::{Buf, BufMut, Bytes};
use crc::{CRC_32_ISCSI, Crc, Table};
use forebay_cluster::state::SlotSet;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tracing::{error, warn};

use super::record::Version;
use super::sync_directory_of;

/// The file's name within the data directory.
pub const FILE: &str = "pending-writes";

/// The most messages that may wait for the disk.
const MAX_WAITING: usize = 4096;

/// The most messages that are written together.
const MAX_TOGETHER: usize = 1024;

/// The file is rewritten when it is longer than this and less than a quarter of it is still needed.
const REWRITE_FROM: u64 = 8 << 20;
const REWRITE_SHARE: u64 = 4;

/// The longest line. At a start, a line that announces a greater length counts as damaged. A record
/// can contain a value twice, as the change for the database and as the entry for reads. A value
/// has at most 512 MiB.
const MAX_LENGTH: usize = 1 << 31;

const HEAD: usize = 8;

/// The bytes of a line besides its head, key and record.
const FIXED: usize = size_of::<u8>() + 2 * size_of::<u64>() + size_of::<u32>();

const APPENDED: u8 = 1;
const CONFIRMED: u8 = 2;

static CRC: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);

/// The records that are still needed, by key.
pub type Live = HashMap<Bytes, (Version, Bytes)>;

/// Sends messages to the journal's thread.
pub struct Journal {
    messages: Mutex<Option<mpsc::Sender<Message>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

enum Message {
    Append { key: Bytes, version: Version, record: Bytes, answer: oneshot::Sender<Result<(), Arc<str>>> },
    Confirm { key: Bytes, version: Version },
    ListOutside { slots: SlotSet, answer: oneshot::Sender<Vec<(Bytes, Version, Bytes)>> },
}

impl Journal {
    /// Opens the journal in a directory, and reads its records.
    ///
    /// # Errors
    /// When the file cannot be read or written.
    pub fn open(directory: &Path) -> io::Result<(Journal, Live)> {
        let pages = Pages::open(directory.join(FILE))?;
        let live = pages.live.clone();
        let (messages, inbox) = mpsc::channel(MAX_WAITING);
        let thread = std::thread::Builder::new().name("journal".to_owned()).spawn(move || write(pages, inbox))?;
        Ok((Journal { messages: Mutex::new(Some(messages)), thread: Mutex::new(Some(thread)) }, live))
    }

    /// Returns when the record is on disk.
    ///
    /// # Errors
    /// When the record could not be saved. It will not be saved later either.
    pub async fn append(&self, key: Bytes, version: Version, record: Bytes) -> Result<(), Arc<str>> {
        if key.len() + record.len() + FIXED > MAX_LENGTH {
            return Err(Arc::from("the value is too large for the journal"));
        }
        let (answer, written) = oneshot::channel();
        let gone = || Arc::from("the journal is closed");
        let messages = self.messages.lock().clone().ok_or_else(gone)?;
        messages.send(Message::Append { key, version, record, answer }).await.map_err(|_| gone())?;
        written.await.unwrap_or_else(|_| Err(gone()))
    }

    /// Notes that the key's records up to this version are no longer needed, usually because the
    /// database has their changes.
    pub async fn confirm(&self, key: Bytes, version: Version) {
        let messages = self.messages.lock().clone();
        if let Some(messages) = messages {
            // If the journal is closed, it keeps the record. After the next start, the record is
            // written to the database again, which does no harm.
            let _closed = messages.send(Message::Confirm { key, version }).await;
        }
    }

    /// The records of all slots but these. Empty if the journal is closed.
    pub async fn records_outside(&self, slots: SlotSet) -> Vec<(Bytes, Version, Bytes)> {
        let (answer, listed) = oneshot::channel();
        let messages = self.messages.lock().clone();
        if let Some(messages) = messages {
            let _closed = messages.send(Message::ListOutside { slots, answer }).await;
        }
        listed.await.unwrap_or_default()
    }

    /// Closes the journal, and waits until all earlier messages are written.
    pub fn close(&self) {
        drop(self.messages.lock().take());
        if let Some(thread) = self.thread.lock().take() {
            let _ended = thread.join();
        }
    }
}

fn write(mut pages: Pages, mut inbox: mpsc::Receiver<Message>) {
    let mut together = Vec::new();
    while inbox.blocking_recv_many(&mut together, MAX_TOGETHER) > 0 {
        pages.write(std::mem::take(&mut together));
    }
}

/// The file, and the records of it that are still needed.
struct Pages {
    path: PathBuf,
    file: File,
    /// The length of the file's good part.
    length: u64,
    live: Live,
    live_bytes: u64,
    /// The file could not be truncated to its good part, so it must be rewritten before the next
    /// write.
    is_bad: bool,
}

impl Pages {
    fn open(path: PathBuf) -> io::Result<Pages> {
        let mut file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path)?;
        let mut content = Vec::new();
        file.read_to_end(&mut content)?;
        let content = Bytes::from(content);
        let mut pages = Pages { path, file, length: 0, live: HashMap::new(), live_bytes: 0, is_bad: false };
        let mut at = 0;
        while at < content.len() {
            match parse(&content.slice(at..)) {
                Some((length, line)) => {
                    pages.note(line);
                    at += length;
                    pages.length = at as u64;
                }
                None => match (at + 1..content.len()).find(|at| parse(&content.slice(*at..)).is_some()) {
                    Some(next) => {
                        error!(path = %pages.path.display(), at, bytes = next - at, "the journal is damaged, and a part of it is skipped");
                        at = next;
                    }
                    None => {
                        warn!(path = %pages.path.display(), at, bytes = content.len() - at, "the journal's end is incomplete and is cut off");
                        break;
                    }
                },
            }
        }
        pages.cut()?;
        sync_directory_of(&pages.path)?;
        Ok(pages)
    }

    fn note(&mut self, line: Line) {
        match line {
            Line::Append(key, version, record) => self.add(key, version, record),
            Line::Confirm(key, version) => self.remove(&key, version),
        }
    }

    fn add(&mut self, key: Bytes, version: Version, record: Bytes) {
        if self.live.get(&key).is_some_and(|(known, _)| *known > version) {
            return;
        }
        self.live_bytes += (key.len() + record.len()) as u64;
        if let Some((_, former)) = self.live.insert(key.clone(), (version, record)) {
            self.live_bytes -= (key.len() + former.len()) as u64;
        }
    }

    fn remove(&mut self, key: &Bytes, version: Version) {
        if self.live.get(key).is_some_and(|(known, _)| *known <= version) {
            let removed = self.live.remove(key);
            self.live_bytes -= removed.map_or(0, |(_, record)| (key.len() + record.len()) as u64);
        }
    }

    /// Writes the waiting messages, and replies to them.
    fn write(&mut self, messages: Vec<Message>) {
        let mut out = Vec::new();
        let mut waits = false;
        for message in &messages {
            match message {
                Message::Append { key, version, record, .. } => {
                    waits = true;
                    line(&mut out, APPENDED, key, *version, record);
                }
                Message::Confirm { key, version } => line(&mut out, CONFIRMED, key, *version, &[]),
                Message::ListOutside { .. } => {}
            }
        }
        let written = self.put(&out, waits);
        if let Err(reason) = &written {
            error!(path = %self.path.display(), "the journal cannot be written: {reason}");
        }
        for message in messages {
            match message {
                Message::Append { key, version, record, answer } => {
                    if written.is_ok() {
                        self.add(key, version, record);
                    }
                    let _gone = answer.send(written.as_ref().copied().map_err(Arc::clone));
                }
                // The record is no longer needed, even if the file could not note this.
                Message::Confirm { key, version } => self.remove(&key, version),
                Message::ListOutside { slots, answer } => {
                    let _gone = answer.send(self.outside(&slots));
                }
            }
        }
        if self.length > REWRITE_FROM && self.length > REWRITE_SHARE * self.live_bytes {
            if let Err(error) = self.rewrite() {
                warn!(path = %self.path.display(), "the journal could not be rewritten, and keeps growing: {error}");
            }
        }
    }

    fn outside(&self, slots: &SlotSet) -> Vec<(Bytes, Version, Bytes)> {
        let records = self.live.iter().filter(|(key, _)| !slots.contains(forebay_cluster::slot_of(key)));
        records.map(|(key, (version, record))| (key.clone(), *version, record.clone())).collect()
    }

    fn put(&mut self, out: &[u8], syncs: bool) -> Result<(), Arc<str>> {
        let in_words = |error: io::Error| Arc::from(error.to_string());
        if self.is_bad {
            self.rewrite().map_err(in_words)?;
        }
        let done = self.file.write_all(out).and_then(|()| if syncs { self.file.sync_data() } else { Ok(()) });
        match done {
            Ok(()) => {
                self.length += out.len() as u64;
                Ok(())
            }
            Err(error) => {
                // A record that could not be synced may still be in the file. It must not return at
                // the next start.
                self.is_bad = self.cut().is_err();
                Err(in_words(error))
            }
        }
    }

    /// Truncates the file to its good part.
    fn cut(&mut self) -> io::Result<()> {
        self.file.set_len(self.length)?;
        self.file.seek(SeekFrom::Start(self.length))?;
        self.file.sync_data()
    }

    /// Writes the records that are still needed into a new file, which replaces this one.
    fn rewrite(&mut self) -> io::Result<()> {
        let aside = self.path.with_extension("new");
        let mut out = Vec::new();
        for (key, (version, record)) in &self.live {
            line(&mut out, APPENDED, key, *version, record);
        }
        let mut file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(&aside)?;
        file.write_all(&out)?;
        file.sync_all()?;
        fs::rename(&aside, &self.path)?;
        self.file = file;
        self.length = out.len() as u64;
        // Until the new name is on disk, a power failure could bring back the former file.
        self.is_bad = true;
        sync_directory_of(&self.path)?;
        self.is_bad = false;
        Ok(())
    }
}

enum Line {
    Append(Bytes, Version, Bytes),
    Confirm(Bytes, Version),
}

fn line(out: &mut Vec<u8>, kind: u8, key: &[u8], version: Version, record: &[u8]) {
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

/// The line at the start of the bytes, and its length.
fn parse(bytes: &Bytes) -> Option<(usize, Line)> {
    let mut rest = bytes.clone();
    let (length, sum) = (rest.try_get_u32_le().ok()? as usize, rest.try_get_u32_le().ok()?);
    if length > MAX_LENGTH || length > rest.len() {
        return None;
    }
    rest.truncate(length);
    let content = rest.clone();
    let kind = rest.try_get_u8().ok()?;
    let version = Version { epoch: rest.try_get_u64_le().ok()?, sequence: rest.try_get_u64_le().ok()? };
    let key_length = rest.try_get_u32_le().ok()? as usize;
    // The checksum is compared last, because it is slow to compute, and the search for the next
    // line after damage calls this function for each byte.
    let is_plausible = matches!(kind, APPENDED | CONFIRMED) && key_length <= rest.len();
    if !is_plausible || CRC.checksum(&content) != sum {
        return None;
    }
    let key = rest.split_to(key_length);
    let line = match kind {
        APPENDED => Line::Append(key, version, rest),
        _ => Line::Confirm(key, version),
    };
    Some((HEAD + length, line))
}

#[cfg(test)]
mod tests;
