//! The port's threads. The first one accepts connections, and hands each to the next thread in
//! turn. A connection stays on its thread, so a request wakes no other one.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_origin::{ByteStream, Hop};
use forebay_tasks::Supervisor;
use futures_util::future::join;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

use crate::login::{Peer, log_in};
use crate::{PortConfig, Shared, cluster, local};

/// The time limit of a login, as Postgres' default of `authentication_timeout`.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Beyond `--maxclients`, this many connections get this long to send a cancel request, or to get
/// their error.
const MAX_SURPLUS: usize = 128;
const SURPLUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause after a connection could not be accepted, so that the loop does not spin without
/// descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// The time after which the system probes an idle client. A dead one would keep its locks in
/// Postgres.
const KEEPALIVE: Duration = Duration::from_secs(120);

/// A thread gets this many connections before the next one gets any. A thread with more
/// connections sleeps less often, and waking it costs about as much as a request.
const CONNECTIONS_BEFORE_NEXT_THREAD: usize = 32;

thread_local! {
    static THREAD_INDEX: Cell<usize> = const { Cell::new(0) };
}

/// The listening sockets of a port. They must not block.
pub struct PortListeners {
    pub tcp: Vec<std::net::TcpListener>,
    pub unix: Option<std::os::unix::net::UnixListener>,
}

/// A running port. Dropping it cuts all its connections.
pub struct Port {
    acceptor: Arc<Acceptor>,
    stopped: CancellationToken,
}

struct Acceptor {
    shared: Arc<Shared>,
    threads: Vec<Arc<PortThread>>,
    places: Arc<Semaphore>,
    surplus: Arc<Semaphore>,
    connections: TaskTracker,
    closing: CancellationToken,
}

struct PortThread {
    runtime: Handle,
    connections: AtomicUsize,
}

/// Counts a connection for as long as it lives.
struct Counted {
    shared: Arc<Shared>,
    thread: Arc<PortThread>,
}

/// The index of the present thread among those of the port.
#[inline]
pub fn thread_index() -> usize {
    THREAD_INDEX.get()
}

impl Port {
    /// # Errors
    /// If the system cannot create a thread.
    pub fn start(config: PortConfig, PortListeners { tcp, unix }: PortListeners) -> io::Result<Port> {
        let stopped = CancellationToken::new();
        let threads: Vec<_> =
            (0..config.threads).map(|index| start_thread(index, &stopped)).collect::<io::Result<_>>()?;
        let first = threads[0].runtime.clone();
        let _entered = first.enter();
        let [places, surplus] = [config.max_clients, MAX_SURPLUS].map(|limit| Arc::new(Semaphore::new(limit)));
        let (shared, (connections, closing)) = (Arc::new(Shared::new(config)), Default::default());
        let acceptor =
            Arc::new(Acceptor { shared: Arc::clone(&shared), threads, places, surplus, connections, closing });
        for listener in tcp {
            let (listener, acceptor) = (TcpListener::from_std(listener)?, Arc::clone(&acceptor));
            first.spawn(async move { while acceptor.admit_tcp(&listener).await {} });
        }
        if let Some(listener) = unix {
            let (listener, acceptor) = (UnixListener::from_std(listener)?, Arc::clone(&acceptor));
            first.spawn(async move { while acceptor.admit_unix(&listener).await {} });
        }
        first.spawn(async move {
            let mut supervisor = Supervisor::new("postgres-port");
            while supervisor.run(join(cluster::facts::poll(&shared), local::hold(&shared))).await.is_err() {}
        });
        Ok(Port { acceptor, stopped })
    }

    /// Stops accepting, and ends each connection between two transactions. Returns when none is
    /// left.
    pub async fn drain(&self) {
        self.acceptor.closing.cancel();
        self.when_unused().await;
    }

    /// Drops the local copies, so that no commit waits for their lease. Call it before the process exits.
    pub async fn release_local_copies(&self) {
        let shared = Arc::clone(&self.acceptor.shared);
        // The sockets of the links belong to the port's threads.
        let _ends_anyway = self.acceptor.threads[0].runtime.spawn(async move { local::release(&shared).await }).await;
    }

    /// Returns when the port has no connection. It keeps accepting meanwhile.
    pub async fn when_unused(&self) {
        self.acceptor.connections.close();
        self.acceptor.connections.wait().await;
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        self.stopped.cancel();
    }
}

fn start_thread(index: usize, stopped: &CancellationToken) -> io::Result<Arc<PortThread>> {
    let (runtime, stopped) = (Builder::new_current_thread().enable_all().build()?, stopped.clone());
    let handle = runtime.handle().clone();
    std::thread::Builder::new().name(format!("postgres-{index}")).spawn(move || {
        THREAD_INDEX.set(index);
        runtime.block_on(stopped.cancelled());
        // A lookup of a name cannot be interrupted.
        runtime.shutdown_background();
    })?;
    Ok(Arc::new(PortThread { runtime: handle, connections: AtomicUsize::new(0) }))
}

impl Acceptor {
    /// Accepts one connection. False when the port closes.
    async fn admit_tcp(&self, listener: &TcpListener) -> bool {
        let accepting = async {
            let (stream, address) = listener.accept().await?;
            stream.set_nodelay(true)?;
            SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
            let hop = if address.ip().to_canonical().is_loopback() { Hop::Loopback } else { Hop::Network };
            let stream = stream.into_std()?;
            self.serve(move || TcpStream::from_std(stream), Peer { hop, is_same_user: false });
            Ok(())
        };
        self.admit(accepting).await
    }

    async fn admit_unix(&self, listener: &UnixListener) -> bool {
        let accepting = async {
            let (stream, _) = listener.accept().await?;
            let is_same_user = stream.peer_cred()?.uid() == rustix::process::geteuid().as_raw();
            let stream = stream.into_std()?;
            self.serve(move || UnixStream::from_std(stream), Peer { hop: Hop::Unix, is_same_user });
            Ok(())
        };
        self.admit(accepting).await
    }

    async fn admit(&self, accepting: impl Future<Output = io::Result<()>>) -> bool {
        let Some(accepted) = self.closing.run_until_cancelled(accepting).await else { return false };
        if let Err(error) = accepted {
            warn!(%error, "the Postgres port could not accept a connection");
            tokio::time::sleep(ACCEPT_PAUSE).await;
        }
        true
    }

    /// `register` runs on the connection's thread.
    fn serve<S: ByteStream + 'static>(&self, register: impl FnOnce() -> io::Result<S> + Send + 'static, peer: Peer) {
        let place = Arc::clone(&self.places).try_acquire_owned();
        let is_full = place.is_err();
        let Ok(place) = place.or_else(|_| Arc::clone(&self.surplus).try_acquire_owned()) else { return };
        let thread = self.next_thread();
        let (counted, closing) = (Counted::new(&self.shared, thread), self.closing.child_token());
        let serving = async move {
            let logging_in = log_in(&counted.shared, Box::new(register().ok()?), peer, is_full);
            let limit = if is_full { SURPLUS_TIMEOUT } else { LOGIN_TIMEOUT };
            let connection = closing.run_until_cancelled(Box::pin(tokio::time::timeout(limit, logging_in))).await?;
            connection.ok()??.serve(&closing).await;
            drop((place, counted));
            Some(())
        };
        self.connections.spawn_on(serving, &thread.runtime);
    }

    fn next_thread(&self) -> &Arc<PortThread> {
        // Of equal keys, the first one wins.
        let key = |thread: &&Arc<PortThread>| thread.connections.load(Relaxed).max(CONNECTIONS_BEFORE_NEXT_THREAD - 1);
        self.threads.iter().min_by_key(key).unwrap_or(&self.threads[0])
    }
}

impl Counted {
    fn new(shared: &Arc<Shared>, thread: &Arc<PortThread>) -> Counted {
        shared.counters.connections.fetch_add(1, Relaxed);
        thread.connections.fetch_add(1, Relaxed);
        Counted { shared: Arc::clone(shared), thread: Arc::clone(thread) }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.shared.counters.connections.fetch_sub(1, Relaxed);
        self.thread.connections.fetch_sub(1, Relaxed);
    }
}
