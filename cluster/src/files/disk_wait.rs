//! Measures for how long the writes of one file have waited, so that a node notices a disk that hangs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A disk hangs if it completes no write for this long. That is far beyond any sync of a busy disk, and
/// less than the 5 s for which a reply waits for one.
pub const HANGS_AFTER: Duration = Duration::from_secs(3);

/// Counts the writes under way. Its clones share the count.
#[derive(Clone, Default)]
pub struct DiskWait(Arc<Mutex<Writes>>);

#[derive(Default)]
struct Writes {
    count: usize,
    /// The later of two times: the start of the oldest write, and the end of the last one.
    since: Option<Instant>,
}

/// A write that is under way until this is dropped.
pub struct AwaitedWrite(DiskWait);

impl DiskWait {
    pub fn begin(&self) -> AwaitedWrite {
        let mut writes = self.0.lock();
        writes.count += 1;
        writes.since.get_or_insert_with(Instant::now);
        AwaitedWrite(self.clone())
    }

    /// The time for which writes have waited without any progress. Zero if none waits.
    pub fn time(&self) -> Duration {
        self.0.lock().since.map(|since| since.elapsed()).unwrap_or_default()
    }
}

impl Drop for AwaitedWrite {
    fn drop(&mut self) {
        let mut writes = self.0.0.lock();
        writes.count -= 1;
        writes.since = (writes.count > 0).then(Instant::now);
    }
}
