//! The settings that `CONFIG SET` may change at run time, in a form that requests can read without
//! a lock.
//!
//! The store has its own settings (encodings, eviction). The table of names is in
//! `command/server/config.rs`.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use crossbeam_utils::atomic::AtomicCell;
use forebay_cluster::peer::Password;
use forebay_store::UnixMillis;
use parking_lot::Mutex;

use super::key_limit::KeyLimit;
use super::output_limits::OutputLimits;
use crate::base::budget;
use crate::replication::aof::LogSettings;
use crate::replication::read_leases::ReplicaReads;

/// Run-time settings. Sizes are bytes.
pub struct Settings {
    /// The limit of allocated bytes. 0 for no limit.
    pub maxmemory: AtomicU64,
    pub key_limit: KeyLimit,
    /// The part of `maxmemory` that loaded entries leave free, because the allocator takes more memory
    /// from the system than it hands out. See [`crate::keyspace::upkeep`].
    pub withheld: AtomicU64,
    pub lowering: LoweredLimit,
    /// True while no user has set a limit, so that `maxmemory` follows from the container or the
    /// machine.
    pub is_limit_automatic: AtomicBool,
    /// False while the eviction policy is the default, because no user has set one.
    pub is_policy_chosen: AtomicBool,
    pub maxclients: AtomicUsize,
    /// This process' password for the default user, and for other nodes.
    pub requirepass: Arc<Password>,
    pub acllog_max_len: AtomicUsize,
    /// `acl-pubsub-default`: true if new users and selectors may use all channels.
    pub grants_all_channels: AtomicBool,
    /// `stop-writes-on-bgsave-error`.
    pub stops_writes_if_unsaved: AtomicBool,
    pub log: Arc<LogSettings>,
    /// Connections are closed after this many seconds without a request. 0 for never.
    pub timeout: AtomicU64,
    /// Seconds between TCP keep-alive probes; 0 for none.
    pub tcp_keepalive: AtomicU64,
    /// The longest allowed bulk string of a request.
    pub proto_max_bulk_len: AtomicUsize,
    /// The highest allowed size of an incomplete request.
    pub client_query_buffer_limit: AtomicUsize,
    /// A HyperLogLog becomes dense rather than growing beyond this size.
    pub hll_sparse_max_bytes: AtomicUsize,
    pub output_limits: Arc<OutputLimits>,
    /// Commands that take this many microseconds enter the slow log. Negative for none, 0 for all.
    pub slowlog_log_slower_than: AtomicI64,
    pub slowlog_max_len: AtomicUsize,
    /// After a script has run for this many milliseconds, other clients get `BUSY`. 0 for never.
    pub busy_reply_threshold: AtomicU64,
    pub lua_unpack_limit: AtomicU64,
    /// `DEBUG SET-DISABLE-DENY-SCRIPTS`.
    pub scripts_may_debug: AtomicBool,
    /// Events that take this many milliseconds enter the latency history. 0 for none.
    pub latency_monitor_threshold: AtomicU64,
    /// True if `LATENCY HISTOGRAM` and `INFO latencystats` have data.
    pub latency_tracking: AtomicBool,
    /// The percentiles in `INFO latencystats`, between 0 and 100.
    pub latency_percentiles: ArcSwap<Vec<f64>>,
    /// True if values are moved when much more memory is resident than in use (see
    /// [`crate::keyspace::upkeep::compaction`]).
    pub active_defrag: AtomicBool,
    /// Bytes that may be wasted without a compaction. `active_defrag_threshold_lower` can allow
    /// more.
    pub active_defrag_ignore_bytes: AtomicU64,
    /// The percentage of the memory in use that may be wasted without a compaction.
    pub active_defrag_threshold_lower: AtomicU64,
    /// The reads that this process sends to replicas, including its own.
    pub replica_reads: AtomicCell<ReplicaReads>,
    /// How many database changes a second are sampled to measure freshness
    /// ([`crate::cache::freshness::meter`]). 0 for none.
    pub freshness_samples: AtomicU64,
    /// The least time between two rounds of the [audit](crate::cache::freshness::audit).
    pub audit_interval: AtomicCell<Option<Duration>>,
    /// The highest number of keys whose readers are remembered for client tracking. 0 for no limit.
    pub tracking_table_max_keys: AtomicUsize,
    /// With the placement `spread`, descriptions of the cluster for clients name replicas.
    pub announce_replicas: AtomicBool,
    /// The open port describes this node as the only one, with all slots.
    pub announce_alone: AtomicBool,
    /// The open port names the cluster ports of the nodes.
    pub announce_cluster_ports: AtomicBool,
    /// The host and the port under which the open port describes this process as the only node.
    pub announce_address: OnceLock<(String, u16)>,
    /// `DEBUG SET-ACTIVE-EXPIRE 0` sets it to false.
    pub active_expire: AtomicBool,
    /// `DEBUG PAUSE-CRON` sets it to false.
    pub housekeeping: AtomicBool,
    /// The values of Redis' parameters that have no effect here. `CONFIG GET` returns them as they
    /// were set. Their names come from the server's own table, so their number is limited.
    remembered: Mutex<BTreeMap<&'static str, String>>,
}

/// The time after `maxmemory` was set below the memory in use. Until enough keys are evicted,
/// writes go on as long as the keys do not grow.
#[derive(Default)]
pub struct LoweredLimit {
    /// The fewest bytes of keys since the limit was lowered. 0 if the limit was never lowered in
    /// this way.
    least: AtomicU64,
    /// Until this time, resident memory may exceed the limit, because the allocator returns the
    /// memory of evicted entries to the system later.
    until: AtomicI64,
}

/// The time in milliseconds in which the allocator returns the memory of evicted entries to the
/// system.
const RETURNED: UnixMillis = 10_000;

impl LoweredLimit {
    /// Notes that `maxmemory` is now too low for the memory in use.
    pub fn begin(&self, key_bytes: u64, now: UnixMillis) {
        self.least.store(key_bytes, Relaxed);
        self.until.store(now + RETURNED, Relaxed);
    }

    /// The bytes of keys up to which writes are accepted, even if they are above the limit.
    pub fn tolerated(&self, key_bytes: u64) -> u64 {
        self.least.fetch_min(key_bytes, Relaxed)
    }

    /// True if resident memory may exceed the limit.
    pub fn is_recent(&self, now: UnixMillis) -> bool {
        now < self.until.load(Relaxed)
    }
}

/// Redis' defaults (redis.conf), except for compaction, which Redis leaves off.
mod defaults {
    pub(super) const WASTE_IGNORED: u64 = 16 << 20;
    pub(super) const WASTE_PERCENT: u64 = 6;
    pub(super) const MAXCLIENTS: usize = 10_000;
    pub(super) const TCP_KEEPALIVE_SECONDS: u64 = 300;
    pub(super) const BULK: usize = 512 << 20;
    pub(super) const QUERY_BUFFER: usize = 1 << 30;
    pub(super) const SPARSE_BYTES: usize = 3_000;
    pub(super) const SLOW_MICROS: i64 = 10_000;
    pub(super) const BUSY_MILLIS: u64 = 5_000;
    pub(super) const SLOW_ENTRIES: usize = 128;
    pub(super) const DENIAL_ENTRIES: usize = 128;
    pub(super) const UNPACKED_VALUES: u64 = 8_000;
    pub(super) const TRACKED_KEYS: usize = 1_000_000;
    pub(super) const PERCENTILES: [f64; 3] = [50.0, 99.0, 99.9];
}

impl Settings {
    /// Sets the limit of allocated bytes, or 0 for none, and the limits that follow from it.
    pub fn set_maxmemory(&self, bytes: u64) {
        self.maxmemory.store(bytes, Relaxed);
        self.key_limit.set_maxmemory(bytes);
        budget::set_maxmemory(bytes);
    }

    /// The number of bytes that may be allocated before loaded entries are evicted. `None` for no limit.
    #[inline]
    pub fn memory_budget(&self) -> Option<u64> {
        match self.maxmemory.load(Relaxed) {
            0 => None,
            limit => Some(limit.saturating_sub(self.withheld.load(Relaxed))),
        }
    }

    /// True if `used` bytes fill the [budget](Self::memory_budget). Every request asks, so this has no branch.
    #[inline]
    pub fn reaches_memory_budget(&self, used: u64) -> bool {
        used + self.withheld.load(Relaxed) > self.maxmemory.load(Relaxed).wrapping_sub(1)
    }

    /// The value that was set for a parameter without effect.
    pub fn remembered(&self, name: &str) -> Option<String> {
        self.remembered.lock().get(name).cloned()
    }

    /// Stores the value of a parameter without effect.
    pub fn remember(&self, name: &'static str, value: String) {
        self.remembered.lock().insert(name, value);
    }

    /// True if a command that took this many microseconds belongs in the slow log.
    #[inline]
    pub fn is_slow(&self, micros: u64) -> bool {
        u64::try_from(self.slowlog_log_slower_than.load(Relaxed)).is_ok_and(|threshold| micros >= threshold)
    }

    /// True if an event that took this many milliseconds is a latency spike.
    #[inline]
    pub fn is_spike(&self, millis: u64) -> bool {
        let threshold = self.latency_monitor_threshold.load(Relaxed);
        threshold > 0 && millis >= threshold
    }
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            maxmemory: AtomicU64::new(0),
            key_limit: KeyLimit::default(),
            withheld: AtomicU64::new(0),
            lowering: LoweredLimit::default(),
            is_limit_automatic: AtomicBool::new(true),
            is_policy_chosen: AtomicBool::new(false),
            maxclients: AtomicUsize::new(defaults::MAXCLIENTS),
            requirepass: Arc::default(),
            acllog_max_len: AtomicUsize::new(defaults::DENIAL_ENTRIES),
            grants_all_channels: AtomicBool::new(false),
            stops_writes_if_unsaved: AtomicBool::new(false),
            log: Arc::default(),
            timeout: AtomicU64::new(0),
            tcp_keepalive: AtomicU64::new(defaults::TCP_KEEPALIVE_SECONDS),
            proto_max_bulk_len: AtomicUsize::new(defaults::BULK),
            client_query_buffer_limit: AtomicUsize::new(defaults::QUERY_BUFFER),
            hll_sparse_max_bytes: AtomicUsize::new(defaults::SPARSE_BYTES),
            output_limits: Arc::default(),
            slowlog_log_slower_than: AtomicI64::new(defaults::SLOW_MICROS),
            slowlog_max_len: AtomicUsize::new(defaults::SLOW_ENTRIES),
            busy_reply_threshold: AtomicU64::new(defaults::BUSY_MILLIS),
            lua_unpack_limit: AtomicU64::new(defaults::UNPACKED_VALUES),
            scripts_may_debug: AtomicBool::new(false),
            latency_monitor_threshold: AtomicU64::new(0),
            latency_tracking: AtomicBool::new(true),
            latency_percentiles: ArcSwap::from_pointee(defaults::PERCENTILES.to_vec()),
            active_defrag: AtomicBool::new(true),
            active_defrag_ignore_bytes: AtomicU64::new(defaults::WASTE_IGNORED),
            active_defrag_threshold_lower: AtomicU64::new(defaults::WASTE_PERCENT),
            replica_reads: AtomicCell::default(),
            audit_interval: AtomicCell::default(),
            freshness_samples: AtomicU64::new(0),
            tracking_table_max_keys: AtomicUsize::new(defaults::TRACKED_KEYS),
            announce_replicas: AtomicBool::new(false),
            announce_alone: AtomicBool::new(false),
            announce_cluster_ports: AtomicBool::new(false),
            announce_address: OnceLock::new(),
            active_expire: AtomicBool::new(true),
            housekeeping: AtomicBool::new(true),
            remembered: Mutex::default(),
        }
    }
}
