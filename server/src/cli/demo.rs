//! `forebay demo`: three nodes with a database of their own, and live figures.

mod data;
mod herd;
mod nodes;
mod screen;

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use forebay_origin::{Fault, OriginConfig, parse_groups};
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::config::{Config, DemoOptions};
use crate::report::figures::Figures;
use crate::start::error::StartError;
use crate::start::signals::Signals;
use nodes::Nodes;
use screen::Screen;

pub use data::DataError;

static GROUPS: &str = include_str!("demo/groups.toml");

/// How long connections may take to close.
const GRACE: Duration = Duration::from_secs(2);

/// The time between two rows of figures.
const SECOND: Duration = Duration::from_secs(1);

/// The time limit for loading a key from the database.
const LOAD: Duration = Duration::from_secs(10);

/// Why the demo did not start, or ended early.
#[derive(Debug, thiserror::Error)]
pub enum DemoError {
    #[error("{0}")]
    Start(#[from] StartError),
    #[error("error: {0}")]
    Data(#[from] DataError),
    #[error("error: {0}")]
    System(#[from] io::Error),
}

/// Runs until a signal arrives, a client calls SHUTDOWN, or the requested time is over.
///
/// # Errors
/// When `--origin` is given, the database cannot be created, a node does not start, the output
/// cannot be written, or a connection of the demo's own clients fails.
pub async fn run(config: &Config, options: &DemoOptions, background: &Handle) -> Result<(), DemoError> {
    if config.origin.is_some() {
        let fault = Fault::unplaced("--origin", "the demo has its own database", "run `forebay node` for yours");
        return Err(StartError::Faults(vec![fault]).into());
    }
    let mut screen = Screen::new();
    let mut signals = Signals::listen()?;
    let directory = TempDir::with_prefix("forebay-demo-")?;
    let database = directory.path().join("cities.sqlite");
    let mut shown = Ok(());
    let cities = data::build(&database, |done, total| shown = screen.progress(done, total)).await?;
    shown?;
    let nodes = Nodes::start(&config_of(config, &database)?, background).await?;
    screen.welcome(cities, nodes.bind(), &nodes.ports(), options.load)?;
    let started = Instant::now();
    tokio::select! {
        shown = watch(&nodes, &mut screen) => shown?,
        ended = herd(&nodes, options, cities) => ended?,
        () = limit(options) => {}
        () = nodes.shutdown_requested() => {}
        _ = signals.next() => {}
    }
    screen.farewell(nodes.figures(), started.elapsed())?;
    nodes
        .end(GRACE, async move {
            signals.next().await;
        })
        .await;
    Ok(())
}

/// The configuration with the demo's database and groups.
fn config_of(config: &Config, database: &Path) -> Result<Config, StartError> {
    let mut origin = OriginConfig::new(format!("sqlite://{}", database.display()));
    // Three nodes share a machine that may be busy, so loads get more time than usual.
    origin.load_timeout = LOAD;
    let groups = parse_groups(GROUPS, "groups.toml").map_err(StartError::Faults)?;
    Ok(Config { origin: Some(origin), groups, ..config.clone() })
}

/// Shows the figures once a second, until the future is dropped.
async fn watch(nodes: &Nodes, screen: &mut Screen) -> io::Result<()> {
    let mut interval = tokio::time::interval(SECOND);
    interval.tick().await;
    let mut before = Figures::default();
    loop {
        interval.tick().await;
        let now = nodes.figures();
        screen.figures(now - before, now)?;
        before = now;
    }
}

async fn herd(nodes: &Nodes, options: &DemoOptions, cities: usize) -> io::Result<()> {
    match options.load {
        false => pending().await,
        true => {
            let addresses: Vec<_> =
                nodes.ports().iter().map(|ports| SocketAddr::new(nodes.bind(), ports.open)).collect();
            herd::run(&addresses, cities).await
        }
    }
}

async fn limit(options: &DemoOptions) {
    match options.seconds {
        None => pending().await,
        Some(seconds) => tokio::time::sleep(Duration::from_secs(seconds)).await,
    }
}
