//! The journal: acknowledged writes that are not in the database yet, on disk. The file is a
//! sequence of binary lines ([`line`](mod@line)).
//!
//! A thread writes the file ([`pages`]). Messages that arrive while it waits for the disk are
//! written and synced together. Each record of a key replaces all earlier ones. If a write fails,
//! the file is truncated to its last good length, and the waiting clients get an error. When most
//! of a long file is no longer needed, it is rewritten.
//!
//! A start reads all intact lines ([`reading`]), and compares the file's length with its length mark.
//! It reports what is missing, and keeps damaged bytes aside before the file changes ([`damage`]).
//!
//! The files of the append-only log ([`segments`]) use the same length mark, and keep damage aside, too.

#![forbid(unsafe_code)]

mod checksums;
pub mod cutoffs;
mod damage;
pub mod dead_letters;
mod line;
mod pages;
mod reading;
pub mod record;
pub mod segments;
pub mod sources;

use std::collections::HashMap;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use forebay_cluster::files::{DiskWait, HANGS_AFTER, LengthMark};
use forebay_cluster::state::SlotSet;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tracing::error;

use line::{FIXED, MAX_LENGTH};
use pages::Pages;
use record::Version;

/// The file's name within the data directory.
pub const FILE: &str = "pending-writes";

/// The most messages that may wait for the disk.
const MAX_WAITING: usize = 4096;

/// The most messages that are written together.
const MAX_TOGETHER: usize = 1024;

/// The records that are still needed, by key.
pub type Live = HashMap<Bytes, (Version, Bytes)>;

/// Sends messages to the journal's thread.
pub struct Journal {
    messages: Mutex<Option<mpsc::Sender<Message>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
    wait: DiskWait,
    /// The reason why the last write has failed.
    error: Mutex<Option<Arc<str>>>,
    /// True if the start has found damage.
    pub was_damaged: bool,
}

enum Message {
    Append { key: Bytes, version: Version, record: Bytes, answer: oneshot::Sender<Result<(), Arc<str>>> },
    Confirm { key: Bytes, version: Version },
    Find { key: Bytes, answer: oneshot::Sender<Option<Bytes>> },
    ListOutside { slots: SlotSet, answer: oneshot::Sender<Vec<(Bytes, Version, Bytes)>> },
    Adopt { answer: oneshot::Sender<Result<(), Arc<str>>> },
    Probe { answer: oneshot::Sender<Result<(), Arc<str>>> },
}

impl Journal {
    /// True if the directory has a journal, or has had one. True also if this is unknown.
    pub fn is_in(directory: &Path) -> bool {
        let path = directory.join(FILE);
        [LengthMark::path_of(&path), path].iter().any(|path| path.try_exists().unwrap_or(true))
    }

    /// Opens the journal in a directory, and reads its records.
    ///
    /// # Errors
    /// When the file cannot be read, or opened for writing.
    pub fn open(directory: &Path) -> io::Result<(Journal, Live)> {
        let pages = Pages::open(directory.join(FILE))?;
        let live = pages.live.clone();
        Ok((Journal::start(directory, Some(pages))?, live))
    }

    /// A journal whose thread creates the file, so that the caller does not wait for the disk.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub fn create(directory: &Path) -> io::Result<Journal> {
        Journal::start(directory, None)
    }

    fn start(directory: &Path, mut pages: Option<Pages>) -> io::Result<Journal> {
        let (path, was_damaged) = (directory.join(FILE), pages.as_ref().is_some_and(|pages| pages.was_damaged));
        let (messages, mut inbox) = mpsc::channel(MAX_WAITING);
        let messages = Mutex::new(Some(messages));
        let (wait, error) = Default::default();
        if forebay_platform::is_simulated() {
            forebay_platform::simulate_writer(inbox, MAX_TOGETHER, move |messages| {
                write_together(&path, &mut pages, messages, &mut false);
                ControlFlow::Continue(None)
            });
            return Ok(Journal { messages, thread: Mutex::new(None), wait, error, was_damaged });
        }
        let mut is_restart = false;
        let thread = forebay_tasks::thread("journal", move || {
            if std::mem::replace(&mut is_restart, true)
                && let Some(pages) = &mut pages
            {
                pages.undo_unanswered();
            }
            write(&path, &mut pages, &mut inbox);
        })?;
        Ok(Journal { messages, thread: Mutex::new(Some(thread)), wait, error, was_damaged })
    }

    /// Returns when the record is on disk.
    ///
    /// # Errors
    /// When the record could not be saved. It will not be saved later either.
    pub async fn append(&self, key: Bytes, version: Version, record: Bytes) -> Result<(), Arc<str>> {
        if key.len() + record.len() + FIXED > MAX_LENGTH {
            return Err(Arc::from("the value is too large for the journal"));
        }
        self.save(|answer| Message::Append { key, version, record, answer }).await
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

    /// The key's record, if it is still needed.
    pub async fn find(&self, key: Bytes) -> Option<Bytes> {
        let (answer, found) = oneshot::channel();
        let messages = self.messages.lock().clone()?;
        messages.send(Message::Find { key, answer }).await.ok()?;
        drop(messages);
        found.await.ok()?
    }

    /// The records of all slots but these. Empty if the journal is closed.
    pub async fn records_outside(&self, slots: SlotSet) -> Vec<(Bytes, Version, Bytes)> {
        // If the thread fails, an empty list would pass for a journal without pending writes.
        loop {
            let (answer, listed) = oneshot::channel();
            let Some(messages) = self.messages.lock().clone() else { return Vec::new() };
            if messages.send(Message::ListOutside { slots: slots.clone(), answer }).await.is_err() {
                return Vec::new();
            }
            drop(messages);
            if let Ok(records) = listed.await {
                return records;
            }
        }
    }

    /// Turns all records into records of [`Version::FORMER_CLUSTER`].
    ///
    /// # Errors
    /// When the file cannot be written now. The records have their new versions even so.
    pub async fn adopt(&self) -> Result<(), Arc<str>> {
        self.save(|answer| Message::Adopt { answer }).await
    }

    /// The reason why the last write has failed.
    pub fn error(&self) -> Option<Arc<str>> {
        self.error.lock().clone()
    }

    /// True if a write has waited for the disk for [`HANGS_AFTER`].
    pub fn hangs(&self) -> bool {
        self.wait.time() >= HANGS_AFTER
    }

    /// After a failed write, tries whether the disk works again. A node that has given its slots away
    /// gets no write that would show it.
    pub async fn probe(&self) {
        if self.error().is_some() {
            let _noted = self.save(|answer| Message::Probe { answer }).await;
        }
    }

    /// Sends a message, and waits until its result is on disk.
    async fn save(
        &self,
        message: impl FnOnce(oneshot::Sender<Result<(), Arc<str>>>) -> Message,
    ) -> Result<(), Arc<str>> {
        let (answer, written) = oneshot::channel();
        let gone = || Arc::from("the journal is closed");
        let messages = self.messages.lock().clone().ok_or_else(gone)?;
        let _awaited = self.wait.begin();
        messages.send(message(answer)).await.map_err(|_| gone())?;
        let result = written.await.unwrap_or_else(|_| Err(Arc::from("the journal has failed with an internal error")));
        *self.error.lock() = result.clone().err();
        result
    }

    /// Closes the journal, and waits until all earlier messages are written.
    pub fn close(&self) {
        drop(self.messages.lock().take());
        if let Some(thread) = self.thread.lock().take() {
            let _ended = thread.join();
        }
    }
}

fn write(path: &Path, pages: &mut Option<Pages>, inbox: &mut mpsc::Receiver<Message>) {
    let (mut together, mut is_logged) = (Vec::new(), false);
    while inbox.blocking_recv_many(&mut together, MAX_TOGETHER) > 0 {
        write_together(path, pages, std::mem::take(&mut together), &mut is_logged);
    }
    if let Some(pages) = pages.take() {
        pages.close();
    }
}

fn write_together(path: &Path, pages: &mut Option<Pages>, messages: Vec<Message>, is_logged: &mut bool) {
    match pages.take().map_or_else(|| Pages::open(path.to_owned()), Ok) {
        Ok(opened) => pages.insert(opened).write(messages),
        Err(error) => {
            if !std::mem::replace(is_logged, true) {
                error!("{} cannot be created, so write-behind refuses writes: {error}", path.display());
            }
            refuse(messages, &Arc::from(error.to_string()));
        }
    }
}

/// Answers the messages without a file, which has no records to confirm or to list.
fn refuse(messages: Vec<Message>, reason: &Arc<str>) {
    for message in messages {
        if let Message::Append { answer, .. } | Message::Adopt { answer } | Message::Probe { answer } = message {
            let _gone = answer.send(Err(Arc::clone(reason)));
        }
    }
}

#[cfg(test)]
mod tests;
