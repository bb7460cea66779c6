//! Runs jobs of BullMQ.

use std::io;
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use forebay_redis_tests::programs::installed;

use crate::failure::Failure;

/// Adds and completes this many jobs twice, and returns the jobs a second of the second time.
pub(crate) fn run(address: SocketAddr, jobs: u64, concurrency: usize, queue: &str) -> Result<f64, Failure> {
    let mut node = Command::new("node");
    node.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/bullmq.mjs")).env("NODE_CLIENTS", installed("applications-node"));
    node.args([address.ip().to_string(), address.port().to_string(), jobs.to_string(), concurrency.to_string()]);
    let printed = node.arg(queue).stderr(Stdio::inherit()).output().map_err(Failure::Client)?.stdout;
    let failed = |_| Failure::Client(io::Error::other("BullMQ has failed for the reason above"));
    String::from_utf8_lossy(&printed).trim().parse().map_err(failed)
}
