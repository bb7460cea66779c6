//! Accepts connections from other nodes, at the peer port and at the Raft port. Each caller is
//! checked ([`Access`]) before its first request is read.
//!
//! A connection counts as unknown until its first accepted request. Unknown connections have a
//! time limit and share a [`ConnectionLimit`], so strangers cannot keep nodes and health checks
//! out.

use std::error::Error;
use std::future::{Future, Ready, pending, ready};
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_platform::net::{Listener, NetStream};
use forebay_tasks::Supervisor;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either};
use hyper::body::Incoming;
use hyper::rt::bounds::Http2ServerConnExec;
use hyper::server::conn::http2;
use hyper::service::Service;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::{TowerToHyperService, TowerToHyperServiceFuture};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::service::Routes;

use crate::access::handshake::{self, SecretRefusal};
use crate::access::{Access, Credentials};
use crate::arrivals::{Arrivals, Watched};
use crate::connection_limit::{Admitted, ConnectionLimit};
use crate::worker::WorkerExecutor;
use crate::{MAX_FRAME, WINDOW, WorkerThread, refusal};

/// The time from the connection to its first accepted request.
const FIRST_REQUEST: Duration = Duration::from_secs(5);
/// The most unknown connections of a port.
const MAX_UNKNOWN: usize = 512;
/// An idle connection is pinged after `KEEP_ALIVE`, and closed if no reply comes within
/// `KEEP_ALIVE_TIMEOUT`. A caller that vanished never closes its connections, so they would stay
/// forever. This also ends the connection of a caller that does not read.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a connection could not be accepted. If the system has no descriptor or memory
/// for it, an attempt without a pause would fail again at once, and the loop would spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);
/// The path of the request that opens a replication stream.
const FEED: &str = "/forebay.peer.v1.Peer/Feed";
/// The service with the calls of the command line. Only nodes send its greetings.
const MEMBERSHIP: &str = "/forebay.membership.v1.Membership/";
const GREETING: &str = "Hello";

/// A port for other nodes, with its services.
pub struct PeerPort {
    routes: Routes,
    access: Access,
    unknown: Arc<ConnectionLimit>,
}

/// A connection on which the proofs of secret and password have been exchanged.
pub struct CheckedConnection {
    stream: NetStream,
    caller: Arc<Caller>,
}

struct Caller {
    address: IpAddr,
    decision: Result<Credentials, SecretRefusal>,
    admitted: Admitted,
    deadline: Instant,
    /// Cancelled by the first accepted request.
    known: CancellationToken,
    has_stream: Arc<AtomicBool>,
}

/// Passes the requests of an accepted caller to the services, and answers those of a refused one
/// with the reason.
struct CheckedService {
    routes: TowerToHyperService<Routes>,
    caller: Arc<Caller>,
}

type ServeConnection = Arc<dyn Fn(CheckedConnection) -> BoxFuture<'static, ()> + Send + Sync>;
/// One type for both, so that HTTP/2 is compiled once.
type PlainOrTls<S> = tokio_util::either::Either<S, Box<tokio_rustls::server::TlsStream<S>>>;
type Failure = Box<dyn Error + Send + Sync>;
type Answering = Either<TowerToHyperServiceFuture<Routes, Request<Incoming>>, Ready<Result<Response<Body>, !>>>;

impl PeerPort {
    /// Offers the services of `routes`.
    pub fn new(routes: Routes, access: &Access) -> Arc<PeerPort> {
        Arc::new(PeerPort {
            routes: routes.prepare(),
            access: access.clone(),
            unknown: ConnectionLimit::new(MAX_UNKNOWN),
        })
    }

    /// Serves the port on the present runtime. After `closing` is cancelled, the requests under way
    /// are still answered.
    pub fn serve(self: Arc<Self>, listener: Listener, closing: CancellationToken) -> BoxFuture<'static, ()> {
        let (port, end) = (Arc::clone(&self), closing.clone());
        let serve = move |CheckedConnection { stream, caller }| {
            let (port, end) = (Arc::clone(&port), end.clone().cancelled_owned());
            async move { note_end(port.serve_stream(stream, &caller, TokioExecutor::new(), end).await, &caller) }
                .boxed()
        };
        self.accept(listener, Arc::new(serve), closing)
    }

    /// Accepts and checks connections until `closing` is cancelled. `serve` gets each of them in a
    /// task of its own. Returns when these tasks have ended.
    pub fn accept(
        self: Arc<Self>,
        listener: Listener,
        serve: ServeConnection,
        closing: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        self.accept_all(listener, serve, closing).boxed()
    }

    async fn accept_all(self: Arc<Self>, mut listener: Listener, serve: ServeConnection, closing: CancellationToken) {
        let mut tasks = JoinSet::new();
        let mut supervisor = Supervisor::new("peer-port");
        while let Some(next) = closing.run_until_cancelled(supervisor.run(self.next(&mut listener))).await {
            let Ok((stream, address, admitted)) = next else { continue };
            while tasks.try_join_next().is_some() {}
            let (port, serve, closing) = (Arc::clone(&self), Arc::clone(&serve), closing.clone());
            tasks.spawn(async move {
                if let Some(Some(checked)) = closing.run_until_cancelled(port.check(stream, address, admitted)).await {
                    serve(checked).await;
                }
            });
        }
        drop(listener);
        while tasks.join_next().await.is_some() {}
    }

    async fn next(&self, listener: &mut Listener) -> (NetStream, IpAddr, Admitted) {
        loop {
            match listener.accept().await {
                Ok((stream, caller)) => return (stream, caller.ip(), self.unknown.admit(caller.ip()).await),
                // Closing an unknown connection frees a descriptor.
                Err(_) if self.unknown.make_room() => tokio::task::yield_now().await,
                Err(error) => {
                    tracing::warn!(%error, "another node's connection could not be accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// `None` if the caller leaves or stays silent, as a TCP health check does.
    async fn check(&self, mut stream: NetStream, address: IpAddr, admitted: Admitted) -> Option<CheckedConnection> {
        // Without TCP_NODELAY a reply of several packets waits 40 ms for the caller's delayed
        // acknowledgement.
        stream.set_nodelay().ok()?;
        let deadline = Instant::now() + FIRST_REQUEST;
        let decision =
            in_time(&admitted, deadline, handshake::accept(&mut stream, address, &self.access)).await?.ok()?;
        match &decision {
            Err(refusal) => self.note_refusal(address, &refusal.to_string()),
            Ok(credentials) if credentials.has_wrong_password() => self.note_wrong_password(address),
            Ok(_) => {}
        }
        let caller = Caller {
            address,
            decision,
            admitted,
            deadline,
            known: CancellationToken::new(),
            has_stream: Arc::default(),
        };
        Some(CheckedConnection { stream, caller: Arc::new(caller) })
    }

    /// Starts a task that serves a connection on this worker thread, which also serves clients.
    pub fn serve_on(
        self: Arc<Self>,
        worker: Rc<dyn WorkerThread>,
        arrivals: Arc<Arrivals>,
        connection: CheckedConnection,
    ) {
        let CheckedConnection { stream, caller } = connection;
        Rc::clone(&worker).spawn(Box::pin(async move {
            let served = match stream.into_std().and_then(|stream| worker.register_socket(stream)) {
                Ok(stream) => {
                    let stream = Watched::new(stream, arrivals, Arc::clone(&caller.has_stream));
                    self.serve_stream(stream, &caller, WorkerExecutor(worker), pending()).await
                }
                Err(error) => Err(error.into()),
            };
            note_end(served, &caller);
        }));
    }

    async fn serve_stream(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        caller: &Arc<Caller>,
        executor: impl Http2ServerConnExec<Answering, Body>,
        end: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        let Some(tls) = &self.access.tls else {
            return self.serve_http2(PlainOrTls::Left(stream), caller, executor, end).await;
        };
        match in_time(&caller.admitted, caller.deadline, tls.acceptor().accept(stream)).await {
            Some(Ok(stream)) => {
                return self.serve_http2(PlainOrTls::Right(Box::new(stream)), caller, executor, end).await;
            }
            Some(Err(error)) if error.kind() != io::ErrorKind::UnexpectedEof && caller.decision.is_ok() => {
                self.note_refusal(caller.address, &refusal::in_words(&error));
            }
            Some(Err(_)) | None => {}
        }
        Ok(())
    }

    async fn serve_http2<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: PlainOrTls<S>,
        caller: &Arc<Caller>,
        executor: impl Http2ServerConnExec<Answering, Body>,
        end: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        let routes = TowerToHyperService::new(self.routes.clone());
        let connection = http2::Builder::new(executor)
            .timer(TokioTimer::new())
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(4 * WINDOW)
            .max_frame_size(MAX_FRAME)
            .keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .serve_connection(TokioIo::new(stream), CheckedService { routes, caller: Arc::clone(caller) });
        let (mut connection, mut end) = (pin!(connection), pin!(end));
        tokio::select! {
            biased;
            ended = &mut connection => return Ok(ended?),
            known = in_time(&caller.admitted, caller.deadline, caller.known.cancelled()) => known.ok_or("it has sent no request")?,
            () = &mut end => return Ok(()),
        }
        tokio::select! {
            biased;
            ended = &mut connection => return Ok(ended?),
            () = end => connection.as_mut().graceful_shutdown(),
        }
        Ok(connection.await?)
    }

    /// Counts as a failed login, because the answer to a request can tell a stranger that a guess
    /// was wrong.
    fn note_wrong_password(&self, caller: IpAddr) {
        let why = "it has another password and no secret of the cluster, so it cannot flush or change the cluster";
        if self.access.failed_logins.note(caller, why) {
            tracing::warn!("cluster: a process at {caller} has connected: {why}");
        }
    }

    fn note_refusal(&self, caller: IpAddr, why: &str) {
        if self.access.failed_logins.note(caller, why) {
            tracing::warn!("cluster: rejected a connection from {caller}: {why}");
        }
    }
}

impl Service<Request<Incoming>> for CheckedService {
    type Response = Response<Body>;
    type Error = !;
    type Future = Answering;

    fn call(&self, mut request: Request<Incoming>) -> Answering {
        let Caller { decision, admitted, known, has_stream, .. } = &*self.caller;
        let refuse =
            |why: &SecretRefusal| Either::Right(ready(Ok(Status::permission_denied(why.to_string()).into_http())));
        match decision {
            Err(refusal) => refuse(refusal),
            Ok(credentials) if !credentials.is_peer() && !is_for_commands(request.uri().path()) => {
                refuse(&SecretRefusal::NoPeers)
            }
            Ok(credentials) => {
                if !known.is_cancelled() {
                    admitted.release();
                    known.cancel();
                }
                has_stream.fetch_or(request.uri().path() == FEED, Relaxed);
                request.extensions_mut().insert(credentials.clone());
                Either::Left(self.routes.call(request))
            }
        }
    }
}

fn is_for_commands(path: &str) -> bool {
    path.strip_prefix(MEMBERSHIP).is_some_and(|method| method != GREETING)
}

/// Runs a step of an unknown connection. `None` if its time is over, or its place is needed.
async fn in_time<T>(admitted: &Admitted, deadline: Instant, step: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        done = step => Some(done),
        () = admitted.displaced() => None,
        () = tokio::time::sleep_until(deadline) => None,
    }
}

fn note_end(served: Result<(), Failure>, caller: &Caller) {
    if let Err(error) = served {
        tracing::debug!(%error, caller = %caller.address, "a peer's connection has ended");
    }
}
