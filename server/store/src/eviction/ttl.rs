//! The entry with the nearest deadline is evicted first. But loaded entries without a deadline come
//! before all others, in the order of their last use, because they are only copies.

use super::lru::Lru;
use super::{AccessContext, Algorithm};
use crate::UnixMillis;

/// Above every score of [`Lru`].
const FIRST_WITH_DEADLINE: u64 = 1 << u32::BITS;

pub(super) struct Ttl;

impl Algorithm for Ttl {
    fn admitted(context: &AccessContext<'_>) -> u32 {
        Lru::admitted(context)
    }

    #[inline]
    fn touched(access: u32, context: &AccessContext<'_>) -> u32 {
        Lru::touched(access, context)
    }

    fn score(access: u32, deadline: Option<UnixMillis>, context: &AccessContext<'_>) -> u64 {
        match deadline {
            Some(deadline) => FIRST_WITH_DEADLINE + deadline.max(0) as u64,
            None => Lru::score(access, None, context),
        }
    }

    fn idle_seconds(access: u32, now: UnixMillis) -> Option<u64> {
        Lru::idle_seconds(access, now)
    }
}
