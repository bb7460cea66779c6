//! Eviction: which entries are removed first when memory runs short.
//!
//! An eviction algorithm needs no queue or list of all entries. Each entry has four bytes of access
//! metadata. The algorithm defines how these bytes change when the entry is written and used, and
//! computes the entry's score from them. Each shard (a part of the store with a lock of its own)
//! compares a few of its entries at a time, and evicts the one with the lowest score ([`sweep`]).
//! Scores are computed only for this comparison, so the policy can be changed at run time without
//! rebuilding any data structure.
//!
//! The policy also limits the kinds of entries that are compared ([`scope`]).
//!
//! An algorithm may also put new entries on probation: they are not compared with the others until
//! enough newer entries have arrived ([`probation`]). And it may remember how often evicted entries
//! were used ([`ghosts`]). Both together take about two bytes for each stored entry, from the
//! shard's first eviction on.

mod evictor;
mod fifo;
mod ghosts;
mod hand;
mod lfu;
mod lrfu;
mod lru;
mod observer;
mod pool;
mod probation;
mod random;
mod request_rate;
mod scope;
mod sweep;
mod trial;
mod ttl;

use std::fmt;
use std::str::FromStr;

use crate::UnixMillis;
use crate::entry::Entry;
use crate::random::Random;
use crate::settings::StoreSettings;

pub use evictor::EvictStep;
pub(crate) use lrfu::LrfuStats;
pub use observer::EvictionObserver;
pub(crate) use scope::Evictable;
pub use scope::EvictionScope;
pub(crate) use sweep::ClockSweep;
pub(crate) use trial::Trial;

/// An eviction algorithm.
///
/// Its functions keep no state of their own: each result follows from the arguments, which include
/// the settings. The functions must accept metadata that another algorithm has written, because the
/// policy may change at any time. The scores of such entries may be wrong, but no function may
/// panic.
///
/// By default, the metadata is the time of the last use.
trait Algorithm {
    /// The metadata of a new entry.
    fn admitted(context: &AccessContext<'_>) -> u32 {
        ticks(context.now)
    }

    /// The metadata after one more use.
    #[inline]
    fn touched(_access: u32, context: &AccessContext<'_>) -> u32 {
        ticks(context.now)
    }

    /// The score of an entry. Of the compared entries, the one with the lowest score is evicted.
    /// The score must not rise while the entry is unused. So a higher score than before shows that
    /// the entry has been used or changed.
    fn score(access: u32, deadline: Option<UnixMillis>, context: &AccessContext<'_>) -> u64;

    /// Whole seconds since the last use. `None` if the metadata does not contain this time.
    fn idle_seconds(access: u32, now: UnixMillis) -> Option<u64> {
        Some(seconds_since(access, now))
    }

    /// The number of uses that the shard remembers after it has evicted the entry, at most
    /// [`ghosts::MOST`]. With 0, the shard remembers nothing.
    fn ghost_uses(_access: u32, _context: &AccessContext<'_>) -> u8 {
        0
    }

    /// As [`Self::admitted`], for a shard that has begun to evict. `ghost_uses` is the number of
    /// uses that the shard remembers if the key was evicted before, otherwise 0. The metadata may
    /// put the entry on probation.
    fn admitted_with_ghost(_ghost_uses: u8, context: &AccessContext<'_>) -> u32 {
        Self::admitted(context)
    }

    /// True if the entry is on probation, so that it is not compared with the others yet. All
    /// entries on probation have arrived at `since` or later. So an entry that was last used before
    /// `since` is not on probation, even if its metadata marks it as a new entry. Such a mark can
    /// remain, for example after a change of the policy.
    fn is_on_probation(_access: u32, _since: UnixMillis, _context: &AccessContext<'_>) -> bool {
        false
    }

    /// The metadata of the entry after its probation has ended.
    fn after_probation(access: u32) -> u32 {
        access
    }

    /// The score of an entry of `bytes` bytes, from its [`Self::score`].
    fn for_size(score: u64, _bytes: usize) -> u64 {
        score
    }

    /// Compares the score of an entry whose probation has ended (the newcomer) with that of the
    /// lowest-scored other entry. True if the newcomer stays and the other entry is evicted.
    fn outranks(_newcomer: u64, _lowest_scored: u64, _context: &AccessContext<'_>) -> bool {
        true
    }
}

/// The time of an access, and the settings that apply.
pub(crate) struct AccessContext<'s> {
    pub(crate) now: UnixMillis,
    pub(crate) settings: &'s StoreSettings,
    /// Random bits are derived from this number. So it should differ from access to access, as a
    /// counter does.
    pub(crate) seed: u64,
}

impl AccessContext<'_> {
    /// 32 random bits.
    fn draw(&self) -> u32 {
        (Random::new(self.seed).next() >> u32::BITS) as u32
    }
}

/// Calls a function of the policy's algorithm, in a way that lets the compiler inline it.
macro_rules! with_algorithm {
    ($policy:expr, $function:ident($($argument:expr),*)) => {
        match $policy {
            EvictionPolicy::NoEviction | EvictionPolicy::AllKeysLru | EvictionPolicy::VolatileLru => lru::Lru::$function($($argument),*),
            EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu => lfu::Lfu::$function($($argument),*),
            EvictionPolicy::AllKeysRandom | EvictionPolicy::VolatileRandom => random::Arbitrary::$function($($argument),*),
            EvictionPolicy::VolatileTtl => ttl::Ttl::$function($($argument),*),
            EvictionPolicy::AllKeysFifo => fifo::Fifo::$function($($argument),*),
            EvictionPolicy::AllKeysLrfu | EvictionPolicy::VolatileLrfu => lrfu::Lrfu::$function($($argument),*),
        }
    };
}

/// An eviction policy: an algorithm, and the [`EvictionScope`] of clients' keys to which it applies.
/// Every policy also applies to the loaded entries. Each description names the key that is evicted first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EvictionPolicy {
    /// No key: commands that may need more memory fail. Loaded entries go by their last use.
    NoEviction,
    /// The least recently used key.
    AllKeysLru,
    /// The least recently used key with a deadline.
    VolatileLru,
    /// The least frequently used key.
    AllKeysLfu,
    /// The least frequently used key with a deadline.
    VolatileLfu,
    /// Any key.
    AllKeysRandom,
    /// Any key with a deadline.
    VolatileRandom,
    /// The key with the nearest deadline.
    VolatileTtl,
    /// The key that was created first.
    AllKeysFifo,
    /// The least frequently or the least recently used entry. The store simulates both rules on a
    /// sample of the keys, and applies the rule that has had more hits lately. Persistent keys are
    /// spared while there are enough others ([`crate::Store::key_scope`]).
    AllKeysLrfu,
    /// As [`Self::AllKeysLrfu`], among the keys with a deadline.
    #[default]
    VolatileLrfu,
}

impl EvictionPolicy {
    /// Every policy, in the order of their numbers. [`UnknownPolicy`] lists them in this order.
    pub const ALL: [EvictionPolicy; 11] = [
        EvictionPolicy::NoEviction,
        EvictionPolicy::AllKeysLru,
        EvictionPolicy::VolatileLru,
        EvictionPolicy::AllKeysLfu,
        EvictionPolicy::VolatileLfu,
        EvictionPolicy::AllKeysRandom,
        EvictionPolicy::VolatileRandom,
        EvictionPolicy::VolatileTtl,
        EvictionPolicy::AllKeysFifo,
        EvictionPolicy::AllKeysLrfu,
        EvictionPolicy::VolatileLrfu,
    ];

    /// The policy's name in `maxmemory-policy`.
    pub fn as_str(self) -> &'static str {
        match self {
            EvictionPolicy::NoEviction => "noeviction",
            EvictionPolicy::AllKeysLru => "allkeys-lru",
            EvictionPolicy::VolatileLru => "volatile-lru",
            EvictionPolicy::AllKeysLfu => "allkeys-lfu",
            EvictionPolicy::VolatileLfu => "volatile-lfu",
            EvictionPolicy::AllKeysRandom => "allkeys-random",
            EvictionPolicy::VolatileRandom => "volatile-random",
            EvictionPolicy::VolatileTtl => "volatile-ttl",
            EvictionPolicy::AllKeysFifo => "allkeys-fifo",
            EvictionPolicy::AllKeysLrfu => "allkeys-lrfu",
            EvictionPolicy::VolatileLrfu => "volatile-lrfu",
        }
    }

    /// All keys of clients that the policy may ever evict.
    pub fn key_scope(self) -> Option<EvictionScope> {
        match self {
            EvictionPolicy::NoEviction => None,
            EvictionPolicy::VolatileLru
            | EvictionPolicy::VolatileLfu
            | EvictionPolicy::VolatileRandom
            | EvictionPolicy::VolatileTtl
            | EvictionPolicy::VolatileLrfu => Some(EvictionScope::Volatile),
            EvictionPolicy::AllKeysLru
            | EvictionPolicy::AllKeysLfu
            | EvictionPolicy::AllKeysRandom
            | EvictionPolicy::AllKeysFifo
            | EvictionPolicy::AllKeysLrfu => Some(EvictionScope::Keys),
        }
    }

    /// True for the LFU policies, whose entries have a counter of uses. `OBJECT FREQ` works only
    /// with these policies, and `OBJECT IDLETIME` only with the others.
    pub fn counts_uses(self) -> bool {
        matches!(self, EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu)
    }

    #[inline]
    pub(crate) fn from_number(number: u8) -> Self {
        Self::ALL.get(usize::from(number)).copied().unwrap_or_default()
    }

    pub(crate) fn admitted(self, context: &AccessContext<'_>) -> u32 {
        with_algorithm!(self, admitted(context))
    }

    #[inline(always)]
    pub(crate) fn touched(self, access: u32, context: &AccessContext<'_>) -> u32 {
        with_algorithm!(self, touched(access, context))
    }

    #[inline]
    pub(crate) fn score(self, entry: &Entry, context: &AccessContext<'_>) -> u64 {
        let score = with_algorithm!(self, score(entry.access(), entry.deadline(), context));
        with_algorithm!(self, for_size(score, entry.allocated()))
    }

    fn ghost_uses(self, access: u32, context: &AccessContext<'_>) -> u8 {
        with_algorithm!(self, ghost_uses(access, context))
    }

    fn admitted_with_ghost(self, ghost_uses: u8, context: &AccessContext<'_>) -> u32 {
        with_algorithm!(self, admitted_with_ghost(ghost_uses, context))
    }

    #[inline]
    fn is_on_probation(self, access: u32, since: UnixMillis, context: &AccessContext<'_>) -> bool {
        with_algorithm!(self, is_on_probation(access, since, context))
    }

    pub(crate) fn after_probation(self, access: u32) -> u32 {
        with_algorithm!(self, after_probation(access))
    }

    fn outranks(self, newcomer: u64, lowest_scored: u64, context: &AccessContext<'_>) -> bool {
        with_algorithm!(self, outranks(newcomer, lowest_scored, context))
    }

    /// True if new entries begin on probation, evicted ones are remembered, and a [`Trial`] decides
    /// between two rules.
    fn uses_probation(self) -> bool {
        matches!(self, EvictionPolicy::AllKeysLrfu | EvictionPolicy::VolatileLrfu)
    }

    pub(crate) fn idle_seconds(self, access: u32, now: UnixMillis) -> Option<u64> {
        with_algorithm!(self, idle_seconds(access, now))
    }

    /// The metadata of an entry with this idle time or this counter, whichever the policy uses.
    pub(crate) fn restored(
        self,
        idle_seconds: Option<u64>,
        uses: Option<u8>,
        context: &AccessContext<'_>,
    ) -> Option<u32> {
        if self.counts_uses() {
            return uses.map(|uses| lfu::with_frequency(uses, context.now));
        }
        let last_use = context.now - 1000 * idle_seconds?.min(LONGEST_RESTORED_IDLE) as i64;
        Some(self.admitted(&AccessContext { now: last_use - TICK_MARGIN, ..*context }))
    }

    pub(crate) fn frequency(self, access: u32, context: &AccessContext<'_>) -> Option<u8> {
        self.counts_uses().then(|| lfu::frequency(access, context))
    }
}

impl fmt::Display for EvictionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The text is not the name of a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownPolicy {
    /// The unknown name.
    pub name: String,
}

impl fmt::Display for UnknownPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` is not an eviction policy; use one of", self.name)?;
        for (i, policy) in EvictionPolicy::ALL.into_iter().enumerate() {
            write!(f, "{} {policy}", if i == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

impl std::error::Error for UnknownPolicy {}

impl FromStr for EvictionPolicy {
    type Err = UnknownPolicy;

    /// Names are not case-sensitive, as in `CONFIG SET`.
    fn from_str(name: &str) -> Result<Self, UnknownPolicy> {
        Self::ALL
            .into_iter()
            .find(|policy| policy.as_str().eq_ignore_ascii_case(name))
            .ok_or_else(|| UnknownPolicy { name: name.to_owned() })
    }
}

/// [`lru`], and the algorithms that use it, store times in ticks of 2⁴ = 16 ms. A time has 32 bits,
/// so it wraps around after two years.
const TICK_BITS: u32 = 4;

/// In seconds. The shortest clock, that of [`lrfu`], wraps around after 12 days.
const LONGEST_RESTORED_IDLE: u64 = 11 * 24 * 60 * 60;

/// The longest tick in milliseconds. Without it, rounding could take a second from an idle time.
const TICK_MARGIN: i64 = 32;

fn ticks(now: UnixMillis) -> u32 {
    (now >> TICK_BITS) as u32
}

/// Ticks from `then` to `now`. A time in the future counts as now. So does a time more than 13
/// months ago (2³¹ ticks), because the clock wraps around.
fn ticks_since(then: u32, now: UnixMillis) -> u32 {
    let elapsed = ticks(now).wrapping_sub(then) as i32;
    elapsed.max(0) as u32
}

fn seconds_since(then: u32, now: UnixMillis) -> u64 {
    (u64::from(ticks_since(then, now)) << TICK_BITS) / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers_round_trip() {
        for (number, policy) in EvictionPolicy::ALL.into_iter().enumerate() {
            assert_eq!(policy as usize, number);
            assert_eq!(EvictionPolicy::from_number(number as u8), policy);
            assert_eq!(policy.to_string().to_uppercase().parse(), Ok(policy));
        }
        let unknown = "allkeys-lifo".parse::<EvictionPolicy>().unwrap_err();
        assert!(unknown.to_string().contains("allkeys-lifo") && unknown.to_string().contains("volatile-ttl"));
    }

    #[test]
    fn idle_time_is_right_after_the_clock_wraps() {
        let wraps_at = (1i64 << 32) << TICK_BITS;
        assert_eq!(seconds_since(ticks(wraps_at - 5_000), wraps_at + 5_000), 10);
        assert_eq!(seconds_since(ticks(wraps_at + 5_000), wraps_at), 0);
    }
}
