//! The owner's side: records each change, sends it to the replicas, and tracks their acknowledgements.

pub mod ack;
pub(super) mod audit;
pub(super) mod full_sync;
pub(super) mod outbox;
pub(super) mod peer;
pub(super) mod recording;
pub(super) mod stream;
