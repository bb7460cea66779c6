//! Active compaction. When much more memory is resident than in use, it moves values out of the
//! allocator's sparse pages, so that these pages become empty.
//!
//! The housekeeping thread decides when a compaction is needed. The first worker runs it between
//! requests, and requests that evict entries may help ([`super::resident`]). All of them continue
//! the same compaction. A page can have blocks from all shards of this node's store, and to empty
//! the page, one compaction must know all of its blocks.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64};
use std::time::Duration;

use forebay_store::{Compaction, UnixMillis};
use forebay_tasks::Backoff;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Upkeep;
use crate::base::memory;
use crate::base::memory::Resident;
use crate::core::turns::{FIRST_WORKER, Pauses, TIME_SLICE};

/// The state and the statistics of a node's compactions.
#[derive(Default)]
pub struct Compactions {
    /// Bytes that the next compaction should free. 0 if none is needed.
    pub(crate) goal: AtomicU64,
    pub(crate) needed: Notify,
    /// The compaction under way, and the bytes of all holes at its beginning.
    pub(crate) present: Mutex<Option<(Compaction, u64)>>,
    /// The bytes of the holes that the last compaction could not have closed. They lie in memory
    /// outside the store, at the ends of pages, and in the last page of each size of blocks.
    pub(crate) lasting_holes: AtomicU64,
    /// No compaction begins before this time, because the last ones have gained little.
    pub(crate) rests_until: AtomicI64,
    /// The number of compactions in a row that have gained little.
    pub(crate) futile: AtomicU32,
    /// The bytes that requests have evicted since one of them has checked the resident memory.
    pub(crate) evicted_since_check: AtomicU64,
    pub(crate) running: AtomicBool,
    pub(crate) looked_at: AtomicU64,
    pub(crate) moved: AtomicU64,
    pub(crate) nanos: AtomicU64,
}

impl Compactions {
    /// Sets the number of bytes to free, and starts a compaction unless it is 0.
    pub fn request(&self, goal: u64) {
        self.goal.store(goal, Relaxed);
        if goal > 0 || self.running() {
            self.needed.notify_one();
        }
    }

    /// True if a compaction is under way.
    pub fn running(&self) -> bool {
        self.running.load(Relaxed)
    }

    /// Entries visited since the start.
    pub fn looked_at(&self) -> u64 {
        self.looked_at.load(Relaxed)
    }

    /// Blocks of memory moved since the start.
    pub fn moved(&self) -> u64 {
        self.moved.load(Relaxed)
    }

    /// Time spent on compactions since the start.
    pub fn time(&self) -> Duration {
        Duration::from_nanos(self.nanos.load(Relaxed))
    }
}

/// Entries that are visited between two checks of the clock.
const STEP: usize = 128;

/// The pauses after compactions that have found little to gain.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(120));

/// A compaction has found little to gain if it can free less than this fraction of the memory in
/// use. A goal of the second fraction ends the pause, and each compaction tries to free that much.
const LITTLE: u64 = 50;
const MUCH: u64 = 16;

/// The resident memory. Holes that no compaction can close count as a part of the program, until
/// they have gone by themselves.
pub fn resident(upkeep: &Upkeep) -> Resident {
    let now = Resident::now(upkeep.core.telemetry.program_size);
    let lasting = upkeep.compactions.lasting_holes.fetch_min(now.holes, Relaxed).min(now.holes);
    Resident { program: now.program + lasting, holes: now.holes - lasting, ..now }
}

/// The number of bytes that a compaction should free. It is 0 unless the holes exceed both
/// `active-defrag-ignore-bytes` and a percentage of the memory in use
/// (`active-defrag-threshold-lower`), or exceed the `room` that `maxmemory` leaves for them.
pub fn goal(upkeep: &Upkeep, resident: &Resident, room: Option<u64>) -> u64 {
    if !upkeep.core.settings.active_defrag.load(Relaxed) {
        return 0;
    }
    let by_share = memory::used() / 100 * upkeep.core.settings.active_defrag_threshold_lower.load(Relaxed);
    let tolerated =
        by_share.max(upkeep.core.settings.active_defrag_ignore_bytes.load(Relaxed)).min(room.unwrap_or(u64::MAX));
    if resident.holes > tolerated { resident.holes - tolerated / 2 } else { 0 }
}

/// Runs a compaction whenever one is needed.
pub async fn compact(upkeep: &Upkeep) -> ! {
    let mut pauses = Pauses::new(&upkeep.core, FIRST_WORKER);
    loop {
        upkeep.compactions.needed.notified().await;
        let mut goal = upkeep.compactions.goal.load(Relaxed);
        while help(upkeep, std::mem::take(&mut goal), TIME_SLICE) {
            pauses.pause().await;
        }
    }
}

/// Continues the present compaction for about `time`. Without one, begins one that frees `goal`
/// bytes, unless that is 0. Returns true if there is more to do.
pub fn help(upkeep: &Upkeep, goal: u64, time: Duration) -> bool {
    upkeep.compactions.present.try_lock().is_none_or(|mut present| advance(upkeep, &mut present, goal, time))
}

/// As [`help`], but waits for the turn of another thread, so that the caller cannot outrun the compaction.
pub fn hurry(upkeep: &Upkeep, goal: u64, time: Duration) {
    advance(upkeep, &mut upkeep.compactions.present.lock(), goal, time);
}

fn advance(upkeep: &Upkeep, present: &mut Option<(Compaction, u64)>, goal: u64, time: Duration) -> bool {
    let state = &upkeep.compactions;
    let is_due = || upkeep.core.clock.unix_millis() >= state.rests_until.load(Relaxed) || goal >= memory::used() / MUCH;
    if present.is_none() && goal > 0 && is_due() {
        let holes = Resident::now(upkeep.core.telemetry.program_size).holes;
        // The walks cost far more than the moves, so a small goal would only bring the next walks sooner.
        let goal = goal.max(memory::used() / MUCH);
        *present = Some((Compaction::new(usize::try_from(goal).unwrap_or(usize::MAX)), holes));
    }
    if let Some((ended, holes)) = present.take_if(|(compaction, _)| !turn(upkeep, compaction, time)) {
        state.lasting_holes.store(holes.saturating_sub(ended.freeable() as u64), Relaxed);
        rest_after(upkeep, &ended);
    }
    state.running.store(present.is_some(), Relaxed);
    present.is_some()
}

fn rest_after(upkeep: &Upkeep, compaction: &Compaction) {
    let state = &upkeep.compactions;
    if compaction.freeable() as u64 >= memory::used() / LITTLE {
        return state.futile.store(0, Relaxed);
    }
    let pause = PAUSES.after(state.futile.fetch_add(1, Relaxed));
    state.rests_until.store(upkeep.core.clock.unix_millis() + pause.as_millis() as UnixMillis, Relaxed);
}

/// Compacts for about `time`. Returns true if there is more to do.
fn turn(upkeep: &Upkeep, compaction: &mut Compaction, time: Duration) -> bool {
    let state = &upkeep.compactions;
    let began = upkeep.core.clock.instant();
    loop {
        let plugged = compaction.plugged();
        let step = upkeep.core.store.compact_step(compaction, STEP);
        memory::discount(compaction.plugged() as i64 - plugged as i64);
        state.looked_at.fetch_add(step.looked_at as u64, Relaxed);
        state.moved.fetch_add(step.moved as u64, Relaxed);
        let took = upkeep.core.clock.between(began, upkeep.core.clock.instant());
        if !step.more || took >= time {
            state.nanos.fetch_add(took.as_nanos() as u64, Relaxed);
            upkeep.core.note_latency("active-defrag-cycle", took, upkeep.core.clock.unix_millis());
            return step.more;
        }
    }
}
