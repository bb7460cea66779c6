//! The state of writes to the origin. [`crate::writes`] explains it.

pub mod behind;
pub(crate) mod schedule;
pub(crate) mod turns;

use std::sync::atomic::AtomicU64;

use behind::Behind;
use turns::Turns;

/// The state of this node's writes to the origin.
pub struct Writes {
    pub turns: Turns,
    pub behind: Behind,
    pub counts: WriteCounts,
}

impl Writes {
    pub fn new(behind: Behind) -> Writes {
        Writes { turns: Turns::default(), behind, counts: WriteCounts::default() }
    }
}

/// Counters of the writes with `through` and `around` that this node has made as the keys' owner,
/// since its start.
#[derive(Debug, Default)]
pub struct WriteCounts {
    /// Writes that the database accepted.
    pub written: AtomicU64,
    /// Writes that the database refused.
    pub refused: AtomicU64,
    /// Writes that were not made, for example because the database was not available.
    pub failed: AtomicU64,
    /// Writes that may or may not have been made.
    pub unsure: AtomicU64,
}
