//! Vocabulary and tools that know nothing of a node: errors, clocks, memory, threads and counters.

pub mod beat;
pub mod budget;
pub mod certificate;
pub mod changes;
pub mod clock;
pub mod ecs;
pub mod error;
pub mod events;
pub mod glob;
pub mod guards;
pub mod log_limit;
pub mod memory;
pub mod peer_topic;
pub mod pieces;
pub mod process;
pub mod reclaim;
pub mod size;
pub mod slot_array;
pub mod stall;
pub mod telemetry;
pub(crate) mod thread;
