//! Random: all entries have the same score. The last use is still recorded, for `OBJECT IDLETIME`.

use super::{AccessContext, Algorithm};
use crate::UnixMillis;

pub(super) struct Arbitrary;

impl Algorithm for Arbitrary {
    /// All scores are equal, so entries are evicted in the order in which the clock hand
    /// ([`hand`](super::hand)) passes them. This order follows the hashes of the keys, so it is as
    /// good as random.
    fn score(_access: u32, _deadline: Option<UnixMillis>, _context: &AccessContext<'_>) -> u64 {
        0
    }
}
