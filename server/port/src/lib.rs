//! The Postgres port: relays each client to a connection of its own at Postgres, and answers the
//! reads that the cluster has learned. A node and a sidecar run the same port, and differ only in
//! their [`Link`].
//!
//! # The promises
//!
//! 1. *Each reply is one that Postgres could have sent on that connection.* The port relays bytes.
//!    It answers a read only while nothing else is under way on the connection ([`conversation`]),
//!    from a group with the connection's role and settings ([`session`]), and only with the columns
//!    that Postgres has returned for the same statement ([`texts`]).
//! 2. *A commit that has returned through any port is visible through all ports.* The port holds
//!    its reply until the cluster has applied it, or bypasses its entries ([`freshness`]).
//! 3. *Time does not go back at a port.* After a sign of a commit, a hit needs a barrier
//!    ([`freshness`]).
//!
//! | module | content |
//! |---|---|
//! | `listener` | threads, accepting, and the shutdown |
//! | `login`, `cancel` | TLS, the relayed login, and cancel requests |
//! | `connection` | the sockets of one client, and the path of a read through the cache |
//! | `conversation`, `message` | follows the messages in both directions; no I/O |
//! | `session` | the role, the settings and the transaction of a connection; no I/O |
//! | `statement` | the effect of a text, and its values as parameters; pure |
//! | `migration` | lets the feed step aside for DDL |
//! | `texts` | what all connections know about a read |
//! | `cluster`, `freshness` | the requests to the cluster, and the barriers |
//! | `local` | a sidecar's copies of results, and their lease |
//! | `moment` | a time that threads share |

#![forbid(unsafe_code)]

mod cancel;
mod cluster;
mod connection;
mod conversation;
mod freshness;
mod listener;
mod local;
mod login;
mod message;
mod migration;
mod moment;
mod session;
mod statement;
mod texts;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use forebay_origin::Upstream;
use tokio_rustls::TlsAcceptor;

pub use cluster::facts::{ClusterFacts, PortSwitches};
pub use cluster::remote::{CacheUrl, Remote};
pub use cluster::{COMMAND, Link, Pending, Urgency};
pub use freshness::BARRIER_LIFETIME;
pub use listener::{Port, PortListeners, thread_index};

/// The settings of a port.
pub struct PortConfig {
    pub upstream: Upstream,
    /// Opens a link to the cluster. It must not block.
    pub links: Box<dyn Fn() -> Box<dyn Link> + Send + Sync>,
    pub tls: Option<PortTls>,
    pub threads: usize,
    pub max_clients: usize,
    /// The most bytes of local copies. 0 for none.
    pub local_memory: usize,
    pub counters: Arc<PortCounters>,
}

/// TLS for the port's clients.
pub struct PortTls {
    /// Returns the present certificates.
    pub acceptor: Box<dyn Fn() -> TlsAcceptor + Send + Sync>,
    /// True if clients on TCP may also connect without TLS.
    pub is_optional: bool,
}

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

/// The state that all connections of a port share.
struct Shared {
    upstream: Upstream,
    tls: Option<PortTls>,
    cluster: cluster::Cluster,
    facts: cluster::facts::Facts,
    freshness: freshness::Freshness,
    local: local::LocalCopies,
    sessions: session::KnownSessions,
    texts: texts::Texts,
    hosts: login::Hosts,
    cancels: cancel::Cancels,
    counters: Arc<PortCounters>,
}

impl Shared {
    fn new(PortConfig { upstream, links, tls, local_memory, counters, .. }: PortConfig) -> Shared {
        let (facts, freshness, sessions, texts, hosts, cancels) = Default::default();
        let (cluster, local) = (cluster::Cluster::new(links), local::LocalCopies::new(local_memory));
        Shared { upstream, tls, cluster, facts, freshness, local, sessions, texts, hosts, cancels, counters }
    }
}
