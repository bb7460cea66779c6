//! The state that all threads of a command share: its progress bar, its report, and whether it
//! should stop.

use std::collections::{BTreeMap, HashSet};
use std::io::{self, Write};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use forebay_origin::shown_key;
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;

use super::{MigrateError, Outcome};

/// The report names this many keys for each kind of problem.
const SHOWN_KEYS: usize = 10;

/// Further kinds of problems share one line, because a source can have any number of them.
const MOST_KINDS: usize = 100;

const BAR: &str = "{msg} {wide_bar} {percent} %, {eta} left";

pub(super) struct Progress {
    /// It is drawn only if the standard error is a terminal.
    bar: ProgressBar,
    tallies: [AtomicU64; Tally::LINES.len()],
    /// Each shard of a cluster has the same libraries, which count once.
    libraries: Mutex<HashSet<Vec<u8>>>,
    problems: Mutex<BTreeMap<String, KeysWithProblem>>,
    /// One key of groups for each of the first [`MOST_KINDS`] forms that [`form_of`] tells apart.
    left_out: Mutex<BTreeMap<Vec<u8>, String>>,
    is_stop_requested: AtomicBool,
    has_failed: AtomicBool,
}

/// A number in the report.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tally {
    Copied,
    Libraries,
    Changed,
    Removed,
    Expired,
    InGroup,
    Equal,
}

#[derive(Default)]
struct KeysWithProblem {
    count: u64,
    shown: Vec<String>,
}

impl Tally {
    /// In the order of the variants.
    const LINES: [&str; 7] = [
        "keys copied",
        "libraries of functions copied",
        "changes applied",
        "keys removed that the source does not have",
        "expired keys left out",
        "keys of groups left out, which Forebay loads from the database",
        "keys verified",
    ];
}

impl Progress {
    pub(super) fn new() -> Progress {
        Progress {
            bar: ProgressBar::no_length().with_style(ProgressStyle::with_template(BAR).expect("the template is valid")),
            tallies: Default::default(),
            libraries: Mutex::default(),
            problems: Mutex::default(),
            left_out: Mutex::default(),
            is_stop_requested: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
        }
    }

    /// Begins a phase of `total` steps.
    pub(super) fn begin(&self, phase: &'static str, total: u64) {
        self.bar.reset();
        self.bar.set_length(total);
        self.bar.set_message(phase);
    }

    pub(super) fn advance(&self, steps: u64) {
        self.bar.inc(steps);
    }

    /// Prints a line. The work goes on if nothing reads the output any more.
    pub(super) fn say(&self, line: &str) {
        let _unread = self.bar.suspend(|| writeln!(io::stdout(), "{line}"));
    }

    pub(super) fn add(&self, tally: Tally, count: u64) {
        self.tallies[tally as usize].fetch_add(count, Relaxed);
    }

    /// Counts a key of a group. The report has an example of each form, because a key such as
    /// `users:online` can match a group's pattern without being a row.
    pub(super) fn leave_out(&self, key: &[u8]) {
        self.add(Tally::InGroup, 1);
        let mut left_out = self.left_out.lock();
        if left_out.len() < MOST_KINDS {
            left_out.entry(form_of(key)).or_insert_with(|| shown_key(key).to_string());
        }
    }

    pub(super) fn add_library(&self, source: &[u8]) {
        self.add(Tally::Libraries, self.libraries.lock().insert(source.to_vec()).into());
    }

    /// Reports a key, so that the command fails at its end.
    pub(super) fn problem(&self, kind: &str, db: u16, key: &[u8]) {
        let mut problems = self.problems.lock();
        let kind = if problems.len() < MOST_KINDS || problems.contains_key(kind) { kind } else { "other problems" };
        let keys = problems.entry(kind.to_owned()).or_default();
        keys.count += 1;
        if keys.shown.len() < SHOWN_KEYS {
            let place = if db == 0 { String::new() } else { format!(" in database {db}") };
            keys.shown.push(format!("{}{place}", shown_key(key)));
        }
    }

    pub(super) fn has_problems(&self) -> bool {
        !self.problems.lock().is_empty()
    }

    /// A signal has arrived.
    pub(super) fn request_stop(&self) {
        self.is_stop_requested.store(true, Relaxed);
    }

    /// Lets the work go on after a signal that has meant the cut-over.
    pub(super) fn forget_stop(&self) {
        self.is_stop_requested.store(false, Relaxed);
    }

    /// Fails after a signal, and after another thread has failed.
    pub(super) fn check_stop(&self) -> Outcome {
        if self.is_stop_requested.load(Relaxed) { Err(MigrateError::Interrupted) } else { self.check_failure() }
    }

    pub(super) fn check_failure(&self) -> Outcome {
        if self.has_failed.load(Relaxed) { Err(MigrateError::Interrupted) } else { Ok(()) }
    }

    /// Runs `work` for each item in a thread of its own. The first error stops all of them.
    pub(super) fn in_parallel<T: Send>(&self, items: &mut [T], work: impl Fn(&mut T) -> Outcome + Sync) -> Outcome {
        let first_error = Mutex::new(None);
        std::thread::scope(|scope| {
            for item in items {
                scope.spawn(|| {
                    if let Err(error) = work(item) {
                        first_error.lock().get_or_insert(error);
                        self.has_failed.store(true, Relaxed);
                    }
                });
            }
        });
        first_error.into_inner().map_or(Ok(()), Err)
    }

    /// True if the report has no problem.
    pub(super) fn print_report(&self) -> bool {
        self.bar.finish_and_clear();
        for (line, tally) in Tally::LINES.iter().zip(&self.tallies).filter(|(_, tally)| tally.load(Relaxed) > 0) {
            self.say(&format!("{line}: {}", tally.load(Relaxed)));
        }
        let examples: Vec<String> = self.left_out.lock().values().cloned().collect();
        if !examples.is_empty() {
            self.say(&format!(
                "check that these examples of left-out keys are only cached rows:\n  {}",
                examples.join("\n  ")
            ));
        }
        for (kind, KeysWithProblem { count, shown }) in &*self.problems.lock() {
            let more = if *count > shown.len() as u64 { "\n  …" } else { "" };
            self.say(&format!("{kind}: {count}\n  {}{more}", shown.join("\n  ")));
        }
        !self.has_problems()
    }
}

/// The key without its words that have digits, which are most likely ids.
fn form_of(key: &[u8]) -> Vec<u8> {
    let words = key.split_inclusive(|byte| *byte == b':');
    words.flat_map(|word| if word.iter().any(u8::is_ascii_digit) { b"0:" } else { word }).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_left_out_key_without_an_id_is_named_among_many_rows() {
        let progress = Progress::new();
        (0..1_000).for_each(|id| progress.leave_out(format!("users:{id}").as_bytes()));
        progress.leave_out(b"users:online");
        let examples: Vec<String> = progress.left_out.lock().values().cloned().collect();
        assert!(matches!(&examples[..], [row, other] if row.contains("users:0") && other.contains("users:online")));
    }
}
