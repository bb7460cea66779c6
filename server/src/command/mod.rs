//! The Redis commands. Each family has a file, with its rows of the command table at the top.

pub(crate) mod atomic;
pub mod call;
pub mod error;
pub mod spec;
pub mod table;

mod bitfield;
mod bitmaps;
mod bits;
pub(crate) mod blocking;
mod client;
mod cluster;
pub mod config;
mod connection;
mod databases;
mod debug;
mod elements;
mod expire_condition;
mod expire_options;
mod expiry;
mod forebay;
mod function;
mod glob;
mod hashes;
mod help;
mod index_range;
mod info;
mod introspection;
mod keys;
mod latency;
mod lcs;
mod list_search;
mod list_transfer;
mod lists;
mod long_double;
#[cfg(test)]
mod manual;
mod memory;
mod names;
mod numbers;
mod object;
mod packed_integer;
pub(crate) mod packed_transaction;
pub mod pubsub;
mod random;
mod replicas;
pub(crate) mod scan;
mod scored_members;
mod scores;
mod server;
mod set_algebra;
mod sets;
mod slowlog;
mod sort;
mod sorted_set_algebra;
mod sorted_set_bounds;
mod sorted_set_pop;
mod sorted_set_ranges;
mod sorted_sets;
pub(crate) mod statistics;
mod strings;
mod substrings;
mod syntax;
mod transactions;

use spec::Spec;

/// The rows of all families.
static FAMILIES: &[&[Spec]] = &[
    atomic::TABLE,
    bitfield::TABLE,
    bitmaps::TABLE,
    blocking::TABLE,
    client::TABLE,
    cluster::TABLE,
    config::TABLE,
    connection::TABLE,
    databases::TABLE,
    debug::TABLE,
    expiry::TABLE,
    forebay::TABLE,
    function::TABLE,
    hashes::TABLE,
    info::TABLE,
    introspection::TABLE,
    keys::TABLE,
    latency::TABLE,
    lcs::TABLE,
    lists::TABLE,
    memory::TABLE,
    numbers::TABLE,
    object::TABLE,
    pubsub::TABLE,
    replicas::TABLE,
    scan::TABLE,
    server::TABLE,
    set_algebra::TABLE,
    sets::TABLE,
    slowlog::TABLE,
    sort::TABLE,
    sorted_set_algebra::TABLE,
    sorted_set_ranges::TABLE,
    sorted_sets::TABLE,
    strings::TABLE,
    substrings::TABLE,
    transactions::TABLE,
];
