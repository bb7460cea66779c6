//! The way by which a topic's tasks run commands, although the engine is above them.

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// The reply as RESP2, or the line of an error.
pub type OwnReply<'r> = BoxFuture<'r, Result<Bytes, String>>;

/// Runs a command on the nodes that it concerns.
pub trait OwnRequests: Send + Sync {
    /// May run internal commands. Returns when the replicas have the changes.
    fn run<'r>(&'r self, args: &'r [&'r [u8]]) -> OwnReply<'r>;

    /// Runs a read as a client would, so that missing keys are loaded.
    fn read<'r>(&'r self, args: &'r [&'r [u8]]) -> OwnReply<'r>;
}
