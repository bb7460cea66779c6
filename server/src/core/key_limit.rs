//! The most bytes of clients' keys. Nothing else decides whether such a key is evicted or refused.
//!
//! Keys have a fixed *share* of `maxmemory`. Keys that come from a disk or from another node were
//! accepted before, so they may stay above it, up to `maxmemory` itself:
//!
//! | While | The limit is |
//! |---|---|
//! | the node restores keys or gets a sync | `maxmemory` |
//! | keys from that time exceed the share | their bytes at the end of that time |
//! | otherwise | the share |

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

/// The reserve for everything else is one part in this many of `maxmemory`, for buffers that grow
/// with it. [`FIXED_RESERVE`] is added for the bytes that a node allocates without any data.
const RESERVE_PART: u64 = 10;
const FIXED_RESERVE: u64 = 12 << 20;

/// A sync has ended when this many rounds of housekeeping have passed without an entry.
const ROUNDS_AFTER_SYNC: u8 = 10;

/// A raised limit falls by one part in this many of the evicted bytes. So a cache that evicts all the
/// time returns to its share, and a few writes cost hardly more keys than they displace.
const DECAY: u64 = 16;

/// Writes look at the limit and the resident memory when the keys have grown by this many bytes.
const CHECK_STEP: u64 = 1 << 20;

pub struct KeyLimit {
    state: Mutex<State>,
    /// A copy of [`State::limit`].
    limit: AtomicU64,
    /// Up to this many bytes of keys, a write checks nothing else. It is at most the limit.
    next_check: AtomicU64,
}

#[derive(Clone, Copy)]
struct State {
    maxmemory: u64,
    limit: u64,
    sync_rounds: u8,
}

/// The share of clients' keys in a `maxmemory` of this many bytes. It is at least half of them.
pub fn share_of(maxmemory: u64) -> u64 {
    maxmemory - (maxmemory / RESERVE_PART + FIXED_RESERVE).min(maxmemory / 2)
}

impl KeyLimit {
    /// Returns to the share of a new `maxmemory`, which is 0 for no limit.
    pub fn set_maxmemory(&self, maxmemory: u64) {
        let maxmemory = if maxmemory == 0 { u64::MAX } else { maxmemory };
        self.change(|state| {
            state.maxmemory = maxmemory;
            state.limit = if state.sync_rounds > 0 { maxmemory } else { share_of(maxmemory) };
        });
    }

    #[inline]
    pub fn bytes(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    /// True if a write must compare the keys with the limit.
    #[inline]
    pub fn is_check_due(&self, key_bytes: u64) -> bool {
        key_bytes > self.next_check.load(Relaxed)
    }

    /// Returns false if the keys are at their limit, so that each write checks it.
    pub fn note_check(&self, key_bytes: u64) -> bool {
        self.next_check.store(self.bytes().min(key_bytes + CHECK_STEP), Relaxed);
        key_bytes <= self.bytes()
    }

    /// Call it before keys arrive from a disk or by a sync.
    pub fn note_sync(&self) {
        self.change(|state| (state.limit, state.sync_rounds) = (state.maxmemory, ROUNDS_AFTER_SYNC));
    }

    pub fn is_syncing(&self) -> bool {
        self.state.lock().sync_rounds > 0
    }

    pub fn note_eviction(&self, bytes: u64) {
        self.change(|state| {
            if state.sync_rounds == 0 {
                state.limit = state.limit.saturating_sub(bytes / DECAY).max(share_of(state.maxmemory));
            }
        });
    }

    /// Counts a round of housekeeping.
    pub fn end_round(&self, key_bytes: u64) {
        self.change(|state| {
            let share = share_of(state.maxmemory);
            if state.sync_rounds == 1 || state.sync_rounds == 0 && key_bytes <= share {
                state.limit = key_bytes.clamp(share, state.maxmemory);
            }
            state.sync_rounds = state.sync_rounds.saturating_sub(1);
        });
        self.note_check(key_bytes);
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        // Requests read this cache line, so it is written only if necessary.
        if self.bytes() != state.limit {
            self.limit.store(state.limit, Relaxed);
            self.next_check.fetch_min(state.limit, Relaxed);
        }
    }
}

impl Default for KeyLimit {
    /// No limit.
    fn default() -> KeyLimit {
        let state = State { maxmemory: u64::MAX, limit: share_of(u64::MAX), sync_rounds: 0 };
        KeyLimit { state: state.into(), limit: state.limit.into(), next_check: 0.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const MAXMEMORY: u64 = 1000 * MIB;
    const SHARE: u64 = 888 * MIB;

    fn after_a_sync_of(key_bytes: u64) -> KeyLimit {
        let limit = KeyLimit::default();
        limit.set_maxmemory(MAXMEMORY);
        limit.note_sync();
        while limit.is_syncing() {
            assert_eq!(limit.bytes(), MAXMEMORY);
            limit.end_round(key_bytes);
        }
        limit
    }

    #[test]
    fn keys_get_nine_tenths_less_a_fixed_reserve_but_at_least_half() {
        assert_eq!([1000, 100, 20].map(|maxmemory| share_of(maxmemory * MIB) / MIB), [888, 78, 10]);
    }

    #[test]
    fn restored_keys_stay_above_the_share_but_not_above_maxmemory() {
        let limits = [100, 950, 2000].map(|restored| after_a_sync_of(restored * MIB).bytes());
        assert_eq!(limits, [SHARE, 950 * MIB, MAXMEMORY]);
    }

    #[test]
    fn a_raised_limit_ends_when_the_keys_fit_into_the_share_or_many_were_evicted() {
        let limit = after_a_sync_of(950 * MIB);
        limit.end_round(900 * MIB);
        assert_eq!(limit.bytes(), 950 * MIB);
        limit.note_eviction(160 * MIB);
        assert_eq!(limit.bytes(), 940 * MIB);
        limit.end_round(SHARE);
        assert_eq!(limit.bytes(), SHARE);
        assert!(limit.is_check_due(SHARE + 1) && !limit.is_check_due(SHARE));
    }
}
