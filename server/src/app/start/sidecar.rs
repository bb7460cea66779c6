//! `forebay sidecar`: the Postgres port in a process of its own, which needs no node to start or to
//! serve.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use forebay_cluster::Listener;
use forebay_migrate::ServerAddress;
use forebay_migrate::command_line::ServerOptions;
use forebay_origin::Diagnostic;
use forebay_port::{CacheUrl, PortCounters, Remote};
use forebay_tasks::Tasks;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::error::StartError;
use super::listeners::SidecarListeners;
use super::postgres_port::PostgresPort;
use super::signals::Signals;
use crate::app::config::{Config, PostgresPortConfig};
use crate::base::memory;
use crate::front::http::sidecar;
use crate::front::tls::ClientTls;

/// Serves until a signal has come, and the application has closed its connections.
pub(crate) async fn run(config: &Config, background: &Handle) -> Result<ExitCode, StartError> {
    let mut signals = Signals::listen()?;
    let remote = Remote::new(config.postgres.as_ref().map_or(Ok(Vec::new()), nodes)?);
    let SidecarListeners { postgres, http, metrics } =
        SidecarListeners::bind(config).map_err(StartError::Diagnostics)?;
    let tls = config.tls.as_ref().map(ClientTls::read).transpose().map_err(StartError::Diagnostics)?;
    let (counters, mut tasks) = (Arc::<PortCounters>::default(), Tasks::on(background));
    super::certificates::watch(&Arc::default(), tls.as_ref(), None, &mut tasks);
    let (postgres_port, [http_port, metrics_port]) =
        (postgres.port(), [&http, &metrics].map(|it| it.as_ref().map(Listener::port)));
    let port = PostgresPort::start(config, postgres, tls, Arc::clone(&counters), move || remote.link())?;
    let (is_draining, stop) = (Arc::new(AtomicBool::new(false)), CancellationToken::new());
    let serving = sidecar::serve([http, metrics], Arc::clone(&counters), Arc::clone(&is_draining), stop.clone());
    info!(version = env!("CARGO_PKG_VERSION"), postgres_port, http_port, metrics_port, "accepting connections");
    memory::end_start();
    let ending = async {
        let signal = signals.next().await;
        is_draining.store(true, Relaxed);
        let connections = || counters.connections.load(Relaxed);
        info!(signal, connections = connections(), "received a signal, and exits after the last connection");
        tokio::select! {
            () = port.port.when_unused() => {}
            () = tokio::time::sleep(config.grace) => warn!(connections = connections(), "the grace period is over"),
            signal = signals.next_urgent() => info!(signal, "received another signal, closing all connections at once"),
        }
        port.port.release_local_copies().await;
        stop.cancel();
    };
    tokio::join!(serving, ending);
    Ok(ExitCode::SUCCESS)
}

fn nodes(config: &PostgresPortConfig) -> Result<Vec<CacheUrl>, StartError> {
    let node = |url: &String| {
        let options =
            ServerOptions { url: url.clone(), password_file: None, ca_file: config.cache_ca.clone(), local: None };
        let ServerAddress { host, port, credentials, tls, .. } = ServerAddress::parse(&options)
            .map_err(|error| StartError::Diagnostics(vec![Diagnostic::unplaced("--cache", error.to_string(), "")]))?;
        Ok(CacheUrl { host, port, credentials, tls })
    };
    config.cache.iter().map(node).collect()
}
