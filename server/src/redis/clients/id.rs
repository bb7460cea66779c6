//! The id of a connection.

/// A connection's number. Each new connection gets the next one.
pub type ClientId = u64;
