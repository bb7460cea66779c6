//! Maps changed rows to keys, and parses the rows of triggers and of Kafka. All of it is pure.
//!
//! It is a crate so that it is optimized for speed, unlike `forebay-feed`.

#![forbid(unsafe_code)]

pub mod gathered;
pub mod kafka;
pub mod mapping;
pub mod payload;
