//! Active compaction. When much more memory is resident than in use, it moves values out of the
//! allocator's sparse pages, so that these pages become empty.
//!
//! The housekeeping task decides when a compaction is needed. The first worker runs it between
//! requests. Only one worker may do this. A page can have blocks from all shards of this node's
//! store, and to empty the page, one task must know all of its blocks.

use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_store::Compaction;

use crate::node::Node;
use crate::node::memory;
use crate::upkeep::turns::{FIRST_WORKER, Pauses, TURN};

/// Entries that are visited between two checks of the clock.
const STEP: usize = 128;

/// The pause between two compactions. The allocator returns empty pages to the system after a
/// second, so a shorter pause would end before the last compaction has an effect. If a compaction
/// gains little, the pause doubles, up to the longest one.
const SHORTEST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(120);

/// The number of bytes that a compaction should free. It is 0 unless the resident memory that is
/// not in use exceeds both `active-defrag-ignore-bytes` and a percentage of the memory in use
/// (`active-defrag-threshold-lower`).
pub fn goal(node: &Node, resident: u64) -> u64 {
    if !node.settings.active_defrag.load(Relaxed) {
        return 0;
    }
    let used = memory::used();
    let wasted = resident.saturating_sub(used + node.telemetry.program_size);
    let by_share = used / 100 * node.settings.active_defrag_threshold_lower.load(Relaxed);
    let tolerated = by_share.max(node.settings.active_defrag_ignore_bytes.load(Relaxed));
    if wasted > tolerated { wasted - tolerated / 2 } else { 0 }
}

/// Runs a compaction whenever one is needed. Never returns.
pub async fn compact(node: &Node) -> Infallible {
    let state = &node.compactions;
    let mut pause = SHORTEST_PAUSE;
    loop {
        state.needed.notified().await;
        let before = state.goal.load(Relaxed);
        if before == 0 {
            continue;
        }
        state.running.store(true, Relaxed);
        run(node, before).await;
        state.running.store(false, Relaxed);
        tokio::time::sleep(pause).await;
        let gained_little = state.goal.load(Relaxed) > before / 8 * 7;
        pause = if gained_little { (pause * 2).min(LONGEST_PAUSE) } else { SHORTEST_PAUSE };
    }
}

async fn run(node: &Node, goal: u64) {
    let mut pauses = Pauses::new(node, FIRST_WORKER);
    let mut compaction = Compaction::new(usize::try_from(goal).unwrap_or(usize::MAX));
    while turn(node, &mut compaction) {
        pauses.pause().await;
    }
}

/// Compacts for one turn. Returns true if there is more to do.
fn turn(node: &Node, compaction: &mut Compaction) -> bool {
    let state = &node.compactions;
    let began = node.clock.instant();
    loop {
        let step = node.store.compact_step(compaction, STEP);
        state.looked_at.fetch_add(step.looked_at as u64, Relaxed);
        state.moved.fetch_add(step.moved as u64, Relaxed);
        let took = node.clock.between(began, node.clock.instant());
        if !step.more || took >= TURN {
            state.nanos.fetch_add(took.as_nanos() as u64, Relaxed);
            node.note_latency("active-defrag-cycle", took, node.clock.unix_millis());
            return step.more;
        }
    }
}
