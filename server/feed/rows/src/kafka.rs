//! Kafka's encoding, its batches of records, and the JSON in a record.

pub mod message;
pub mod records;
pub mod wire;
