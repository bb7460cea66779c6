//! The Redis commands. Each family is a module. A file begins with its rows of the command table.

pub(crate) mod acl;
pub mod argument;
pub mod call;
mod hash;
mod hyperloglog;
mod json;
pub(crate) mod key;
mod list;
mod new_collection;
pub mod session;
mod set;
mod sorted_set;
mod stream;
mod string;
pub mod table;
pub(crate) mod transaction;

pub(crate) mod blocking;
pub(crate) mod client;
mod cluster;
mod connection;
mod elements;
mod forebay;
mod key_specs;
pub mod pubsub;
pub(crate) mod query;
mod random;
pub(crate) mod scripting;
pub(crate) mod server;
pub(crate) mod statistics;

use crate::command::call::spec::Spec;

/// The rows of all families.
pub(crate) static FAMILIES: &[&[Spec]] = &[
    acl::TABLE,
    transaction::atomic::TABLE,
    string::bitfield::TABLE,
    string::bitmaps::TABLE,
    blocking::TABLE,
    client::TABLE,
    cluster::TABLE,
    server::config::TABLE,
    string::conditional::TABLE,
    connection::TABLE,
    key::databases::TABLE,
    server::debug::TABLE,
    key::dump::TABLE,
    key::expiry::TABLE,
    forebay::TABLE,
    query::TABLE,
    scripting::function::TABLE,
    sorted_set::geo::TABLE,
    hash::TABLE,
    hash::expiry::TABLE,
    hyperloglog::TABLE,
    server::info::TABLE,
    server::introspection::TABLE,
    json::TABLE,
    key::TABLE,
    server::latency::TABLE,
    string::lcs::TABLE,
    list::TABLE,
    server::memory::TABLE,
    server::monitor::TABLE,
    string::numbers::TABLE,
    key::object::TABLE,
    pubsub::TABLE,
    server::replicas::TABLE,
    key::scan::TABLE,
    scripting::script::TABLE,
    scripting::TABLE,
    server::TABLE,
    set::algebra::TABLE,
    set::TABLE,
    server::slowlog::TABLE,
    server::snapshots::TABLE,
    key::sort::TABLE,
    sorted_set::algebra::TABLE,
    sorted_set::ranges::TABLE,
    sorted_set::TABLE,
    stream::TABLE,
    string::TABLE,
    string::substrings::TABLE,
    transaction::TABLE,
];
