//! Clusters of real processes: their nodes, network, faults and clients.
//!
//! - [`node`] starts, kills, pauses and restarts one process; [`nodes`] combines several into a
//!   cluster;
//! - [`network`] gives nodes their addresses and cuts links, [`link_proxy`] makes links slow and
//!   lossy;
//! - [`dns`] is a DNS server with the nodes' names, [`certificates`] is a certificate authority for
//!   the nodes;
//! - [`balancer`] is a load balancer for clients that know one address;
//! - [`failover_client`] is a client that connects to another node when it loses its node;
//! - [`redirected_client`] is a client of the cluster port;
//! - [`view`] reads the state of the cluster from its nodes;
//! - [`origin`] is a Postgres behind the cluster, and measures the hit ratio.

pub mod balancer;
pub mod certificates;
pub mod dns;
pub mod failover_client;
pub mod haproxy;
pub mod link_proxy;
pub mod network;
pub mod node;
pub mod nodes;
pub mod origin;
pub mod redirected_client;
pub mod view;
