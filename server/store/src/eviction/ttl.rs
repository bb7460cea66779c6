//! The entry with the nearest deadline is evicted first. But loaded entries without a deadline come
//! before those with one, in the order of their last use.

use super::lru::Lru;
use super::{AccessContext, Algorithm};
use crate::UnixMillis;

/// Above every score of [`Lru`].
const FIRST_WITH_DEADLINE: u64 = 1 << u32::BITS;

pub(super) struct Ttl;

impl Algorithm for Ttl {
    fn score(access: u32, deadline: Option<UnixMillis>, context: &AccessContext<'_>) -> u64 {
        match deadline {
            Some(deadline) => FIRST_WITH_DEADLINE + deadline.max(0) as u64,
            None => Lru::score(access, None, context),
        }
    }
}
