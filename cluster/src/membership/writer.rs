//! The only thread that writes the Raft log to the disk. Writes that arrive while it is busy share
//! its next transaction. Thus one sync is enough for many entries, and the disk never blocks a
//! thread of tokio.
//!
//! If the disk is full or fails, the writes wait until it works again. Raft stops on this node meanwhile,
//! but the process keeps its memory, which may have the last copy of keys. Each attempt opens and checks
//! the file again, and repeats all changes, because the system may have dropped the pages of a failed sync.

use std::io;
use std::ops::ControlFlow;
use std::thread;
use std::time::Duration;

use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

use super::disk::{Disk, DiskError, Edit};
use crate::files::DiskWait;

/// The most jobs that the thread takes from the queue before it writes a transaction. The
/// transaction also contains the [`Job::Lazy`] writes that the thread took earlier and has not
/// written yet.
const BATCH: usize = 256;

/// The most writes that may wait for the disk. Raft waits for earlier writes before it sends many
/// more, so there are only a few as long as the disk works.
const MAX_WAITING: usize = 4096;

/// When the queue is full, [`Writer::close`] waits for this time before it tries again.
const UNTIL_ROOM: Duration = Duration::from_millis(10);

/// The pause between two attempts to write to a bad disk.
const BAD_DISK_PAUSE: Duration = Duration::from_millis(200);

/// Called when a write is on the disk, or has failed.
type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

enum Job {
    Write(Vec<Edit>, Done),
    /// A write that may be lost in a crash. It waits for the next `Write` or `Close`.
    Lazy(Edit),
    Close(oneshot::Sender<()>),
}

/// A handle to the thread.
#[derive(Clone)]
pub(super) struct Writer {
    jobs: mpsc::Sender<Job>,
    wait: DiskWait,
}

impl Writer {
    /// Starts the thread.
    pub(super) fn start(disk: Disk) -> io::Result<Writer> {
        let (jobs, queue) = mpsc::channel(MAX_WAITING);
        let mut batches = Batches { disk, failure: None, edits: Vec::new(), waiting: Vec::new(), is_retrying: false };
        if forebay_platform::is_simulated() {
            forebay_platform::simulate_writer(queue, BATCH, move |jobs| batches.write(jobs));
        } else {
            let writing = move || forebay_tasks::essential_blocking("raft-log", || batches.run(queue));
            thread::Builder::new().name("raft-log".to_owned()).spawn(writing)?;
        }
        Ok(Writer { jobs, wait: DiskWait::default() })
    }

    /// The time for which writes have waited without progress, because the disk hangs, fails or is full.
    pub(super) fn waiting_for(&self) -> Duration {
        self.wait.time()
    }

    /// False if so many writes wait that further proposals could fill the queue, which would end Raft.
    pub(super) fn has_room(&self) -> bool {
        self.jobs.capacity() > MAX_WAITING / 2
    }

    /// Writes after all earlier writes. Calls `done` when the data is on the disk, or when the
    /// write has failed.
    pub(super) fn write_then(&self, edits: Vec<Edit>, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let awaited = self.wait.begin();
        let done = move |result| {
            drop(awaited);
            done(result);
        };
        match self.jobs.try_send(Job::Write(edits, Box::new(done))) {
            Err(TrySendError::Full(Job::Write(_, done))) => done(Err(full())),
            Err(TrySendError::Closed(Job::Write(_, done))) => done(Err(closed())),
            Ok(()) | Err(_) => {}
        }
    }

    /// Writes, and returns when the data is on the disk.
    pub(super) async fn write(&self, edits: Vec<Edit>) -> io::Result<()> {
        let (sender, written) = oneshot::channel();
        self.write_then(edits, move |result| drop(sender.send(result)));
        written.await.unwrap_or_else(|_| Err(closed()))
    }

    /// Queues a write that may be lost in a crash.
    pub(super) fn write_lazily(&self, edit: Edit) {
        // If the file is closed or the queue is full, the write is lost, which its caller
        // tolerates.
        let _lost = self.jobs.try_send(Job::Lazy(edit));
    }

    /// Completes all writes and closes the file.
    pub(super) async fn close(&self) {
        let (sender, closed) = oneshot::channel();
        let mut job = Job::Close(sender);
        while let Err(TrySendError::Full(refused)) = self.jobs.try_send(job) {
            job = refused;
            tokio::time::sleep(UNTIL_ROOM).await;
        }
        let _ended = closed.await;
    }
}

fn full() -> io::Error {
    io::Error::other(format!("{MAX_WAITING} writes of the Raft log wait for the disk, which does not keep up"))
}

fn closed() -> io::Error {
    io::Error::other("the Raft log is closed")
}

/// The state of the thread.
struct Batches {
    disk: Disk,
    /// Set if the file cannot be opened again after a failed write, because it is damaged. All later writes
    /// fail too, until the node restarts.
    failure: Option<String>,
    edits: Vec<Edit>,
    waiting: Vec<Done>,
    /// True if the last attempt has failed, and will be repeated.
    is_retrying: bool,
}

impl Batches {
    fn run(mut self, mut queue: mpsc::Receiver<Job>) {
        let mut jobs = Vec::new();
        while self.is_retrying && !queue.is_closed() || queue.blocking_recv_many(&mut jobs, BATCH) > 0 {
            let ControlFlow::Continue(pause) = self.write(std::mem::take(&mut jobs)) else { return };
            if let Some(pause) = pause {
                thread::sleep(pause);
                jobs.extend(std::iter::from_fn(|| queue.try_recv().ok()));
            }
        }
    }

    /// Continues with a pause if the write must be repeated.
    fn write(&mut self, jobs: Vec<Job>) -> ControlFlow<(), Option<Duration>> {
        let Batches { disk, failure, edits, waiting, is_retrying } = self;
        let mut close = None;
        for job in jobs {
            match job {
                Job::Write(more, done) => {
                    edits.extend(more);
                    waiting.push(done);
                }
                Job::Lazy(edit) => edits.push(edit),
                Job::Close(sender) => {
                    close = Some(sender);
                    break;
                }
            }
        }
        if waiting.is_empty() && close.is_none() {
            return ControlFlow::Continue(None);
        }
        if failure.is_none() && !edits.is_empty() {
            match disk.write(edits) {
                Ok(()) if std::mem::take(is_retrying) => tracing::info!("the Raft log is written again"),
                Ok(()) => {}
                Err(problem @ (DiskError::Full { .. } | DiskError::Io { .. }))
                    if close.is_none() && disk.can_reopen() =>
                {
                    if !std::mem::replace(is_retrying, true) {
                        tracing::error!("this node keeps its keys, but cannot follow its cluster for now: {problem}");
                    }
                    return ControlFlow::Continue(Some(BAD_DISK_PAUSE));
                }
                Err(problem) => {
                    tracing::error!("this node no longer takes part in the cluster: {problem}");
                    (*failure, *is_retrying) = (Some(problem.to_string()), false);
                }
            }
        }
        edits.clear();
        for done in waiting.drain(..) {
            done(failure.clone().map_or(Ok(()), |problem| Err(io::Error::other(problem))));
        }
        if let Some(sender) = close {
            disk.close();
            let _gone = sender.send(());
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(None)
    }
}

#[cfg(test)]
mod tests {
    use super::super::disk::Item;
    use super::*;

    #[tokio::test]
    async fn a_lazy_write_is_on_the_disk_after_closing() {
        let directory = tempfile::tempdir().expect("a directory");
        let (disk, _) = Disk::open(Some(directory.path())).expect("a new file");
        let writer = Writer::start(disk).expect("a thread");
        let vote = super::super::raft::Vote::new(3, 2);
        writer.write_lazily(Edit::put(Item::Vote, &vote));
        writer.close().await;
        let (_disk, contents) = Disk::open(Some(directory.path())).expect("it was closed");
        assert_eq!(contents.vote, Some(vote));
    }

    #[tokio::test]
    async fn the_error_of_a_broken_disk_names_the_file_and_repeats_for_all_later_writes() {
        let (disk, is_broken) = super::super::disk::tests::failing();
        let writer = Writer::start(disk).expect("a thread");
        let vote = super::super::raft::Vote::new(3, 2);
        writer.write(vec![Edit::put(Item::Vote, &vote)]).await.expect("there is room");
        is_broken.store(true, std::sync::atomic::Ordering::Relaxed);
        let refused = writer.write(vec![Edit::put(Item::Vote, &vote)]).await.expect_err("it is read-only");
        assert!(refused.to_string().contains("/data/raft.redb") && refused.to_string().contains("hint:"), "{refused}");
        is_broken.store(false, std::sync::atomic::Ordering::Relaxed);
        writer.write(vec![Edit::put(Item::Vote, &vote)]).await.expect_err("the content of the disk is unknown");
        writer.close().await;
    }

    #[tokio::test]
    async fn a_closed_file_refuses_writes() {
        let (disk, _) = Disk::open(None).expect("memory");
        let writer = Writer::start(disk).expect("a thread");
        writer.close().await;
        assert!(writer.write(vec![Edit::CutFrom(0)]).await.is_err());
    }
}
