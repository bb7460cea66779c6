//! Redis' features besides keys: connections, users, waiting requests, pub/sub, tracking and
//! scripts.

pub mod clients;
mod mailbox;
pub mod pubsub;
mod pull_queue;
pub mod scripts;
pub mod tracking;
pub mod users;
pub(crate) mod waiting;
