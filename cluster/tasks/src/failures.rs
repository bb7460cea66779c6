//! Logs and counts the panics of the process, and the failures of each task.

use std::any::Any;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{error, field};

use crate::TaskFailed;

static FAILURES: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());
static PANICS: AtomicU64 = AtomicU64::new(0);
static LAST_PANIC: Mutex<Option<Instant>> = Mutex::new(None);

/// Sends all further panics to the log, and counts them. Rust's own report would break a log in
/// JSON, and its message may contain a client's text.
pub fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        PANICS.fetch_add(1, Relaxed);
        *LAST_PANIC.lock() = Some(Instant::now());
        let backtrace = Some(Backtrace::capture()).filter(|it| it.status() == BacktraceStatus::Captured);
        error!(
            backtrace = backtrace.map(field::display),
            "thread '{}' panicked at {}: {}",
            std::thread::current().name().unwrap_or_default(),
            panic.location().map(ToString::to_string).unwrap_or_default(),
            message(panic.payload())
        );
    }));
}

/// The panics since [`log_panics`], including those of single connections and requests.
pub fn panics() -> u64 {
    PANICS.load(Relaxed)
}

/// True if the last of the [`panics`] is at most this old.
pub fn has_panicked_within(time: Duration) -> bool {
    LAST_PANIC.lock().is_some_and(|at| at.elapsed() <= time)
}

/// The number of failures of each async task that has run, and of each thread that has failed.
pub fn failures() -> BTreeMap<&'static str, u64> {
    FAILURES.lock().clone()
}

pub(crate) fn register(task: &'static str) {
    FAILURES.lock().entry(task).or_default();
}

#[cold]
pub(crate) fn record(task: &'static str, panic: &(dyn Any + Send)) -> TaskFailed {
    error!(task, panic = message(panic), "a task has failed, which is a bug in Forebay");
    *FAILURES.lock().entry(task).or_default() += 1;
    TaskFailed
}

fn message(panic: &(dyn Any + Send)) -> &str {
    let owned = panic.downcast_ref::<String>().map(String::as_str);
    owned.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}
