//! The command line, the start, error messages, signals, task metadata and damaged files.

mod append_only;
mod command_line;
mod console;
mod damaged_disks;
mod data_lock;
mod ecs_task;
mod hangup;
mod messages;
mod panics;
mod read_errors;
mod snapshots;
mod start;
