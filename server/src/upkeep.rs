//! Background work that keeps memory small: expiry, eviction, compaction and freeing.

pub mod compaction;
pub mod eviction;
pub mod expiry;
pub mod flush;
mod history;
pub mod housekeeping;
pub mod resident;
pub mod room;
mod starvation;
pub mod turns;
