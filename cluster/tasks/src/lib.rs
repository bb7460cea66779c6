//! Supervises the permanent tasks and threads of a process.
//!
//! **Invariant.** *No task dies in silence.* Each of them runs within [`catch`], which
//! logs and counts a panic. Then one of two things happens:
//!
//! - Most tasks start again after a pause ([`keep`], [`thread`], [`Supervisor`]). Such a task must
//!   tolerate being cut off at any point, or repair its state afterwards ([`keep_with`]).
//! - A task is [`essential`] if the store or the membership cannot be trusted after its failure.
//!   The process exits, and the cluster treats that as a crash.

#![forbid(unsafe_code)]

mod backoff;
mod failures;
mod injection;
mod set;

pub use backoff::Backoff;
pub use failures::{failures, has_panicked_within, log_panics, panics};
pub use injection::{fail_point, inject};
pub use set::Tasks;

use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use tracing::{error, info};

/// The pause after a task's first failure. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// After this time without a failure, the pauses begin with the shortest one again.
const BACKOFF_RESET_TIME: Duration = Duration::from_secs(60);

/// A task has panicked. The failure is logged and counted already.
#[derive(Debug, PartialEq, Eq)]
pub struct TaskFailed;

/// Runs a task until it returns, and starts it again after each failure.
pub async fn keep<F: Future>(task: &'static str, start: impl FnMut() -> F) -> F::Output {
    keep_with(task, start, || {}).await
}

/// As [`keep`], but calls `repair` right after each failure, before the pause.
pub async fn keep_with<F: Future>(task: &'static str, mut start: impl FnMut() -> F, repair: impl Fn()) -> F::Output {
    let mut supervisor = Supervisor::new(task);
    loop {
        if let Ok(output) = supervisor.run(async { start().await }).await {
            return output;
        }
        while catch(task, &repair).is_err() {
            tokio::time::sleep(LONGEST_PAUSE).await;
        }
    }
}

/// As [`keep`], on a new thread that is named after the task.
///
/// # Errors
/// If the system cannot create the thread.
pub fn thread(task: &'static str, mut work: impl FnMut() + Send + 'static) -> io::Result<JoinHandle<()>> {
    Builder::new().name(task.to_owned()).spawn(move || {
        let mut supervisor = Supervisor::new(task);
        while catch(task, &mut work).is_err() {
            supervisor.note_failure(Instant::now());
            std::thread::sleep(supervisor.backoff.pause());
            supervisor.log_restart();
        }
    })
}

/// Runs a task without which the node must not go on. If it fails, the process exits.
pub async fn essential<F: Future>(task: &'static str, work: F) -> F::Output {
    attempt(task, work).await.unwrap_or_else(|TaskFailed| exit(task))
}

/// As [`essential`], for the work of a thread.
pub fn essential_blocking<T>(task: &'static str, work: impl FnOnce() -> T) -> T {
    catch(task, work).unwrap_or_else(|TaskFailed| exit(task))
}

/// Ends the process, because an essential task has failed. It does not drain, because a drain would
/// hand the doubtful state to other nodes and to the snapshot.
pub fn exit(task: &'static str) -> ! {
    error!(task, "this process exits, because it cannot trust its keys or its membership without the failed task");
    std::process::exit(1)
}

/// Runs a task once, for a caller that has its own way to try again.
///
/// # Errors
/// If the task panics.
pub async fn attempt<F: Future>(task: &'static str, work: F) -> Result<F::Output, TaskFailed> {
    failures::register(task);
    let (mut work, mut injections) = (pin!(work), injection::Injections::default());
    poll_fn(|context| {
        let polled = catch(task, || {
            injections.check(task, context);
            work.as_mut().poll(context)
        });
        polled.map_or(Poll::Ready(Err(TaskFailed)), |polled| polled.map(Ok))
    })
    .await
}

/// Runs one step of a task, or the work of a thread, and logs and counts its panic.
///
/// # Errors
/// If the step panics.
#[inline]
pub fn catch<T>(task: &'static str, step: impl FnOnce() -> T) -> Result<T, TaskFailed> {
    catch_unwind(AssertUnwindSafe(step)).map_err(|panic| failures::record(task, &*panic))
}

/// The pauses between the attempts of one task. Use it instead of [`keep`] if the attempts borrow
/// state that outlives them: `while supervisor.run(work(&mut state)).await.is_err() {}`.
pub struct Supervisor {
    task: &'static str,
    backoff: Backoff,
    failed_at: Option<Instant>,
    must_pause: bool,
}

impl Supervisor {
    pub fn new(task: &'static str) -> Supervisor {
        Supervisor { task, backoff: Backoff::new(FIRST_PAUSE, LONGEST_PAUSE), failed_at: None, must_pause: false }
    }

    /// Waits if the last attempt has failed, and then makes the next one.
    ///
    /// # Errors
    /// If the task panics.
    pub async fn run<F: Future>(&mut self, work: F) -> Result<F::Output, TaskFailed> {
        if std::mem::take(&mut self.must_pause) {
            tokio::time::sleep(self.backoff.pause()).await;
            self.log_restart();
        }
        attempt(self.task, work).await.inspect_err(|TaskFailed| self.note_failure(Instant::now()))
    }

    fn note_failure(&mut self, now: Instant) {
        self.must_pause = true;
        let is_repeated = self.failed_at.replace(now).is_some_and(|before| now - before < BACKOFF_RESET_TIME);
        self.backoff.advance_if(is_repeated);
    }

    fn log_restart(&self) {
        info!(task = self.task, after = ?self.backoff.pause(), "a failed task starts again");
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::pending;

    use super::*;

    #[tokio::test]
    async fn a_failed_task_is_counted_repaired_and_restarted() {
        let (starts, repairs) = (Cell::new(0), Cell::new(0));
        let work = || async {
            assert!(starts.replace(starts.get() + 1) == 2, "the first two attempts fail");
            repairs.get()
        };
        assert_eq!(keep_with("twice", work, || repairs.set(repairs.get() + 1)).await, 2);
        assert_eq!(failures()["twice"], 2);
    }

    #[test]
    fn a_failed_thread_starts_again_with_its_state() {
        let mut starts = 0;
        let work = move || {
            starts += 1;
            assert!(starts == 2, "the first attempt fails");
        };
        thread("thread", work).unwrap().join().unwrap();
        assert_eq!(failures()["thread"], 1);
    }

    #[tokio::test]
    async fn an_injection_wakes_and_fails_only_its_task() {
        let (first, second) = (attempt("first", pending::<()>()), attempt("second", pending::<()>()));
        let (first, second) = (tokio::spawn(first), tokio::spawn(second));
        tokio::task::yield_now().await;
        inject("first", 1);
        assert_eq!(first.await.unwrap(), Err(TaskFailed));
        assert_eq!(failures()["second"], 0);
        inject("second", 1);
        assert_eq!(second.await.unwrap(), Err(TaskFailed));
        assert_eq!(attempt("first", async {}).await, Ok(()));
    }

    #[test]
    fn pauses_grow_to_a_limit_and_shrink_after_a_steady_run() {
        let (mut supervisor, now) = (Supervisor::new("pauses"), Instant::now());
        let mut pause_at = |time| {
            supervisor.note_failure(time);
            supervisor.backoff.pause().as_millis()
        };
        assert_eq!([now; 9].map(&mut pause_at), [50, 100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        assert_eq!(pause_at(now + BACKOFF_RESET_TIME), 50);
    }
}
