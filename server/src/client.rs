//! The state of clients: their sessions, transactions, subscriptions and waiting requests.

pub mod channels;
pub mod clients;
pub mod mailbox;
pub mod output_limits;
mod pull_queue;
pub mod scripting;
pub mod session;
pub mod tracking;
pub(crate) mod transaction;
pub(crate) mod waiting;
