//! No node or client cache serves a stale value. `make show-freshness` runs these tests in full
//! size, except `derived`, which `make show-derived` runs.

mod checker;
mod commits;
mod ddl;
mod derived;
mod handover;
mod learned;
mod local_copies;
mod sqlite;
mod switchovers;
mod sync;
mod tracking;
mod verify;
mod writes;
