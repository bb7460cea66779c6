//! The listeners, by which requests come in: HTTP, other nodes, and RESP.

pub mod http;
pub mod peer;
pub mod resp;
pub mod tls;
