//! Error messages, signals, task metadata and damaged files.

mod damaged_disks;
mod ecs_task;
mod hangup;
mod messages;
