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
//! | `results` | gets the result for a key |
//! | `local` | a sidecar's copies of results, and their lease |
//! | `clock` | the times of a read that compares a column with the clock; pure |
//! | `status` | the counters, and the reasons why Postgres answers a read |
//! | `moment` | a time that threads share |
//! | `bare` | a port without clients, for the simulator |

#![forbid(unsafe_code)]

mod bare;
mod cancel;
mod clock;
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
mod results;
mod session;
mod statement;
mod status;
mod texts;

use std::sync::Arc;

use forebay_origin::Upstream;
use tokio_rustls::TlsAcceptor;

pub use bare::BarePort;
pub use cluster::facts::{ClusterFacts, PortSwitches};
pub use cluster::remote::{CacheUrl, Remote};
pub use cluster::{COMMAND, Link, Pending, Urgency};
pub use freshness::BARRIER_LIFETIME;
pub use listener::{Port, PortListeners, thread_index};
pub use status::{PortCounters, PortStatus};

/// The settings of a port.
pub struct PortConfig {
    pub upstream: Upstream,
    /// Opens a link to the cluster. It must not block.
    pub links: Box<dyn Fn() -> Box<dyn Link> + Send + Sync>,
    pub tls: Option<PortTls>,
    pub threads: usize,
    pub max_clients: usize,
    pub is_sidecar: bool,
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
    /// The port's status without its counters.
    blank_status: PortStatus,
    round_trip: texts::LeastTime,
}

impl Shared {
    fn new(PortConfig { upstream, links, tls, is_sidecar, local_memory, counters, .. }: PortConfig) -> Shared {
        let (facts, freshness, sessions, texts, hosts, cancels, round_trip) = Default::default();
        let (cluster, local) = (cluster::Cluster::new(links), local::LocalCopies::new(local_memory));
        let blank_status = PortStatus::blank(is_sidecar);
        Shared {
            upstream,
            tls,
            cluster,
            facts,
            freshness,
            local,
            sessions,
            texts,
            hosts,
            cancels,
            counters,
            blank_status,
            round_trip,
        }
    }
}
