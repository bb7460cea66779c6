//! The health checks and the metrics of a sidecar. No route shows a statement, so none needs a
//! password.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use forebay_cluster::Listener;
use forebay_port::PortCounters;
use tokio_util::sync::CancellationToken;

use crate::observe::report::metrics;

/// Serves the HTTP port and the metrics port until `stop`. A sidecar is ready without its cluster.
pub async fn serve(
    [http, metrics]: [Option<Listener>; 2],
    counters: Arc<PortCounters>,
    is_draining: Arc<AtomicBool>,
    stop: CancellationToken,
) {
    let ready = async move || {
        if is_draining.load(Relaxed) {
            (StatusCode::SERVICE_UNAVAILABLE, "draining\n")
        } else {
            (StatusCode::OK, "ready\n")
        }
    };
    let health = Router::new().route("/health", get(async || "serving\n")).route("/ready", get(ready));
    let scrape = async move || super::metrics_response(metrics::render_sidecar(&counters));
    let with_metrics = health.clone().route("/metrics", get(scrape));
    tokio::join!(
        super::serve::serve(http, health, None, stop.clone()),
        super::serve::serve(metrics, with_metrics, None, stop)
    );
}
