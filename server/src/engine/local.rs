//! Runs a request on this node: checks it, locks its keys, runs its handler, and commits its changes.

pub(super) mod account;
pub(super) mod bad_disk;
pub(super) mod commit;
pub mod gates;
pub(super) mod internal;
pub(super) mod keys;
pub(super) mod place;
pub(super) mod release;
pub(super) mod run;
pub(super) mod track;
pub(super) mod usage;
