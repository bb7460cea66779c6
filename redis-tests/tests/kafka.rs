//! The `kafka` feed. `make test-ecosystem` runs this suite with a stand-in for the brokers, and
//! `make test-databases` runs `real` with real brokers.

pub(crate) mod messages;
mod outages;
mod quotas;
mod real;
mod rows;
