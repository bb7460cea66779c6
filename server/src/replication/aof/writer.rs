//! The task that writes the buffer to the disk, and syncs it. All writes that arrive during one sync
//! share the next one. That sync also waits a moment for the clients that the last one has released.
//! Otherwise the clients would form two groups, and each write would wait for two syncs.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_cluster::files::HANGS_AFTER;
use forebay_journal::segments::SegmentWriter;
use tracing::{error, warn};

use super::buffer::{Frame, NextWrite, WRITE_BYTES};
use super::health::Progress;
use super::{AppendOnlyLog, Fsync};

/// The least time between two writes of a few records. A crash of the process loses so much.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// The age at which an append is synced, even if no request waits for it.
const SYNC_AGE: Duration = Duration::from_secs(1);

/// While an append is older than this and not on disk, replies wait. With [`CHECK_INTERVAL`], that keeps
/// the promise of two seconds.
const LATE_AGE: Duration = Duration::from_millis(1800);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// While a write or sync takes longer than this, new writes wait before they run. That begins before
/// [`LATE_AGE`], so with `everysec` no reply waits for a disk that suddenly hangs.
const STALLED_AFTER: Duration = Duration::from_millis(600);

/// A sync waits for further requests for one part in this many of the last sync's duration, but no
/// longer than [`LONGEST_GATHERING`].
const GATHERING_SHARE: u32 = 4;
const LONGEST_GATHERING: Duration = Duration::from_millis(2);

/// The least time between two warnings about a slow disk.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

impl AppendOnlyLog {
    pub async fn keep_writing(self: Arc<Self>) -> ! {
        let (mut written_at, mut warned_at) = (Instant::now(), None::<Instant>);
        loop {
            let syncs = self.work_due(written_at).await;
            // The write may also take appends that come after this line.
            let (oldest, log) = (self.buffer.lock().unsynced_since.or(Some(Instant::now())), Arc::clone(&self));
            let mut writing = pin!(forebay_platform::spawn_blocking(move || log.write_while_awaited(syncs)));
            // The sum of the checks leaves out a pause of the whole process, which the disk has not caused.
            let mut waited = Duration::ZERO;
            while tokio::time::timeout(CHECK_INTERVAL, &mut writing).await.is_err() {
                waited += CHECK_INTERVAL;
                self.note_progress(waited);
                if self.check_age(oldest) && warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
                    warned_at = Some(Instant::now());
                    warn!(
                        "the disk is too slow to sync the append-only log each second, so replies to writes wait for it"
                    );
                }
            }
            written_at = Instant::now();
            self.check_age(None);
            self.note_progress(Duration::ZERO);
        }
    }

    /// Notes for how long the writer has waited for its present write.
    fn note_progress(&self, waited: Duration) {
        let progress = if waited >= HANGS_AFTER {
            Progress::Hangs
        } else if waited >= STALLED_AFTER && self.settings.fsync.load() != Fsync::No {
            Progress::Stalled
        } else {
            Progress::Usual
        };
        if self.buffer.lock().trouble.progress != progress {
            self.update(|buffer| buffer.trouble.progress = progress);
        }
    }

    /// Writes the buffer, and syncs again while requests wait. That saves each sync two changes of thread.
    /// Blocks for about [`CHECK_INTERVAL`] at most, or for one sync.
    fn write_while_awaited(&self, syncs: bool) {
        let began = Instant::now();
        let mut written_from = began;
        while self.write(syncs) && syncs && !forebay_platform::is_simulated() {
            let limit = (written_from.elapsed() / GATHERING_SHARE).min(LONGEST_GATHERING);
            let mut buffer = self.buffer.lock();
            self.has_gathered.wait_while_for(&mut buffer, |buffer| buffer.expects_requests(), limit);
            written_from = Instant::now();
            if !buffer.is_sync_awaited() || written_from - began >= CHECK_INTERVAL {
                return;
            }
        }
    }

    /// Writes the buffer, and returns false after an error. Blocks.
    pub fn write(&self, syncs: bool) -> bool {
        let mut files = self.files.lock();
        let NextWrite { frames, commits_through } = {
            let mut buffer = self.buffer.lock();
            buffer.unsynced_since.take_if(|_| syncs);
            buffer.take()
        };
        let (bytes, mut written) = (frames.iter().map(Frame::len).sum(), 0);
        let writing = || -> io::Result<()> {
            for frame in frames {
                written += write_frame(&mut files, &frame)?;
            }
            commits_through.map_or(Ok(()), |_| files.commit())?;
            if syncs { files.sync() } else { Ok(()) }
        };
        let result = forebay_tasks::catch("append-only-log", writing);
        let problem = result.unwrap_or_else(|_| Err(io::Error::other("an internal error"))).err();
        if let Some(problem) = problem.as_ref().filter(|_| !self.is_failing()) {
            error!("the append-only log cannot be written, so writes are refused until a snapshot is saved: {problem}");
        }
        self.update(|buffer| {
            if let Some(problem) = &problem {
                // After a failed sync, the system may have dropped the pages. So no retry can be trusted.
                buffer.discard();
                buffer.error = Some(problem.to_string());
            }
            buffer.note_written(bytes, written, commits_through.filter(|_| syncs));
        });
        problem.is_none()
    }

    /// Waits until there is something to do. Returns true if that includes a sync.
    async fn work_due(&self, written_at: Instant) -> bool {
        loop {
            let now = Instant::now();
            let (write_at, sync_at) = {
                let buffer = self.buffer.lock();
                let periodic = buffer.unsynced_since.filter(|_| self.settings.fsync.load() != Fsync::No);
                let write_at = |bytes| if bytes < WRITE_BYTES { written_at + WRITE_INTERVAL } else { now };
                let sync_at = buffer.is_sync_awaited().then_some(now).or(periodic.map(|since| since + SYNC_AGE));
                (buffer.unwritten().map(write_at), sync_at)
            };
            match write_at.into_iter().chain(sync_at).min() {
                Some(at) if at <= now => return sync_at.is_some_and(|at| at <= now),
                Some(at) => drop(tokio::time::timeout(at - now, self.has_work.notified()).await),
                None => self.has_work.notified().await,
            }
        }
    }

    /// Notes whether a sync is overdue, and returns true if it has become so. `in_progress` is the time of
    /// the oldest append that the writer is busy with.
    fn check_age(&self, in_progress: Option<Instant>) -> bool {
        let is_promised = self.settings.fsync.load() == Fsync::EverySecond;
        let (oldest, was_late) = {
            let buffer = self.buffer.lock();
            (in_progress.or(buffer.unsynced_since), buffer.is_late)
        };
        let is_late = is_promised && oldest.is_some_and(|oldest| oldest.elapsed() >= LATE_AGE);
        if is_late != was_late {
            self.update(|buffer| {
                (buffer.is_late, buffer.late_syncs) = (is_late, buffer.late_syncs + u64::from(is_late))
            });
        }
        is_late && !was_late
    }
}

fn write_frame(files: &mut SegmentWriter, frame: &Frame) -> io::Result<u64> {
    let parts: Vec<&[u8]> = frame.parts.iter().map(|part| &part[..]).chain([&frame.tail[..]]).collect();
    files.append(frame.segment, frame.follows_gap, &parts, frame.commits)
}
