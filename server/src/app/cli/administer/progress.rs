//! The progress of a command, on standard error.

use std::io;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

/// Without a terminal, a line is printed at this interval.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

const BAR_WIDTH: usize = 30;

/// Dropping it clears its line.
pub(super) struct ProgressLine {
    printed_at: Instant,
}

impl ProgressLine {
    pub(super) fn new() -> ProgressLine {
        ProgressLine { printed_at: Instant::now() }
    }

    /// There is no bar while `total` is 0.
    pub(super) fn show(&mut self, done: usize, total: usize, text: &str) -> io::Result<()> {
        let filled = (done * BAR_WIDTH).checked_div(total);
        let bar = filled.map(|filled| format!("[{:<BAR_WIDTH$}] ", "#".repeat(filled))).unwrap_or_default();
        if io::stderr().is_terminal() {
            write!(io::stderr(), "\r\x1b[K{bar}{text}")?;
        } else if self.printed_at.elapsed() >= LINE_INTERVAL {
            writeln!(io::stderr(), "{bar}{text}")?;
            self.printed_at = Instant::now();
        }
        Ok(())
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if io::stderr().is_terminal() {
            let _closed = write!(io::stderr(), "\r\x1b[K");
        }
    }
}
