//! The HTTP listeners: the API, the console, health, and the metrics.
//!
//! One thread serves them, because HTTP gets few requests compared with RESP. Only this thread may
//! write the statistics of HTTP requests. It ends after the RESP listeners, so that `/health` still
//! answers while the node drains.

mod api;
mod changes;
mod console;
mod cross_site;
mod health;
mod hosts;
mod parsed_reply;
mod password;
mod serve;
pub mod sidecar;

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use forebay_cluster::Listener;
use tokio_util::sync::CancellationToken;
use tracing::error;

use super::tls::ClientTls;
use crate::engine::Engine;
use crate::observe::report::metrics;

/// The thread that serves HTTP.
pub struct Thread {
    stop: CancellationToken,
    /// `None` without a listener.
    thread: Option<JoinHandle<()>>,
}

impl Thread {
    /// Starts a thread that serves the open listeners in a tokio runtime of its own.
    ///
    /// # Errors
    /// When the system cannot create the thread or its runtime.
    pub fn start(
        engine: &Arc<Engine>,
        http: Option<Listener>,
        metrics: Option<Listener>,
        tls: Option<ClientTls>,
    ) -> io::Result<Thread> {
        let stop = CancellationToken::new();
        if http.is_none() && metrics.is_none() {
            return Ok(Thread { stop, thread: None });
        }
        // Unlike a runtime of the current thread, this one can replace a thread that waits for a
        // script.
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).thread_name("http").enable_all().build()?;
        let (http, metrics) = {
            let _entered = runtime.enter();
            (http.map(Listener::moved_here).transpose(), metrics.map(Listener::moved_here).transpose())
        };
        let (http, metrics) = match http.and_then(|http| Ok((http, metrics?))) {
            Ok(listeners) => listeners,
            Err(error) => {
                runtime.shutdown_background();
                return Err(error);
            }
        };
        let api = serve::serve(http, api_router(engine), tls, stop.clone());
        let metrics = serve::serve(metrics, metrics_router(engine), None, stop.clone());
        // Each listener supervises itself.
        let serving = async { ((), ()) = tokio::join!(api, metrics) };
        let thread = std::thread::Builder::new().name("http".to_owned()).spawn(move || runtime.block_on(serving))?;
        Ok(Thread { stop, thread: Some(thread) })
    }

    /// Waits for the requests under way, up to a time limit, then ends the thread.
    pub async fn stop(self) {
        self.stop.cancel();
        let Some(thread) = self.thread else { return };
        let ended = forebay_platform::spawn_blocking(move || thread.join()).await;
        if !matches!(ended, Ok(Ok(()))) {
            error!("the HTTP thread ended by a panic");
        }
    }
}

/// Health checks need no password, except for `/ready?full`. The other routes need it if one is
/// set.
fn api_router(engine: &Arc<Engine>) -> Router {
    let login = from_fn_with_state(Arc::clone(engine), password::require);
    // Another site's request is refused first, so that it opens no dialog for a login.
    let data = console::views()
        .route("/api", get(api::get).put(api::put).delete(api::delete))
        .route("/api/changes", get(changes::get))
        .route_layer(login.clone())
        .route_layer(from_fn(cross_site::refuse));
    let guarded = console::pages()
        .route_layer(login)
        .merge(data)
        .route_layer(from_fn_with_state(Arc::clone(engine), hosts::require));
    health_router(engine).merge(guarded).with_state(Arc::clone(engine))
}

/// The metrics port never uses TLS. With `--tls-ca`, TLS would require a client certificate, and
/// health checks have none. No route here shows keys or values.
fn metrics_router(engine: &Arc<Engine>) -> Router {
    health_router(engine).route("/metrics", get(scrape)).with_state(Arc::clone(engine))
}

fn health_router(engine: &Arc<Engine>) -> Router<Arc<Engine>> {
    let routes = Router::new()
        .route("/health", get(health::health))
        .route("/ready", get(health::ready))
        .route("/owner", get(health::owner))
        .route("/settled", get(health::settled));
    routes.route_layer(from_fn_with_state(Arc::clone(engine), password::require_for_full))
}

async fn scrape(State(engine): State<Arc<Engine>>) -> Response {
    metrics_response(metrics::render(engine.node()))
}

fn metrics_response(rendered: prometheus::Result<Vec<u8>>) -> Response {
    match rendered {
        Ok(text) => ([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
