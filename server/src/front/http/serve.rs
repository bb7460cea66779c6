//! Serves HTTP/1.1 connections, within limits.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::{Extension, Router};
use forebay_cluster::Listener;
use forebay_cluster::peer::{Admitted, ConnectionLimit};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use crate::front::tls::{HANDSHAKE, TlsAcceptor};

/// While a listener has at most this many connections without a running request, a new one stays
/// open after its request.
const MAX_KEPT_ALIVE: usize = 1024;

/// Further connections, which are closed after one request. So clients that are never idle leave
/// room for health checks. Beyond these, a new connection displaces a waiting one.
const MAX_SPARE: usize = 64;

/// How long a client may read nothing of a response.
#[cfg(target_os = "linux")]
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// The most bytes of a request's head, and of the buffered part of its body.
const MAX_BUFFER: usize = 64 * 1024;

/// How long a client may take for a request's head, and keep a connection idle.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// How long requests under way may take when the listener closes.
const FINISH: Duration = Duration::from_secs(5);

/// The pause after a connection could not be accepted, for example because the system had no file
/// descriptor for it.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// The connection of a request, for handlers.
#[derive(Clone)]
pub(super) struct Connection {
    pub(super) peer: SocketAddr,
    pub(super) local: SocketAddr,
    pub(super) admitted: Arc<Admitted>,
}

/// Serves the connections of one listener.
#[derive(Clone)]
struct Server {
    router: Router,
    tls: Option<TlsAcceptor>,
    stop: CancellationToken,
}

/// Serves `router` until `stop`. Then closes the listener, and waits at most [`FINISH`] for the
/// requests under way. Does nothing without a listener.
pub(super) async fn serve(
    listener: Option<Listener>,
    router: Router,
    tls: Option<TlsAcceptor>,
    stop: CancellationToken,
) {
    let Some(mut listener) = listener else {
        return;
    };
    let (limit, connections) = (ConnectionLimit::new(MAX_KEPT_ALIVE + MAX_SPARE), TaskTracker::new());
    let server = Server { router, tls, stop };
    while let Some((stream, admitted)) = server.stop.run_until_cancelled(accept(&mut listener, &limit)).await {
        let (server, keeps_alive, admitted) = (server.clone(), limit.count() <= MAX_KEPT_ALIVE, Arc::new(admitted));
        connections.spawn(async move {
            // The connection is polled first, so that a finished request's response is sent.
            tokio::select! {
                biased;
                () = server.serve_connection(stream, Arc::clone(&admitted), keeps_alive) => {}
                () = admitted.displaced() => debug!("a waiting HTTP connection is closed to make room"),
            }
        });
    }
    drop(listener);
    connections.close();
    if tokio::time::timeout(FINISH, connections.wait()).await.is_err() {
        warn!(connections = connections.len(), "HTTP connections are closed with requests under way");
    }
}

async fn accept(listener: &mut Listener, limit: &Arc<ConnectionLimit>) -> (TcpStream, Admitted) {
    loop {
        match listener.accept().await {
            Ok((stream, client)) => return (stream, limit.admit(client.ip()).await),
            // Closing a waiting connection frees a descriptor.
            Err(_) if limit.make_room() => tokio::task::yield_now().await,
            Err(error) => {
                warn!(%error, "an HTTP connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

impl Server {
    async fn serve_connection(self, stream: TcpStream, admitted: Arc<Admitted>, keeps_alive: bool) {
        let (Ok(peer), Ok(local), Ok(())) = (stream.peer_addr(), stream.local_addr(), stream.set_nodelay(true)) else {
            return;
        };
        #[cfg(target_os = "linux")]
        if let Err(error) = socket2::SockRef::from(&stream).set_tcp_user_timeout(Some(WRITE_TIMEOUT)) {
            debug!(%error, %peer, "an HTTP connection has no time limit for writing");
        }
        let Server { router, tls, stop } = self;
        let router = router.layer(Extension(Connection { peer, local, admitted }));
        match tls {
            None => serve_http(stream, router, keeps_alive, stop).await,
            Some(tls) => match tokio::time::timeout(HANDSHAKE, tls.accept(stream)).await {
                Ok(Ok(stream)) => serve_http(stream, router, keeps_alive, stop).await,
                Ok(Err(error)) => debug!(%error, %peer, "the TLS handshake failed"),
                Err(_) => debug!(%peer, "the TLS handshake took too long"),
            },
        }
    }
}

async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    router: Router,
    keeps_alive: bool,
    stop: CancellationToken,
) {
    let service = TowerToHyperService::new(router);
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .keep_alive(keeps_alive)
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
