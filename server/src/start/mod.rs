//! Starts the program, builds a running node from its configuration, and shuts it down.

pub mod app;
pub mod data_dir;
pub mod data_files;
pub mod descriptors;
pub mod drain;
pub mod ecs;
pub mod listeners;
pub mod logging;
pub mod node_address;
mod process_list;
pub mod program;
mod required_feeds;
pub mod signals;
pub mod tables;
pub mod tls;
