//! Keeps the cache and the database in step: groups, invalidation, and writes to the database.

pub mod freshness;
pub mod groups;
pub mod warm;
pub mod writes;
