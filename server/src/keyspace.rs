//! Work on all keys of a node: expiry, eviction, snapshots and counts.

pub mod census;
pub mod exports;
pub mod snapshot;
pub mod upkeep;
