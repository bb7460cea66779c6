//! Reads the size of the cluster tests from the environment: small by default, large in `make
//! show-cluster`.

use std::cell::Cell;
use std::env;
use std::time::Duration;

/// Clients that request one missing key at the same time.
pub fn herd() -> usize {
    number("FOREBAY_HERD", 300)
}

/// How often a fault is repeated.
pub fn rounds() -> usize {
    number("FOREBAY_ROUNDS", 1)
}

/// The number of clients that read and write in a cluster.
pub fn clients() -> usize {
    number("FOREBAY_CLIENTS", 24)
}

/// The number of correct replies that a test awaits before, between and after faults.
pub fn answers() -> u64 {
    number("FOREBAY_ANSWERS", 2000)
}

/// The number of keys that clients read in a cluster.
pub fn keys() -> u32 {
    number("FOREBAY_KEYS", 2000)
}

/// The number of small keys that a test writes into the cluster before nodes join and leave.
pub fn filling() -> usize {
    number("FOREBAY_FILLING", 20_000)
}

/// The factor for the limits and the data of the tests in which nothing may be evicted.
pub fn memory_scale() -> usize {
    number("FOREBAY_MEMORY_SCALE", 1)
}

/// How long a node is paused or a link is cut. This is longer than all leases: those that let a
/// node serve its own keys, and those that let it answer from replicas.
pub fn fault() -> Duration {
    Duration::from_secs(number("FOREBAY_FAULT_SECONDS", 8))
}

/// How long a check of consistency runs and injects faults. Each check has its own default.
pub fn check_time(default_seconds: u64) -> Duration {
    Duration::from_secs(number("FOREBAY_CHECK_SECONDS", default_seconds))
}

/// The number of the checker's reading sessions. Several are necessary, because a session that
/// waits for a node reads nothing.
pub fn check_readers() -> u64 {
    number("FOREBAY_CHECK_READERS", 12)
}

/// The random queries whose rules are derived.
pub fn queries() -> usize {
    number("FOREBAY_RANDOM_QUERIES", 80)
}

/// The statements that one client of the Postgres port prepares.
pub fn prepared_statements() -> usize {
    number("FOREBAY_PREPARED_STATEMENTS", 100_000)
}

/// The checker's sessions that read their own commits.
pub fn check_committers() -> u64 {
    number("FOREBAY_CHECK_COMMITTERS", 2)
}

/// Transactions per second of all the checker's writers together.
pub fn check_commits() -> f64 {
    number("FOREBAY_CHECK_COMMITS", 120.0)
}

/// The largest value that clients write, in MiB.
pub fn largest_value() -> usize {
    number("FOREBAY_LARGEST", 48)
}

/// How many times a node is killed while clients increment counters.
pub fn kills() -> usize {
    number("FOREBAY_KILLS", 3)
}

/// How many times nodes are killed during a save, for each placement.
pub fn kills_during_saves() -> usize {
    number("FOREBAY_SAVE_KILLS", 2)
}

/// How many times a node ends in an orderly way and returns, under load.
pub fn returns() -> usize {
    number("FOREBAY_RETURNS", 3)
}

/// Seconds for which the database is down.
pub fn outage() -> u64 {
    number("FOREBAY_OUTAGE_SECONDS", 5)
}

/// The seed of the random choices in clients and tests. Only `make test-long` tries fresh ones. Each
/// test that uses the seed prints it, so that a failure can be repeated.
pub fn seed() -> u64 {
    thread_local!(static PRINTED: Cell<bool> = const { Cell::new(false) });
    let seed = number("FOREBAY_SEED", 1);
    // Each test has its own thread, and prints the seed once. Printing it once in the process would
    // not be enough, because only the output of failed tests is shown.
    if !PRINTED.replace(true) {
        println!("FOREBAY_SEED={seed}");
    }
    seed
}

fn number<T: std::str::FromStr>(name: &str, default: T) -> T {
    let Ok(text) = env::var(name) else {
        return default;
    };
    text.parse().unwrap_or_else(|_| panic!("{name} is {text}, not a number"))
}
