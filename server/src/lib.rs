//! Forebay: a Redis-wire-compatible, distributed, read-through cache in front of Postgres.
//!
//! docs/internals/architecture.md follows four requests through these modules.

pub mod app;
pub mod base;
pub mod cache;
pub mod command;
pub mod core;
pub mod engine;
pub mod front;
pub mod keyspace;
pub mod node;
pub mod observe;
pub mod redis;
pub mod replication;
pub mod writes;
