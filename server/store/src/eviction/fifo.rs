//! First in, first out: an entry's access metadata is the time of its first write. Uses do not
//! change it, so the idle time is the entry's age.

use super::lru::Lru;
use super::{AccessContext, Algorithm};
use crate::UnixMillis;

pub(super) struct Fifo;

impl Algorithm for Fifo {
    #[inline]
    fn touched(access: u32, _context: &AccessContext<'_>) -> u32 {
        access
    }

    fn score(access: u32, deadline: Option<UnixMillis>, context: &AccessContext<'_>) -> u64 {
        Lru::score(access, deadline, context)
    }
}
