//! Nodes die, hang, join, leave and lose their links or disks.

mod kills;
mod libraries;
mod lost_disks;
mod moves;
mod partitions;
mod read_leases;
mod replica_lag;
mod replicas;
mod snapshots;
