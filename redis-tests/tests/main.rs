//! All end-to-end tests in one binary, because linking one binary for each file takes minutes.
//!
//! Each folder is a suite, and `.config/nextest.toml` selects tests by their folders.
//! `make test ONLY=postgres::writes::` runs the tests of one folder.

mod browser;
mod cluster;
mod examples;
mod kafka;
mod manual;
mod memory;
mod node;
mod postgres;
mod upgrade;
