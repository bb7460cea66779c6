//! Forebay: a Redis-wire-compatible, distributed, read-through cache in front of Postgres.
//!
//! docs/internals/architecture.md follows a request through these modules.

pub mod cli;
pub mod client;
pub mod cluster;
pub mod command;
pub mod config;
pub mod database;
pub mod engine;
pub mod front;
pub mod hot;
pub mod node;
pub mod replication;
pub mod start;
pub mod telemetry;
pub mod upkeep;
