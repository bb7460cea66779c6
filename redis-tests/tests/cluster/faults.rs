//! Nodes die, hang, join, leave and lose their links or disks.

mod kills;
mod libraries;
mod lost_disks;
mod moves;
mod panics;
mod partitions;
mod read_leases;
mod replicas;
mod snapshots;
