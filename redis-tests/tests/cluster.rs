//! Several nodes. `make test-cluster` runs this suite with an optimized binary.

mod cloudmap;
mod demo;
mod faults;
mod freshness;
mod libraries;
mod placement;
mod requests;
pub(crate) mod setup;
