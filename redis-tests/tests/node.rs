//! One node. `make test` runs this suite.

mod compatibility;
mod eviction;
mod operations;
mod security;
mod stress;
