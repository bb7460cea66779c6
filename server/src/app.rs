//! The binary: its configuration and subcommands, and the life of a node.

pub mod cli;
pub mod cluster;
pub mod config;
pub mod program;
pub mod start;
