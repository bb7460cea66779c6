//! The counters of a port, and the reasons why Postgres answers a read.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};

/// The most bytes of each text in a status.
const MAX_TEXT: usize = 256;

/// The words for each [`BypassReason`].
const REASONS: [&str; 7] = [
    "the query is not cached",
    "the session's database, isolation level, settings or temporary objects",
    "a parameter or a setting cannot be part of a key",
    "the first run at this port, or a result that the port cannot repeat",
    "the result changes at about that time",
    "the change feed was behind",
    "the nodes did not answer, or the load has failed",
];

/// The words for the statements that the port has not taken for reads.
const OTHER_STATEMENTS: &str = "writes, reads after a write or in a pipeline, and other statements";

/// The metrics of a port.
#[derive(Debug, Default)]
pub struct PortCounters {
    /// The open connections of clients.
    pub connections: AtomicU64,
    /// The reads that the cache has answered, with or without a load.
    pub hits: AtomicU64,
    /// Those of them that a local copy has answered, and the bytes of all copies.
    pub local_hits: AtomicU64,
    pub local_bytes: AtomicU64,
    /// The statements that Postgres has run for clients.
    pub relayed: AtomicU64,
    /// Those of them that were reads, by their [`BypassReason`].
    bypasses: [AtomicU64; REASONS.len()],
    /// The queries of the port for the role and the settings of a connection.
    pub probes: AtomicU64,
    /// The barriers for reads.
    pub barriers: AtomicU64,
    /// The cached reads that were relayed because a barrier was late.
    pub late_reads: AtomicU64,
    /// The commits that have returned without an answer of the cluster.
    pub unconfirmed_commits: AtomicU64,
    /// 1 while the port can use the cache.
    pub has_cache: AtomicU64,
}

/// The reason why Postgres answers a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BypassReason {
    NotCached,
    Session,
    Parameters,
    Unverified,
    Clock,
    FeedBehind,
    NoAnswer,
}

/// The state of a port as the console shows it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PortStatus {
    /// Differs between processes.
    pub id: u64,
    pub host: String,
    is_sidecar: bool,
    connections: u64,
    hits: u64,
    local_hits: u64,
    local_bytes: u64,
    relayed: u64,
    /// The relayed statements by their reasons, the most frequent first.
    bypasses: Vec<(String, u64)>,
}

impl PortCounters {
    #[inline]
    pub(crate) fn count_bypass(&self, reason: BypassReason) {
        self.bypasses[reason as usize].fetch_add(1, Relaxed);
    }
}

impl PortStatus {
    pub(crate) fn blank(is_sidecar: bool) -> PortStatus {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        PortStatus { id: rand::random(), host, is_sidecar, ..PortStatus::default() }
    }

    pub(crate) fn with(&self, counters: &PortCounters) -> PortStatus {
        let (reads, relayed) =
            (counters.bypasses.each_ref().map(|it| it.load(Relaxed)), counters.relayed.load(Relaxed));
        let others = (OTHER_STATEMENTS, relayed.saturating_sub(reads.iter().sum()));
        let all = REASONS.into_iter().zip(reads).chain([others]).filter(|(_, count)| *count > 0);
        let mut bypasses = Vec::from_iter(all.map(|(reason, count)| (reason.to_owned(), count)));
        bypasses.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        PortStatus {
            connections: counters.connections.load(Relaxed),
            hits: counters.hits.load(Relaxed),
            local_hits: counters.local_hits.load(Relaxed),
            local_bytes: counters.local_bytes.load(Relaxed),
            relayed,
            bypasses,
            ..self.clone()
        }
    }

    /// False if it is too large to be that of a port.
    pub fn is_plausible(&self) -> bool {
        let mut texts = self.bypasses.iter().map(|(reason, _)| reason).chain([&self.host]);
        self.bypasses.len() <= 2 * REASONS.len() && texts.all(|text| text.len() <= MAX_TEXT)
    }
}
