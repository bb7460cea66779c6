//! Forebay's own buffers give way when the [reserve](super::reserve) is short.
//!
//! All their budgets together are more than the keys usually leave. So when no loaded entry can make
//! room, each buffer is cut down to a quarter of its budget. It costs what a full buffer costs: a
//! replica that lags gets a full sync, and a client that tracks keys gets invalidations. Pending
//! writes and the changes for the log are promised to clients, and stay.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use forebay_store::UnixMillis;

use super::Upkeep;
use crate::redis::tracking;

/// The least time between two cuts. Each write asks for one while memory is short.
const INTERVAL: UnixMillis = 10;

/// Returns when the buffers are cut down, also if another thread does it.
pub(super) fn give_way(upkeep: &Upkeep, now: UnixMillis) {
    let mut last = upkeep.buffers_cut_at.lock();
    if (*last - INTERVAL..*last + INTERVAL).contains(&now) {
        return;
    }
    *last = now;
    upkeep.cache.freshness.recent.give_way(upkeep.core.settings.maxmemory.load(Relaxed), Instant::now());
    upkeep.cache.freshness.parts.give_way();
    // The table's invalidations go into the queues.
    tracking::give_way(&upkeep.tracking);
    upkeep.pubsub.channels.give_way();
    if let Some(member) = upkeep.core.member() {
        member.replication.give_way();
    }
}
