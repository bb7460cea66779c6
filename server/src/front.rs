//! The listeners, by which requests come in: HTTP, other nodes, Postgres' protocol, and RESP.

pub mod http;
pub mod peer;
pub mod postgres;
pub mod resp;
pub mod tls;
