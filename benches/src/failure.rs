//! The reasons why a measurement can fail.

use std::path::PathBuf;

use forebay_redis_tests::process::StartError;

use crate::load::driver::LoadError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{0} is missing: build it with `cargo build --release -p forebay`, or set FOREBAY_BIN")]
    NoBinary(PathBuf),
    #[error("this measurement needs Linux, for /proc and CPU affinity: only `hit-ratio` runs here")]
    NeedsLinux,
    #[error("a server did not start: {0}")]
    Start(StartError),
    #[error("the nodes did not form a cluster in time: run the measurement again on a machine with less other work")]
    NoCluster,
    #[error("there is no Valkey to compare with: use `make bench`, or give --valkey")]
    NoValkey,
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error("a request to set up a server or to read its statistics failed: {0}")]
    Statistics(std::io::Error),
    #[error("a client has not got its value: {0}")]
    Client(std::io::Error),
    #[error("Postgres has refused a statement: {0}")]
    Sql(String),
    #[error("a file for the groups cannot be written: {0}")]
    Groups(std::io::Error),
    #[error("the node's change feed does not run, or is far behind. The node's log:\n{0}")]
    NoFeed(String),
    #[error("the turn is invalid, because `{field}` in the node's INFO has grown by {counted} instead of {expected}")]
    Miscounted { field: &'static str, counted: usize, expected: usize },
    #[error("a node did not exit with code 0 after SIGTERM. Its log:\n{0}")]
    NoExit(String),
    #[error("the sample rows cannot be read: {0}")]
    SampleRows(std::io::Error),
    #[error("redis-benchmark failed: {0}")]
    RedisBenchmark(String),
    #[error("callgrind has written no counts: {error}")]
    NotCounted { error: std::io::Error },
    #[error("the program `forebay` was not built: correct the error above, or set FOREBAY_BIN")]
    NotBuilt,
    #[error("{0} is missing: install it by `redis-tests/scripts/setup bench`, or `setup cluster` for network tools")]
    NoProgram(String),
    #[error(
        "the experiment needs {needed} MiB of memory, and {available} MiB are available: end other programs, or use fewer nodes"
    )]
    NoMemory { needed: u64, available: u64 },
    #[error("the partition needs network namespaces: run the experiment as root, or add `--only follower,leader,zone`")]
    NotRoot,
    #[error(
        "the experiment has failed for the reason above, and its servers are ended: run it again on a machine with less other work"
    )]
    Experiment,
    #[error("the experiment was interrupted, and its servers are ended: run it again to get a report")]
    Interrupted,
    #[error("the signal handler cannot be installed: {0}")]
    Signals(#[from] ctrlc::Error),
    #[error("{path} cannot be written: {error}")]
    Report { path: PathBuf, error: std::io::Error },
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Failure {
        Failure::Start(error)
    }
}
