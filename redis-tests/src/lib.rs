//! Black-box tests: they talk to servers over TCP, and use none of the servers' code.
//!
//! Servers and clients:
//!
//! - [`server`] starts and stops Forebay and redis-server; [`process`] is the process of a server;
//! - [`cluster`] starts nodes as processes, and injects faults;
//! - [`database`] is a private Postgres that counts the statements of Forebay;
//! - [`products`] is a table and a group that many tests share; [`films`] has joins;
//! - [`kafka`] runs Kafka brokers; [`small_disk`] is a file system that a test can fill up;
//! - [`disk_node`] is a node on files that a test damages; [`faulty_disk`] fails or delays writes;
//! - [`memory_cap`] makes the system kill a process that takes too much memory;
//! - [`connection`] sends bytes and reads exactly one reply; [`http`] sends HTTP requests;
//! - [`port`] is the Postgres port of a node or a sidecar, and a client for it;
//! - [`load`] generates load, and records the result and the latency of each request;
//! - [`near_cache`] is a client with a local cache that CLIENT TRACKING invalidates;
//! - [`programs`] runs client libraries and tools of other projects.
//!
//! Comparisons and checks:
//!
//! - [`reply`] parses a reply and keeps every detail of its wire form;
//! - [`text`] reads and prints commands in the notation of redis-cli;
//! - [`cases`] reads the files under `cases/`, and [`conformance`] runs them;
//! - [`expectation`] compares a reply with the expected reply of a case file;
//! - [`differential`] sends random commands to two servers and compares the replies;
//! - [`checker`] looks for stale values, lost writes and wrong histories under faults;
//! - [`panics`] injects panics, and looks for others in the output of each node;
//! - [`sizes`] reads the size of the cluster tests from the environment;
//! - [`stop_on_drop`] stops client threads when their test ends.
//!
//! `README.md` of this directory explains how to write a case and how to run one file.

#![forbid(unsafe_code)]

mod await_state;
pub mod cases;
pub mod checker;
pub mod cluster;
pub mod conformance;
pub mod connection;
pub mod database;
pub mod differential;
pub mod disk_node;
pub mod expectation;
pub mod faulty_disk;
pub mod films;
pub mod generated;
pub mod groups;
pub mod http;
pub mod kafka;
pub mod learned;
pub mod load;
pub mod memory_cap;
pub mod near_cache;
pub mod panics;
pub mod port;
pub mod process;
pub mod products;
pub mod programs;
pub mod reply;
pub mod server;
pub mod sizes;
pub mod small_disk;
pub mod stop_on_drop;
mod subscriber;
pub mod text;
