//! Clusters of real processes: faults, clients, and checks of what the clients saw.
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
//! - [`load`] is many clients of the open port, with statistics for each second;
//! - [`counters`] is clients that increment counters while nodes die;
//! - [`registers`] is clients that write unique values and keep a [`history`];
//! - [`transactions`] is clients that run transactions, and [`transaction_order`] checks their
//!   history;
//! - [`waiting_clients`] is clients that wait for elements of common keys;
//! - [`linearizability`] checks a history, [`durability`] looks for lost writes, [`consistency`]
//!   runs both;
//! - [`view`] reads the state of the cluster from its nodes, [`replicas`] checks that all replicas
//!   are equal;
//! - [`origin`] is a Postgres behind the cluster, and measures the hit ratio.

pub mod balancer;
pub mod certificates;
pub mod consistency;
pub mod counters;
pub mod dns;
pub mod durability;
pub mod failover_client;
pub mod haproxy;
pub mod history;
pub mod linearizability;
pub mod link_proxy;
pub mod load;
pub mod network;
pub mod node;
pub mod nodes;
pub mod origin;
pub mod redirected_client;
pub mod registers;
pub mod replicas;
pub mod transaction_order;
pub mod transactions;
pub mod view;
pub mod waiting_clients;
