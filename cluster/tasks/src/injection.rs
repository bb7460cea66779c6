//! Panics on request, by which tests check the recovery of each task (`DEBUG FAIL`).

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::task::Context;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// The panics that are still to come, by task or fail point.
static PENDING: Mutex<BTreeMap<&'static str, u32>> = Mutex::new(BTreeMap::new());

/// The number of calls of [`inject`]. While it is 0, a check reads nothing else.
static CALLS: AtomicU64 = AtomicU64::new(0);

static INJECTED: Notify = Notify::const_new();

/// Makes a task or a fail point panic this many times. An async task is woken for it, and a thread
/// panics at its next [`fail_point`].
pub fn inject(name: &'static str, times: u32) {
    PENDING.lock().insert(name, times);
    CALLS.fetch_add(1, SeqCst);
    INJECTED.notify_waiters();
}

/// Marks a place in the middle of a task's work.
///
/// # Panics
/// If a panic was injected for this name.
#[track_caller]
pub fn fail_point(name: &str) {
    if CALLS.load(SeqCst) > 0 && take(name) {
        panic!("injected by DEBUG FAIL {name}");
    }
}

fn take(name: &str) -> bool {
    PENDING.lock().get_mut(name).filter(|times| **times > 0).map(|times| *times -= 1).is_some()
}

/// Wakes a waiting task for each injection.
#[derive(Default)]
pub(crate) struct Injections(Option<Pin<Box<Notified<'static>>>>);

impl Injections {
    /// Panics if the task should. Polling takes a lock, so only the first check polls unless a
    /// test injects panics.
    pub(crate) fn check(&mut self, task: &str, context: &mut Context<'_>) {
        if self.0.is_some() && CALLS.load(SeqCst) == 0 {
            return;
        }
        while self.0.get_or_insert_with(|| Box::pin(INJECTED.notified())).as_mut().poll(context).is_ready() {
            self.0 = None;
        }
        fail_point(task);
    }
}
