//! Serves HTTP/1.1 connections, within limits.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use crate::start::tls::{HANDSHAKE, TlsAcceptor};

/// The most connections of one listener. Further ones wait to be accepted.
const MAX_CONNECTIONS: usize = 1024;

/// The most bytes of a request's head, and of the buffered part of its body.
const MAX_BUFFER: usize = 64 * 1024;

/// How long a client may take for a request's head, and keep a connection idle.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// How long requests under way may take when the listener closes.
const FINISH: Duration = Duration::from_secs(5);

/// The pause after a connection could not be accepted, for example because the system had no file
/// descriptor for it.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// The addresses of the client and of this node, for handlers.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ends {
    pub(super) peer: SocketAddr,
    pub(super) local: SocketAddr,
}

/// Serves `router` until `stop`. Then closes the listener, and waits at most [`FINISH`] for the
/// requests under way. Does nothing without a listener.
pub(super) async fn serve(
    listener: Option<TcpListener>,
    router: Router,
    tls: Option<TlsAcceptor>,
    stop: CancellationToken,
) {
    let Some(listener) = listener else {
        return;
    };
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let connections = TaskTracker::new();
    while let Some(stream) = stop.run_until_cancelled(accept(&listener, &permits)).await {
        if let Some((stream, permit)) = stream {
            let (router, tls, stop) = (router.clone(), tls.clone(), stop.clone());
            connections.spawn(async move {
                serve_connection(stream, router, tls, stop).await;
                drop(permit);
            });
        }
    }
    drop(listener);
    connections.close();
    if tokio::time::timeout(FINISH, connections.wait()).await.is_err() {
        warn!(connections = connections.len(), "HTTP connections are closed with requests under way");
    }
}

async fn accept(
    listener: &TcpListener,
    permits: &Arc<Semaphore>,
) -> Option<(TcpStream, tokio::sync::OwnedSemaphorePermit)> {
    let permit = Arc::clone(permits).acquire_owned().await.ok()?;
    match listener.accept().await {
        Ok((stream, _)) => Some((stream, permit)),
        Err(error) => {
            warn!(%error, "an HTTP connection could not be accepted");
            tokio::time::sleep(ACCEPT_PAUSE).await;
            None
        }
    }
}

async fn serve_connection(stream: TcpStream, router: Router, tls: Option<TlsAcceptor>, stop: CancellationToken) {
    let (Ok(peer), Ok(local), Ok(())) = (stream.peer_addr(), stream.local_addr(), stream.set_nodelay(true)) else {
        return;
    };
    let router = router.layer(Extension(Ends { peer, local }));
    match tls {
        None => serve_http(stream, router, stop).await,
        Some(tls) => match tokio::time::timeout(HANDSHAKE, tls.accept(stream)).await {
            Ok(Ok(stream)) => serve_http(stream, router, stop).await,
            Ok(Err(error)) => debug!(%error, %peer, "the TLS handshake failed"),
            Err(_) => debug!(%peer, "the TLS handshake took too long"),
        },
    }
}

async fn serve_http(stream: impl AsyncRead + AsyncWrite + Unpin, router: Router, stop: CancellationToken) {
    let service = TowerToHyperService::new(router);
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(MAX_BUFFER)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let ended = match stop.run_until_cancelled(connection.as_mut()).await {
        Some(ended) => ended,
        None => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        debug!(%error, "an HTTP connection has failed");
    }
}
