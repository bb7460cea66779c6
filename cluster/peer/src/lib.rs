//! Connections to other nodes. A node forwards clients' requests to the owner of their keys, and
//! the owner sends changes of the keys to the replicas.
//!
//! Each worker thread ([`WorkerThread`]) has its own connection to each other node, with one stream
//! of requests. All requests that are queued while one batch is being sent go into the next batch,
//! so no request waits for a batch to fill. One message for each request would cost some twenty
//! times as much processor time. A request or reply that is too large for one message is split over
//! several, so it never breaks the stream that other requests share. Requests and replies are plain
//! bytes here: this crate does not know what a command is.

#![forbid(unsafe_code)]

mod access;
pub mod arrivals;
mod batch;
mod connection;
mod connection_limit;
mod connector;
mod counts;
mod failed_logins;
mod hello;
mod link;
pub mod listener;
mod peers;
mod queue;
pub mod refusal;
mod serve;
mod stream;
pub mod tls;
mod worker;

pub use access::{Access, ClusterSecrets, Credentials, LoginRules, Password};
pub use connection_limit::{Admitted, Busy, ConnectionLimit};
pub use connector::Connector;
pub use counts::{CallCounts, Failures, RoundTrips, TIMED_EVERY, Traffic};
pub use failed_logins::FailedLogins;
pub use forebay_inline as inline;
pub use forebay_platform::net::Listener;
pub use hello::{CallerRefusal, Hello};
pub use link::{CallError, PeerCall};
pub use peers::Peers;
pub use queue::{gather_on_this_thread, send_gathered, send_gathered_replies};
pub use serve::{Answer, Caller, CallerStream, PeerHandler, PeerService};
pub use stream::{PeerStream, PeerStreamError};
pub use tls::{PeerTls, PeerTlsError, PeerTlsFiles};
pub use worker::{Entered, WorkerSocket, WorkerThread, enter, here as worker_here, number as worker_number};

/// The largest forwarded request, and the largest reply to one. A client may send 1 GiB at once
/// (the default of `client-query-buffer-limit`). The rest is room for headers, and for further
/// replies: one forwarded request can hold several commands of a client, and its reply then holds
/// the replies to all of them. The length must fit into 32 bits.
pub const MAX_CALL: usize = (1024 + 128) << 20;

/// Larger requests, replies and replicated records are sent in pieces of this many bytes, one in
/// each message. At both ends of a stream, tonic's buffer keeps the size of the largest message for
/// as long as the stream is open. A node has two streams for each peer and worker thread.
pub const MAX_PIECE: usize = 128 << 10;

/// The largest content of a message that a node accepts. A frame of a [`PeerStream`] must fit into
/// it. Earlier releases send pieces of this size, so the limit must not be lowered.
pub const MAX_CONTENT: usize = WINDOW as usize;

/// The largest message that is accepted from a peer: the content, and room for the epoch and
/// protobuf's field headers.
const MAX_MESSAGE: usize = MAX_CONTENT + 64;

/// A stream's flow-control window (HTTP/2): large, so that it does not split batches.
pub(crate) const WINDOW: u32 = 4 << 20;

/// The largest frame of HTTP/2. Each takes a system call, so the messages of a round should fit.
const MAX_FRAME: u32 = 128 << 10;
