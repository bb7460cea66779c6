//! A node in front of Postgres. `make test` runs this suite on PostgreSQL 15, and
//! `make test-databases` runs it on each supported version.

pub(crate) mod check;
pub(crate) mod feeds;
mod hosted;
pub(crate) mod loads;
mod tables;
mod tables_follow;
mod writes;
