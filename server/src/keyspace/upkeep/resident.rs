//! Keeps the resident memory near `maxmemory`, although this limit counts only allocated bytes.
//!
//! Three more things are resident. The *program* is its code and stacks: room is reserved for it.
//! *Empty* pages are returned to the system. *Holes* are the free blocks of pages in use, and a
//! [`compaction`] closes them.
//!
//! Background tasks do this work. But if the sizes of values change, clients can cause holes faster
//! than a background task closes them. Then the requests that evict entries or add keys help, in
//! proportion to their bytes.

use std::sync::atomic::Ordering::Relaxed;

use super::{Upkeep, compaction, reserve};
use crate::base::memory;
use crate::base::memory::Resident;
use crate::core::turns::TIME_SLICE;

/// Resident memory may exceed the limit by this percentage. The target is 10 %, and the last
/// percent covers the growth until the next check.
const PERCENT_OVER: u64 = 9;

/// The least room for holes and empty pages: this percentage of the limit, or [`LEAST_SLACK`].
const SLACK_PERCENT: u64 = 2;
const LEAST_SLACK: u64 = 4 << 20;

/// At most this percentage of the limit is reserved. With a small limit, the program does not fit
/// into it, and resident memory exceeds the limit by more than [`PERCENT_OVER`].
const MOST_RESERVED_PERCENT: u64 = 9;

/// One check withholds at most this fraction of the limit more, so that no request has to evict
/// much at once.
const SMOOTHING: u64 = 64;

/// At most this fraction (a quarter) of the limit must stay unallocated. Without this bound, memory
/// that the allocator never returns could cause the eviction of all entries.
const MOST_WITHHELD: u64 = 4;

/// Requests check the resident memory whenever they have evicted this many bytes.
const CHECKED_EVERY: u64 = 128 << 10;

/// If resident memory exceeds its ceiling by this fraction of the limit, a request compacts for
/// this many turns. That slows the writers down, but a container's memory limit may be near.
const FAR_ABOVE: u64 = 32;
const URGENT_TURNS: u32 = 6;

/// As [`URGENT_TURNS`], for a write that has added a megabyte of keys and evicted none. At this pace, a
/// compaction ends before the keys have filled the advised container.
const TURNS_FOR_GROWTH: u32 = 32;

/// The most bytes that a request returns to the system, which takes about half a millisecond.
const RETURNED_BY_REQUEST: u64 = 2 << 20;

/// Without pressure, empty pages are returned when they exceed this size at several checks in a
/// row. Until then they may be used again, which saves their page errors.
const EMPTY_KEPT: u64 = 1 << 20;
const CHECKS_UNTIL_RETURN: u32 = 10;

/// Without pressure, this many checks lie between two compactions. Values that grow cause new holes
/// all the time, and fill many of them again.
const CHECKS_UNTIL_COMPACTION: u32 = 20;

/// Near the limit, this many checks lie between two trims of the threads' pages.
const CHECKS_UNTIL_TRIM: u32 = 10;

/// The room for each kind of resident memory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Room {
    limit: u64,
    /// The part of the limit that stays unallocated.
    reserved: u64,
    /// The most resident memory.
    ceiling: u64,
    /// The room for holes and empty pages.
    slack: u64,
}

/// The periodic check.
#[derive(Default)]
pub(super) struct Check {
    /// The number of checks in a row that have found empty pages.
    with_empty_pages: u32,
    /// The number of checks in a row that have found no compaction under way.
    without_compaction: u32,
    /// The number of checks that must pass before the next trim.
    until_trim: u32,
}

impl Check {
    /// Starts the background work that the resident memory needs.
    pub(super) fn run(&mut self, upkeep: &Upkeep) {
        let resident = compaction::resident(upkeep);
        let room = Room::of(upkeep, &resident);
        withhold(upkeep, room, &resident);
        reserve::note_resident(upkeep, &resident);
        self.until_trim = self.until_trim.saturating_sub(1);
        if self.until_trim == 0 && room.is_some_and(|room| resident.total > Room::lowest_mark(room.limit)) {
            self.until_trim = CHECKS_UNTIL_TRIM;
            memory::request_trim();
        }
        let excess = room.map_or(0, |room| room.excess(&resident));
        self.without_compaction =
            if upkeep.compactions.running() { 0 } else { self.without_compaction.saturating_add(1) };
        upkeep.compactions.request(match room.filter(|_| excess > 0) {
            Some(room) => compaction::goal(upkeep, &resident, Some(room.slack / 2)),
            None if self.without_compaction >= CHECKS_UNTIL_COMPACTION => compaction::goal(upkeep, &resident, None),
            None => 0,
        });
        self.with_empty_pages = if resident.empty > EMPTY_KEPT { self.with_empty_pages + 1 } else { 0 };
        if self.with_empty_pages >= CHECKS_UNTIL_RETURN || (excess > 0 && self.with_empty_pages > 0) {
            self.with_empty_pages = 0;
            upkeep.core.reclaimer.return_empty_pages();
        }
    }
}

/// Notes that a request has evicted `bytes`, and lets it help if too much memory is resident.
pub(super) fn after_eviction(upkeep: &Upkeep, bytes: u64) {
    let evicted = &upkeep.compactions.evicted_since_check;
    if evicted.fetch_add(bytes, Relaxed) + bytes >= CHECKED_EVERY {
        help(upkeep, evicted.swap(0, Relaxed), URGENT_TURNS);
    }
}

/// Lets a write help if too much memory is resident. Call it whenever the keys have grown by a step.
pub(super) fn after_growth(upkeep: &Upkeep) {
    help(upkeep, CHECKED_EVERY, TURNS_FOR_GROWTH);
}

fn help(upkeep: &Upkeep, evicted: u64, urgent_turns: u32) {
    // Counting the empty pages takes longer the more memory there is.
    let limit = upkeep.core.settings.maxmemory.load(Relaxed);
    if limit == 0 || memory::resident() <= Room::lowest_mark(limit) {
        return;
    }
    let resident = compaction::resident(upkeep);
    let Some(room) = Room::of(upkeep, &resident) else { return };
    let excess = room.excess(&resident);
    if excess == 0 {
        return;
    }
    let returned = memory::give_back(excess.min(RETURNED_BY_REQUEST));
    if returned < excess.min(RETURNED_BY_REQUEST) {
        let goal = compaction::goal(upkeep, &resident, Some(room.slack / 2));
        if room.is_urgent(&resident) {
            compaction::hurry(upkeep, goal, TIME_SLICE * urgent_turns);
        } else {
            // Closing the holes of evicted bytes moves several times as many, and visits all entries.
            compaction::help(upkeep, goal, TIME_SLICE * (evicted / CHECKED_EVERY).clamp(1, 2) as u32);
        }
    }
}

/// Adjusts the part of `maxmemory` that loaded entries leave free.
fn withhold(upkeep: &Upkeep, room: Option<Room>, resident: &Resident) {
    if !upkeep.core.settings.lowering.is_recent(upkeep.core.clock.unix_millis()) {
        let before = upkeep.core.settings.withheld.load(Relaxed);
        upkeep.core.settings.withheld.store(room.map_or(0, |room| room.withheld(resident, before)), Relaxed);
    }
}

impl Room {
    /// `None` without a limit.
    fn of(upkeep: &Upkeep, resident: &Resident) -> Option<Room> {
        let limit = upkeep.core.settings.maxmemory.load(Relaxed);
        (limit > 0).then(|| Room::new(limit, resident.program))
    }

    fn new(limit: u64, program: u64) -> Room {
        let percent = |share| limit / 100 * share;
        let needed = program + percent(SLACK_PERCENT).max(LEAST_SLACK);
        let reserved = needed.saturating_sub(percent(PERCENT_OVER)).min(percent(MOST_RESERVED_PERCENT));
        let beyond = needed.max(percent(PERCENT_OVER) + reserved);
        Room { limit, reserved, ceiling: (limit - reserved).saturating_add(beyond), slack: beyond - program }
    }

    /// The resident bytes above the mark at which the work begins. The mark leaves a quarter of the
    /// slack, because a compaction frees pages only in its second walk.
    fn excess(&self, resident: &Resident) -> u64 {
        resident.total.saturating_sub(self.ceiling - self.slack / 4)
    }

    fn is_urgent(&self, resident: &Resident) -> bool {
        resident.total > self.ceiling.saturating_add(self.limit / FAR_ABOVE)
    }

    /// Up to this many resident bytes, [`Self::excess`] is 0 for a program of any size.
    fn lowest_mark(limit: u64) -> u64 {
        limit.saturating_add(limit / 100 * (PERCENT_OVER * 3 / 4))
    }

    /// The bytes that must stay unallocated. `before` is the result of the previous call.
    ///
    /// The resident bytes above the ceiling are withheld, too. The result
    /// approaches this number by one step in each call, and steps down are a quarter as large as
    /// steps up. Holes below the ceiling do not count, because an eviction itself causes holes.
    fn withheld(&self, resident: &Resident, before: u64) -> u64 {
        let above = (resident.total.saturating_sub(resident.empty)).saturating_sub(self.ceiling);
        let wanted = (self.reserved + above).min(self.limit / MOST_WITHHELD);
        let step = self.limit / SMOOTHING;
        wanted.clamp(before.saturating_sub(step / 4), before + step).max(self.reserved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const PROGRAM: u64 = 30 * MIB;

    fn resident(total: u64, empty: u64) -> Resident {
        Resident { total, program: PROGRAM, code: 0, empty, holes: 0 }
    }

    #[test]
    fn ceiling_and_reserve_stay_within_a_tenth_of_large_limits() {
        for limit in [256 * MIB, 1024 * MIB, 64 << 30] {
            let room = Room::new(limit, PROGRAM);
            assert!(room.ceiling <= limit + limit / 10 && room.reserved <= limit / 10, "{room:?}");
            assert_eq!(limit - room.reserved + PROGRAM + room.slack, room.ceiling);
            assert_eq!(room.excess(&resident(Room::lowest_mark(limit), 0)), 0);
        }
        assert_eq!(Room::new(1024 * MIB, PROGRAM).reserved, 0);
    }

    #[test]
    fn the_program_does_not_use_up_a_small_limit() {
        let room = Room::new(MIB, PROGRAM);
        assert!(room.withheld(&resident(PROGRAM + 2 * MIB, 0), 0) < MIB / 10);
        assert_eq!(room.excess(&resident(PROGRAM + 2 * MIB, 0)), 0);
    }

    #[test]
    fn requests_compact_longer_when_resident_memory_is_far_above_its_ceiling() {
        let room = Room::new(256 * MIB, PROGRAM);
        assert_eq!([8, 9].map(|above| room.is_urgent(&resident(room.ceiling + above * MIB, 0))), [false, true]);
    }

    #[test]
    fn withheld_bytes_follow_resident_memory_within_bounds() {
        let room = Room::new(1024 * MIB, PROGRAM);
        let settled = |resident, start| (0..1000).fold(start, |before, _| room.withheld(&resident, before));
        assert_eq!(room.withheld(&resident(2048 * MIB, 0), 0), 16 * MIB);
        assert_eq!(settled(resident(2048 * MIB, 0), 0), 256 * MIB);
        assert_eq!(settled(resident(room.ceiling + MIB, 0), 0), MIB);
        assert_eq!(settled(resident(2048 * MIB, 1024 * MIB), 256 * MIB), 0, "empty pages need no eviction");
    }
}
