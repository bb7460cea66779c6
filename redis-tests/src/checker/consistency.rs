//! Checks everything that clients saw while a test injected faults into their cluster.

use super::durability;
use super::history::History;
use super::linearizability;
use super::registers::{RegisterOptions, Registers};
use crate::cluster::node::TIMEOUT;
use crate::cluster::nodes::Cluster;
use crate::sizes;

/// Options for [`Registers`] whose keys begin with `prefix`.
pub fn options(prefix: &str) -> RegisterOptions {
    RegisterOptions { prefix: prefix.to_owned(), seed: sizes::seed(), ..RegisterOptions::default() }
}

/// Stops the clients and returns their history. Asserts that it is linearizable, that no
/// acknowledged write is lost, and that all replicas are equal.
///
/// # Panics
/// When a check fails: the message describes the first violation. Also when a key cannot be read.
pub fn assert_consistent(cluster: &Cluster, registers: Registers) -> History {
    let names = registers.names();
    let (history, finally) = registers.end(cluster.nodes[0].address(), TIMEOUT);
    println!("{history}");
    let losses = durability::losses(&history, &finally);
    assert!(losses.is_empty(), "{} keys lost an acknowledged write, first: {}", losses.len(), losses[0]);
    let violations = linearizability::violations(&history);
    assert!(violations.is_empty(), "{} keys are not linearizable, first: {}", violations.len(), violations[0]);
    cluster.await_equal_replicas(&names, TIMEOUT);
    history
}
