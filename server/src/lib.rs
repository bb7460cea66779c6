//! Forebay: a Redis-wire-compatible, distributed, read-through cache in front of Postgres.
//!
//! docs/internals/architecture.md follows a request through these modules.

pub mod app;
pub mod base;
pub mod cache;
mod command;
pub mod core;
mod engine;
mod front;
mod keyspace;
pub mod node;
mod observe;
mod redis;
mod replication;
mod writes;
