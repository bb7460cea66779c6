//! The protocol between nodes: the messages and services of the `.proto` files, and nothing else.
//!
//! The code in `src/generated` is generated from these files. It is part of the repository, because
//! the generator takes longer to build than this crate. After a change of a `.proto` file, run
//! `make proto`.

#![forbid(unsafe_code)]

/// The version of the protocol between nodes. Nodes of different versions do not form a cluster, so
/// this number must not change. New formats depend on the cluster's feature level instead.
pub const PEER_PROTOCOL: u32 = 5;

/// The peer port's service for clients' requests and for replication.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
pub mod peer {
    include!("generated/forebay.peer.v1.rs");
}

/// The peer port's service for finding, watching and changing a cluster.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
pub mod membership {
    include!("generated/forebay.membership.v1.rs");
}

/// The raft port's service: Raft, and the renewal of leases.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
pub mod raft {
    include!("generated/forebay.raft.v1.rs");
}
