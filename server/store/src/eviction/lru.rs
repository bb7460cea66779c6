//! Least recently used: an entry's access metadata is the time of its last use.

use super::{AccessContext, Algorithm, ticks_since};
use crate::UnixMillis;

pub(super) struct Lru;

impl Algorithm for Lru {
    fn score(access: u32, _deadline: Option<UnixMillis>, context: &AccessContext<'_>) -> u64 {
        u64::from(u32::MAX - ticks_since(access, context.now))
    }
}
