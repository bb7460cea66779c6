//! Forebay: a Redis-wire-compatible, distributed, read-through cache in front of Postgres.
//!
//! docs/internals/architecture.md follows a request through these modules.

pub mod call;
pub mod changes;
pub mod cli;
pub mod client;
pub mod cluster;
pub mod command;
pub mod config;
pub mod engine;
pub mod error;
pub mod events;
pub mod feed;
pub mod freshness;
pub mod front;
pub mod glob;
pub mod groups;
pub mod guards;
pub mod hot;
pub mod inspect;
pub mod member;
pub mod node;
pub mod peer_topic;
pub mod program;
pub mod pubsub;
pub mod reads;
pub mod replication;
pub mod report;
pub mod scripting;
pub mod snapshot;
pub mod start;
pub mod system;
pub mod telemetry;
pub mod tracking;
pub mod upkeep;
pub mod users;
pub mod writes;
