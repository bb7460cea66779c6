//! A node in front of Postgres. `make test` runs this suite on the installed version, and
//! `make test-databases` runs it on each supported version.

pub(crate) mod check;
pub(crate) mod ddl;
pub(crate) mod feeds;
mod guest;
mod hosted;
pub(crate) mod loads;
mod own_keys;
pub(crate) mod panics;
pub(crate) mod port;
pub(crate) mod queries;
mod tables;
mod tables_follow;
mod writes;
