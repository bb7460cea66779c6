//! What a node records about its own work: the slow log, latency events, failed logins, rates, and
//! the counters of each worker. [`crate::observe::report`] presents them.

pub mod commits;
pub mod history;
pub mod latency;
pub mod logins;
pub mod per_worker;
pub mod rates;
pub mod sampling;
pub mod slowlog;
pub mod top_keys;

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use dashmap::DashMap;
use forebay_port::PortCounters;

use super::certificate::CertificateExpiry;
use commits::CommitLog;
use history::LoadHistory;
use latency::LatencyEvents;
use logins::Logins;
use per_worker::PerWorker;
use rates::{Rates, Totals};
use slowlog::SlowLog;
use top_keys::TopKeys;

/// The node's statistics. Each thread that runs requests has its own counters in `workers`. All
/// threads share the other fields.
pub struct Telemetry {
    pub workers: PerWorker,
    pub slowlog: SlowLog,
    pub latency: LatencyEvents,
    pub errors: ErrorCounts,
    pub logins: Logins,
    pub loads: LoadCounts,
    pub rates: Rates,
    pub history: LoadHistory,
    pub top_keys: TopKeys,
    pub commits: CommitLog,
    /// The certificates that the process presents, by their audience: `clients` or `nodes`.
    pub certificates: Arc<DashMap<&'static str, CertificateExpiry>>,
    /// Empty without a Postgres port.
    pub postgres_port: OnceLock<Arc<PortCounters>>,
    /// Requests that frontends have forwarded. The console cannot ask frontends for their counters.
    pub from_frontends: AtomicU64,
    /// Allocated bytes at the start, before there was any data.
    pub used_at_start: u64,
    /// Resident bytes at the start beyond the allocated memory and the program's code.
    pub program_size: u64,
}

/// Error replies by their code: the first word, such as `WRONGTYPE` (`INFO errorstats`).
#[derive(Default)]
pub struct ErrorCounts {
    by_code: DashMap<String, u64>,
    total: AtomicU64,
}

/// The most codes that are counted separately, so that clients cannot fill the memory with new
/// codes.
const MAX_ERROR_CODES: usize = 128;

/// Counters of the read-through cache.
#[derive(Default)]
pub struct LoadCounts {
    /// Loads that have begun. A repeated load counts again.
    pub loads: AtomicU64,
    /// Requests that joined a load under way instead of starting one.
    pub coalesced: AtomicU64,
    pub failed: AtomicU64,
    /// Loads that refresh an entry before it expires.
    pub refreshed: AtomicU64,
    /// Requests that are waiting for a load now.
    pub waiting: AtomicU64,
}

impl Telemetry {
    /// Creates counters for `workers` threads that run requests, and for `commands` commands.
    pub fn new(workers: usize, commands: usize, logins: Logins) -> Telemetry {
        Telemetry {
            workers: PerWorker::new(workers, commands),
            slowlog: SlowLog::default(),
            latency: LatencyEvents::default(),
            errors: ErrorCounts::default(),
            logins,
            loads: LoadCounts::default(),
            rates: Rates::default(),
            history: LoadHistory::default(),
            top_keys: TopKeys::default(),
            commits: CommitLog::default(),
            certificates: Arc::default(),
            postgres_port: OnceLock::new(),
            from_frontends: AtomicU64::new(0),
            used_at_start: crate::base::memory::used(),
            program_size: crate::base::memory::unallocated(),
        }
    }

    /// Adds a sample of the totals to `rates`. Call it at equal intervals.
    pub fn sample_rates(&self, now: forebay_store::UnixMillis) {
        let traffic = self.workers.traffic();
        let totals =
            Totals { commands: self.workers.calls(), bytes_in: traffic.bytes_in, bytes_out: traffic.bytes_out };
        self.rates.sample(now, totals);
    }

    /// Resets the counters of requests, error replies and failed logins, for `CONFIG RESETSTAT`.
    pub fn reset(&self) {
        self.workers.reset();
        self.errors.reset();
        self.logins.reset();
    }
}

impl ErrorCounts {
    /// Counts an error reply by its code. After `MAX_ERROR_CODES` codes, a new code is counted
    /// only in the total. True if this reply is the first that is counted under its code.
    pub fn count(&self, code: &str) -> bool {
        self.total.fetch_add(1, Relaxed);
        let mut count = match self.by_code.get_mut(code) {
            Some(count) => count,
            None if self.by_code.len() < MAX_ERROR_CODES => self.by_code.entry(code.to_owned()).or_insert(0),
            None => return false,
        };
        *count += 1;
        *count == 1
    }

    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    /// The counts of all codes, in alphabetical order.
    pub fn all(&self) -> Vec<(String, u64)> {
        let mut all: Vec<_> = self.by_code.iter().map(|entry| (entry.key().clone(), *entry.value())).collect();
        all.sort_unstable();
        all
    }

    fn reset(&self) {
        self.by_code.clear();
        self.total.store(0, Relaxed);
    }
}
