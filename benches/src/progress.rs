//! Shows the progress of a measurement, and ends its waits after Ctrl-C.

use std::thread;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::failure::Failure;
use crate::interrupt;

/// The pause between two checks of a condition. Checks that ask nodes take their processor time.
const POLL: Duration = Duration::from_millis(50);

/// A bar on a terminal. Elsewhere, one line for each step.
pub(crate) struct Progress {
    bar: ProgressBar,
    steps: usize,
}

impl Progress {
    pub(crate) fn new(steps: usize) -> Progress {
        let style = ProgressStyle::with_template("{spinner} [{bar:30}] {pos}/{len} {elapsed} {msg}");
        let style = style.expect("the template is valid").progress_chars("=> ");
        let bar = ProgressBar::new(steps as u64).with_style(style).with_finish(ProgressFinish::AndClear);
        bar.enable_steady_tick(Duration::from_millis(200));
        Progress { bar, steps }
    }

    /// Begins the next step.
    pub(crate) fn step(&self, name: String) -> Result<(), Failure> {
        self.bar.inc(1);
        if self.bar.is_hidden() {
            eprintln!("[{}/{}] {name}", self.bar.position(), self.steps);
        }
        self.bar.set_message(name);
        unless_interrupted()
    }
}

/// Lets `duration` pass.
pub(crate) fn pause(duration: Duration) -> Result<(), Failure> {
    within(duration, || false).map(drop)
}

/// Waits until `condition` holds. False if it does not within `limit`.
pub(crate) fn within(limit: Duration, mut condition: impl FnMut() -> bool) -> Result<bool, Failure> {
    let deadline = Instant::now() + limit;
    while !condition() {
        unless_interrupted()?;
        if Instant::now() >= deadline {
            return Ok(false);
        }
        thread::sleep(POLL);
    }
    Ok(true)
}

/// Fails after Ctrl-C.
pub(crate) fn unless_interrupted() -> Result<(), Failure> {
    if interrupt::requested() { Err(Failure::Interrupted) } else { Ok(()) }
}
