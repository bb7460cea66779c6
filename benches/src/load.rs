//! The load driver: one thread with many connections, each of which waits for its replies before it
//! sends again.
//!
//! The driver must use much less processor time than the server that it measures. So requests are
//! prepared in advance on a [`Tape`](tape::Tape), replies are counted but not stored
//! ([`Replies`](replies::Replies)), and a batch usually needs one write and one read.

pub(crate) mod driver;
pub(crate) mod keys;
pub(crate) mod replies;
pub(crate) mod tape;
pub(crate) mod workload;
