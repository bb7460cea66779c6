//! The journal's file, and the records of it that are still needed.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use forebay_cluster::files::{self, LengthMark, Level, SlowWrites};
use forebay_cluster::state::SlotSet;
use tracing::{error, info, warn};

use super::damage::Damage;
use super::line::{self, APPENDED, CONFIRMED, HEAD, Line};
use super::record::{KeyRecord, Version};
use super::{Live, Message, reading};

/// The file is rewritten when it is longer than this and less than a quarter of it is still needed.
pub(super) const REWRITE_FROM: u64 = 8 << 20;
const REWRITE_SHARE: u64 = 4;

/// After a rewrite has failed, the file must grow by this many bytes until the next attempt.
const REWRITE_AGAIN: u64 = 1 << 20;

/// After a failed write, the disk counts as working when it has room for this many bytes.
const PROBE_BYTES: usize = 256 << 10;

pub(super) struct Pages {
    path: PathBuf,
    pub(super) file: File,
    /// The length of the file's good part.
    pub(super) length: u64,
    /// The head of the file's first line. It identifies the file in the length mark.
    first: u64,
    length_mark: LengthMark,
    pub(super) live: Live,
    pub(super) live_bytes: u64,
    /// The file is damaged, or could not be truncated to its good part. It must be rewritten before
    /// the next write.
    pub(super) is_bad: bool,
    /// Damage that is not kept aside yet. Until then, the file must not change.
    damage: Option<Damage>,
    pub(super) was_damaged: bool,
    /// Lines with confirmations that could not be written. Without them, the next start would
    /// repeat old writes.
    unwritten: Vec<u8>,
    /// The last write has failed.
    is_failing: bool,
    rewrite_from: u64,
    slow_writes: SlowWrites,
}

impl Pages {
    /// Opens or creates the file. Damage is reported and kept aside, and is not an error.
    pub(super) fn open(path: PathBuf) -> io::Result<Pages> {
        let (mut file, mut content) = (files::open(&path)?, Vec::new());
        file.read_to_end(&mut content)?;
        files::sync_directory_of(&path)?;
        let content = Bytes::from(content);
        let (length_mark, level) = LengthMark::open(&path).map_err(|error| error.source)?;
        let mut pages = Pages {
            path,
            file,
            length: content.len() as u64,
            first: first_head(&content),
            length_mark,
            live: HashMap::new(),
            live_bytes: 0,
            is_bad: false,
            damage: None,
            was_damaged: false,
            unwritten: Vec::new(),
            is_failing: false,
            rewrite_from: REWRITE_FROM,
            slow_writes: SlowWrites::default(),
        };
        let is_of_this_file = level.file == pages.first || !reading::begins_intact(&content);
        let synced = if is_of_this_file { level.reached as usize } else { 0 };
        let parts = reading::read(&content, synced, |line| pages.note(line));
        match Damage::of(&content, parts, synced) {
            Some(damage) => pages.recover(damage),
            // The former process may have ended before it synced its last lines.
            None if pages.file.sync_data().is_ok() => pages.mark(),
            None => {}
        }
        Ok(pages)
    }

    /// Keeps the damage aside, and rewrites the file without it. If the disk refuses this, the next
    /// write tries again.
    fn recover(&mut self, damage: Damage) {
        (self.is_bad, self.was_damaged) = (true, true);
        let kept = damage.keep_aside(&self.path);
        damage.report(&self.path, &kept, self.live.len());
        match kept {
            Ok(_) => {
                let rewritten = self.rewrite();
                self.log_change(&rewritten);
            }
            Err(_) => self.damage = Some(damage),
        }
    }

    fn note(&mut self, line: Line) {
        match line {
            Line::Append(key, version, record) => self.add(key, version, record),
            Line::Confirm(key, version) => drop(self.remove(&key, version)),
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

    /// Returns true if the key had a record up to this version.
    fn remove(&mut self, key: &Bytes, version: Version) -> bool {
        let is_obsolete = self.live.get(key).is_some_and(|(known, _)| *known <= version);
        if is_obsolete {
            let removed = self.live.remove(key);
            self.live_bytes -= removed.map_or(0, |(_, record)| (key.len() + record.len()) as u64);
        }
        is_obsolete
    }

    /// Writes the waiting messages, and replies to them.
    pub(super) fn write(&mut self, messages: Vec<Message>) {
        let (out, waits) = self.lines(&messages);
        let began = Instant::now();
        let written = if out.is_empty() { Ok(()) } else { self.put_or_undo(&out, waits) };
        self.slow_writes.note(self.path.display(), began);
        let written = written.map_err(|error| Arc::<str>::from(error.to_string()));
        let mut answers = Vec::new();
        for message in messages {
            match message {
                Message::Append { key, version, record, answer } => {
                    if written.is_ok() {
                        self.add(key, version, record);
                    }
                    answers.push(answer);
                }
                // The record is no longer needed, even if the file could not note this.
                Message::Confirm { key, version } => {
                    if self.remove(&key, version) && written.is_err() {
                        line::put(&mut self.unwritten, CONFIRMED, &key, version, &[]);
                    }
                }
                Message::Adopt { answer } => {
                    let _gone = answer.send(self.adopt().map_err(|error| Arc::from(error.to_string())));
                }
                Message::Probe { answer } => {
                    let probed = files::probe(&self.path, PROBE_BYTES).and_then(|()| self.put(&[], true));
                    let _gone = answer.send(probed.map_err(|error| Arc::from(error.to_string())));
                }
                Message::Find { key, answer } => {
                    let _gone = answer.send(self.live.get(&key).map(|(_, record)| record.clone()));
                }
                Message::ListOutside { slots, answer } => {
                    let _gone = answer.send(self.outside(&slots));
                }
            }
        }
        if written.is_ok() && (waits || self.live.is_empty()) {
            self.mark();
        }
        answers.into_iter().for_each(|answer| drop(answer.send(written.clone())));
        self.shorten();
    }

    /// As [`Self::put`]. After a panic, the lines leave the file before their clients get an error.
    fn put_or_undo(&mut self, out: &[u8], syncs: bool) -> io::Result<()> {
        let put = || self.put(out, syncs).inspect(|()| forebay_tasks::fail_point("journal"));
        forebay_tasks::catch("journal", put).unwrap_or_else(|_| {
            self.undo_unanswered();
            Err(io::Error::other("the journal has failed with an internal error"))
        })
    }

    /// Rewrites the file after a panic. It may have records that were not acknowledged.
    pub(super) fn undo_unanswered(&mut self) {
        self.is_bad = true;
        let _logged = self.put(&[], true);
    }

    /// Gives all records the epoch of a former cluster. A line cannot lower a version, so the file
    /// is rewritten.
    fn adopt(&mut self) -> io::Result<()> {
        for (version, encoded) in self.live.values_mut() {
            if let Some(record) = KeyRecord::decode(encoded.clone()).map(KeyRecord::of_former_cluster) {
                (*version, *encoded) = (record.version(), record.encode());
            }
        }
        self.is_bad = true;
        self.put(&[], true)
    }

    /// The lines to write for these messages, and whether a client waits for them.
    fn lines(&self, messages: &[Message]) -> (Vec<u8>, bool) {
        let (mut out, mut waits) = (Vec::new(), false);
        for message in messages {
            match message {
                Message::Append { key, version, record, .. } => {
                    waits = true;
                    line::put(&mut out, APPENDED, key, *version, record);
                }
                Message::Confirm { key, version } => line::put(&mut out, CONFIRMED, key, *version, &[]),
                Message::Find { .. } | Message::ListOutside { .. } | Message::Adopt { .. } | Message::Probe { .. } => {}
            }
        }
        (out, waits)
    }

    /// Writes and syncs the last confirmations.
    pub(super) fn close(mut self) {
        if self.put(&[], true).is_err() && !self.unwritten.is_empty() {
            warn!("the next start repeats some writes of {} that the database has already", self.path.display());
        }
    }

    fn outside(&self, slots: &SlotSet) -> Vec<(Bytes, Version, Bytes)> {
        let records = self.live.iter().filter(|(key, _)| !slots.contains(forebay_cluster::slot_of(key)));
        records.map(|(key, (version, record))| (key.clone(), *version, record.clone())).collect()
    }

    fn put(&mut self, out: &[u8], syncs: bool) -> io::Result<()> {
        let repaired = if self.is_bad { self.rewrite() } else { Ok(()) };
        let done = repaired.and_then(|()| self.append(out, syncs));
        // A write without a sync does not show that the disk works again.
        if syncs || done.is_err() {
            self.log_change(&done);
        }
        done
    }

    fn append(&mut self, out: &[u8], syncs: bool) -> io::Result<()> {
        let behind_unwritten = self.length + self.unwritten.len() as u64;
        let written = self.file.write_all_at(&self.unwritten, self.length);
        let written = written.and_then(|()| self.file.write_all_at(out, behind_unwritten));
        if let Err(error) = written.and_then(|()| if syncs { self.file.sync_data() } else { Ok(()) }) {
            // A record that could not be synced may still be in the file. It must not return at the
            // next start.
            self.is_bad = self.file.set_len(self.length).and_then(|()| self.file.sync_data()).is_err();
            return Err(error);
        }
        if self.length == 0 {
            self.first = first_head(if self.unwritten.is_empty() { out } else { &self.unwritten });
        }
        self.length = behind_unwritten + out.len() as u64;
        self.unwritten = Vec::new();
        Ok(())
    }

    /// Logs the first failure, and the first success after it.
    fn log_change(&mut self, result: &io::Result<()>) {
        let path = self.path.display();
        match (std::mem::replace(&mut self.is_failing, result.is_err()), result) {
            (false, Err(error)) => error!("{path} cannot be written, so write-behind refuses new writes: {error}"),
            (true, Ok(())) => info!("{path} can be written again"),
            _ => {}
        }
    }

    /// Notes that the file is on disk in its present length. A file without needed records may
    /// disappear, so its length mark claims nothing.
    fn mark(&mut self) {
        let reached = if self.live.is_empty() { 0 } else { self.length };
        self.length_mark.raise(Level { file: self.first, reached });
    }

    /// Rewrites a long file if most of it is no longer needed.
    fn shorten(&mut self) {
        if self.length > self.rewrite_from
            && self.length > REWRITE_SHARE * self.live_bytes
            && let Err(error) = self.rewrite()
        {
            self.rewrite_from = self.length + REWRITE_AGAIN;
            warn!(path = %self.path.display(), "the journal could not be rewritten, and keeps growing: {error}");
        }
    }

    /// Writes the records that are still needed into a new file, which replaces this one.
    pub(super) fn rewrite(&mut self) -> io::Result<()> {
        if let Some(damage) = &self.damage {
            let aside = damage.keep_aside(&self.path)?;
            warn!("the damaged bytes of {} are now kept in {}", self.path.display(), aside.display());
            self.damage = None;
        }
        let mut out = Vec::new();
        for (key, (version, record)) in &self.live {
            line::put(&mut out, APPENDED, key, *version, record);
        }
        self.length_mark.clear();
        self.file = files::replace(&self.path, &out)?;
        (self.length, self.first) = (out.len() as u64, first_head(&out));
        (self.unwritten, self.rewrite_from) = (Vec::new(), REWRITE_FROM);
        // Until the new name is on disk, a power failure could bring back the former file.
        self.is_bad = true;
        files::sync_directory_of(&self.path)?;
        self.is_bad = false;
        self.mark();
        Ok(())
    }
}

fn first_head(content: &[u8]) -> u64 {
    content.first_chunk::<HEAD>().map_or(0, |head| u64::from_le_bytes(*head))
}
