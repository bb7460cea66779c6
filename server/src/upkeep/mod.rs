//! Background work that keeps memory small: expiry, eviction, compaction and freeing.

pub mod beat;
pub mod compaction;
pub mod eviction;
pub mod expiry;
pub mod housekeeping;
pub mod reclaim;
pub mod resident;
pub mod turns;
