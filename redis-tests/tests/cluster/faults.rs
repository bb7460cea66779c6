//! Nodes die, hang, join, leave and lose their links or disks.

mod append_only;
mod bad_disks;
mod defaults;
mod kills;
mod last_copies;
mod libraries;
mod lost_disks;
mod moves;
mod panics;
mod partitions;
mod read_leases;
mod replacements;
mod replicas;
mod slow_nodes;
mod snapshots;
mod stops;
