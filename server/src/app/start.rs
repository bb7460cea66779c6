//! Starts the program, builds a running node from its configuration, and shuts it down.

pub mod app;
mod certificates;
pub mod data_dir;
pub mod data_files;
pub(crate) mod data_lock;
pub mod descriptors;
pub mod drain;
pub mod error;
pub(crate) mod frontend;
pub(crate) mod join;
mod leave;
pub mod listeners;
pub mod logging;
pub mod node_address;
mod postgres_port;
pub(crate) mod process_list;
pub(crate) mod required_feeds;
pub(crate) mod sidecar;
pub mod signals;
pub(crate) mod summary;
pub mod tables;
mod users;
