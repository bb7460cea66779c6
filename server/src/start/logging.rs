//! Sets up the log: lines on standard error, as text or as JSON.

use std::io::{self, IsTerminal};

use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{Layer, fmt};

use crate::config::{LogConfig, LogFormat};

/// Sets up the process's log. Must be called once.
///
/// # Errors
/// If the process already has a log.
pub fn start(config: LogConfig) -> Result<(), TryInitError> {
    // Libraries log only warnings and errors, unless the level is `trace`.
    let others = if config.level == Level::TRACE { Level::TRACE } else { config.level.min(Level::WARN) };
    // The Raft library would warn many times a second about each node that is down, and report an
    // error for each node that joins. So its messages are logged only at the levels `debug` and
    // `trace`. `forebay_cluster::membership` logs the relevant events once.
    let raft = if config.level >= Level::DEBUG { LevelFilter::from(others) } else { LevelFilter::OFF };
    let filter = Targets::new().with_default(others).with_target("forebay", config.level).with_target("openraft", raft);
    let lines = fmt::layer().with_writer(io::stderr).with_ansi(io::stderr().is_terminal());
    let layer = match config.format {
        LogFormat::Text => lines.with_target(false).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).with_span_list(false).boxed(),
    };
    tracing_subscriber::registry().with(layer.with_filter(filter)).try_init()
}
