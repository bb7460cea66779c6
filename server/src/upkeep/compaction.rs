//! Active compaction. When much more memory is resident than in use, it moves values out of the
//! allocator's sparse pages, so that these pages become empty.
//!
//! The housekeeping thread decides when a compaction is needed. The first worker runs it between
//! requests, and requests that evict entries may help ([`super::resident`]). All of them continue
//! the same compaction. A page can have blocks from all shards of this node's store, and to empty
//! the page, one compaction must know all of its blocks.

use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_store::{Compaction, UnixMillis};

use crate::node::Node;
use crate::system::memory::{self, Resident};
use crate::upkeep::turns::{FIRST_WORKER, Pauses, TURN};

/// Entries that are visited between two checks of the clock.
const STEP: usize = 128;

/// The pause after a compaction that has found little to gain, in milliseconds. It doubles with
/// each such compaction, up to the longest one.
const SHORTEST_PAUSE: UnixMillis = 50;
const LONGEST_PAUSE: UnixMillis = 120_000;

/// A compaction has found little to gain if it can free less than this fraction of the memory in
/// use. A goal of the second fraction ends the pause.
const LITTLE: u64 = 50;
const MUCH: u64 = 16;

/// The resident memory. Holes that no compaction can close count as a part of the program, until
/// they have gone by themselves.
pub fn resident(node: &Node) -> Resident {
    let now = Resident::now(node.telemetry.program_size);
    let lasting = node.compactions.lasting_holes.fetch_min(now.holes, Relaxed).min(now.holes);
    Resident { program: now.program + lasting, holes: now.holes - lasting, ..now }
}

/// The number of bytes that a compaction should free. It is 0 unless the holes exceed both
/// `active-defrag-ignore-bytes` and a percentage of the memory in use
/// (`active-defrag-threshold-lower`), or exceed the `room` that `maxmemory` leaves for them.
pub fn goal(node: &Node, resident: &Resident, room: Option<u64>) -> u64 {
    if !node.settings.active_defrag.load(Relaxed) {
        return 0;
    }
    let by_share = memory::used() / 100 * node.settings.active_defrag_threshold_lower.load(Relaxed);
    let tolerated = by_share.max(node.settings.active_defrag_ignore_bytes.load(Relaxed)).min(room.unwrap_or(u64::MAX));
    if resident.holes > tolerated { resident.holes - tolerated / 2 } else { 0 }
}

/// Runs a compaction whenever one is needed. Never returns.
pub async fn compact(node: &Node) -> Infallible {
    let mut pauses = Pauses::new(node, FIRST_WORKER);
    loop {
        node.compactions.needed.notified().await;
        let mut goal = node.compactions.goal.load(Relaxed);
        while help(node, std::mem::take(&mut goal), TURN) {
            pauses.pause().await;
        }
    }
}

/// Continues the present compaction for about `time`. Without one, begins one that frees `goal`
/// bytes, unless that is 0. Returns true if there is more to do.
pub fn help(node: &Node, goal: u64, time: Duration) -> bool {
    let state = &node.compactions;
    let Some(mut present) = state.present.try_lock() else { return true };
    let is_due = || node.clock.unix_millis() >= state.rests_until.load(Relaxed) || goal >= memory::used() / MUCH;
    if present.is_none() && goal > 0 && is_due() {
        let holes = Resident::now(node.telemetry.program_size).holes;
        *present = Some((Compaction::new(usize::try_from(goal).unwrap_or(usize::MAX)), holes));
    }
    if let Some((ended, holes)) = present.take_if(|(compaction, _)| !turn(node, compaction, time)) {
        state.lasting_holes.store(holes.saturating_sub(ended.freeable() as u64), Relaxed);
        rest_after(node, &ended);
    }
    state.running.store(present.is_some(), Relaxed);
    present.is_some()
}

fn rest_after(node: &Node, compaction: &Compaction) {
    let state = &node.compactions;
    if compaction.freeable() as u64 >= memory::used() / LITTLE {
        return state.futile.store(0, Relaxed);
    }
    let doublings = state.futile.fetch_add(1, Relaxed).min(LONGEST_PAUSE.ilog2());
    state.rests_until.store(node.clock.unix_millis() + (SHORTEST_PAUSE << doublings).min(LONGEST_PAUSE), Relaxed);
}

/// Compacts for about `time`. Returns true if there is more to do.
fn turn(node: &Node, compaction: &mut Compaction, time: Duration) -> bool {
    let state = &node.compactions;
    let began = node.clock.instant();
    loop {
        let plugged = compaction.plugged();
        let step = node.store.compact_step(compaction, STEP);
        memory::discount(compaction.plugged() as i64 - plugged as i64);
        state.looked_at.fetch_add(step.looked_at as u64, Relaxed);
        state.moved.fetch_add(step.moved as u64, Relaxed);
        let took = node.clock.between(began, node.clock.instant());
        if !step.more || took >= time {
            state.nanos.fetch_add(took.as_nanos() as u64, Relaxed);
            node.note_latency("active-defrag-cycle", took, node.clock.unix_millis());
            return step.more;
        }
    }
}
