//! The freshness meter. It measures in a running cluster whether any node still serves values that
//! the database has replaced.
//!
//! One node, the feed leader, receives every change from the database, and selects a sample of them
//! ([`sampler`]). It checks each sampled key 0.1, 1, 10 and 60 seconds after the change. For this,
//! it asks every node which entry the node would serve for the key ([`report`]). The key's owner
//! may serve one, and so may replicas that can be promoted.
//!
//! An entry is *fresh* if it was loaded by a snapshot that sees the change. A missing entry is
//! fresh too, because the next read loads the value ([`verdict`]). If the meter cannot decide, for
//! example because a node does not reply, the result is *unknown*. Unknown results do not count in
//! the share of fresh values.
//!
//! The meter decides by the snapshots and the times of the loads from which the entries came. The
//! cache has fences of its own that keep outdated values out. The meter does not use their results,
//! so it notices an outdated value that a fence has let through.
//!
//! Each question to a node contains the totals so far. So every member can report the totals of the
//! whole cluster, and a new feed leader continues from them. A node's metrics count only the
//! results that the node itself has found as the feed leader, so they can be summed over the nodes.
//!
//! [`sampler`]: crate::cache::freshness::meter::samples::sampler

mod message;
mod report;
mod rounds;
pub mod samples;
mod verdict;

pub use message::answer;
pub use rounds::measure;
