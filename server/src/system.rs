//! The process and its machine: clocks, memory, threads, and the ECS task that it may run in.

pub mod beat;
pub mod budget;
pub mod clock;
pub mod ecs;
pub mod log_limit;
pub mod memory;
pub mod pieces;
pub mod process;
pub mod reclaim;
pub mod size;
pub mod stall;
pub(crate) mod thread;
