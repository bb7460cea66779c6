//! The status of an origin, for metrics and status pages.

use std::time::{Duration, Instant};

use crate::group::usage::UsageCounts;
use crate::load::TargetId;
use crate::targets::breaker::BreakerState;

/// The health and the counters of an origin at one moment.
#[derive(Debug, Clone)]
pub struct OriginStatus {
    /// The primary first, then the replicas.
    pub targets: Vec<TargetStatus>,
    /// In the order of the groups.
    pub groups: Vec<GroupStatus>,
    /// Loads that are waiting now.
    pub waiting_loads: usize,
    /// Loads that were refused because too many were waiting.
    pub refused_loads: u64,
}

/// The role of a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetRole {
    /// The database that takes writes.
    Primary,
    /// A read replica.
    Replica,
}

/// One database that can answer loads.
#[derive(Debug, Clone)]
pub struct TargetStatus {
    /// The number of the database.
    pub id: TargetId,
    /// The URL without its password.
    pub url: String,
    /// Primary or read replica.
    pub role: TargetRole,
    /// The state of its circuit breaker, which decides if queries are sent to it.
    pub breaker: BreakerState,
    /// Connections that run a query or are being opened.
    pub in_use: u32,
    /// Open connections without a query.
    pub idle: u32,
    /// The limit on the sum of `in_use` and `idle`.
    pub max_connections: u32,
    /// The moving average of the query times. `None` before the first query.
    pub latency: Option<Duration>,
    /// Queries that it answered.
    pub queries: u64,
    /// Queries and probes that failed because connecting failed, the connection broke, or there was
    /// no answer in time.
    pub failures: u64,
    /// How many times its breaker has opened.
    pub openings: u64,
    /// The message of the latest failure. Empty if there was none.
    pub last_failure: String,
    pub last_failure_ago: Option<Duration>,
    /// The time since the first of the consecutive failures. `None` after a success.
    pub failing_for: Option<Duration>,
}

/// One group's counters since the start.
#[derive(Debug, Clone)]
pub struct GroupStatus {
    /// The group's name.
    pub name: String,
    /// False if each key needs a round trip to the database. `None` before the first load.
    pub batched: Option<bool>,
    pub loads: u64,
    pub usage: UsageCounts,
    /// Loads that are waiting now: in the queue, or for a query under way.
    pub waiting: usize,
    /// Loads that needed no query, because no row can have the key.
    pub absent_unasked: u64,
    /// Statements that were sent.
    pub queries: u64,
    /// Keys in these statements.
    pub keys: u64,
    /// Batches by size: `batch_sizes[i]` counts the batches with at most `BATCH_SIZE_BOUNDS[i]`
    /// keys and more than the previous bound.
    pub batch_sizes: [u64; BATCH_SIZE_BOUNDS.len()],
    /// Loads that ended in an error.
    pub errors: u64,
    /// Those of them that an outage has caused, and not the group's query.
    pub outage_errors: u64,
    /// Clients' writes that changed only the cache, and so hid a row.
    pub hiding_writes: u64,
    pub last_hiding_write: Option<Instant>,
    /// Such writes that were refused, because the group is read-only.
    pub refused_hiding_writes: u64,
    pub last_error: Option<LastError>,
    /// The time since the first of the consecutive failures of the group's queries. `None` after a
    /// success.
    pub failing_for: Option<Duration>,
}

/// The latest error of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastError {
    pub ago: Duration,
    pub message: String,
}

/// Upper bounds of the batch sizes in [`GroupStatus::batch_sizes`]. The last count includes all
/// larger batches.
pub const BATCH_SIZE_BOUNDS: [usize; 10] = [1, 2, 4, 8, 16, 32, 64, 128, 256, 512];
