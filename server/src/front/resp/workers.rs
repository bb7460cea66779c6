//! The worker threads. Each has its own scheduler, and threads neither share connections nor take
//! tasks from each other. A client's connection can [move](moving) to another worker between two
//! requests.

mod moving;
mod simulated;

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::thread::JoinHandle;

use forebay_cluster::listener::{CheckedConnection, PeerPort};
use forebay_cluster::peer::{WorkerSocket, WorkerThread, enter, gather_on_this_thread, inline, send_gathered};
use forebay_tasks::{Supervisor, keep};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::task::TaskTracker;

use super::RegisteredClient;
use super::connection::Connection;
use super::scheduler::{Scheduler, Spawner};
use super::send::unless_killed;
use super::socket::{ClientSocket, Socket};
use crate::cache::freshness::{parts, sweep};
use crate::command::session::Session;
use crate::core::packing::OverloadWatch;
use crate::core::turns::FIRST_WORKER;
use crate::engine::Engine;
use crate::front::tls::{ClientTls, HANDSHAKE_TIMEOUT};
use crate::keyspace::upkeep::expiry::expire;
use crate::keyspace::upkeep::{branching, compaction, compression, eviction};
use crate::redis::clients::{Client, Order};
use moving::{Departure, MovedConnection};

/// The most accepted connections that may wait for one worker.
const MAX_WAITING: usize = 1024;

/// Hands accepted connections to the worker threads.
pub struct Workers {
    queues: Vec<mpsc::Sender<Arrival>>,
    next: AtomicUsize,
    pub(super) tls: Option<ClientTls>,
    simulated: Option<mpsc::Sender<simulated::Arrival>>,
}

/// The threads, to be joined after all connections have ended.
pub struct Threads(Vec<JoinHandle<()>>);

/// A connection for a worker.
enum Arrival {
    Client { stream: std::net::TcpStream, registered: RegisteredClient },
    Moved { connection: MovedConnection, registered: RegisteredClient },
    Peer { connection: CheckedConnection, port: Arc<PeerPort> },
}

/// Gives the connections with other nodes access to this worker's tasks and sockets.
struct WorkerAccess(Spawner);

impl WorkerThread for WorkerAccess {
    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()>>>) {
        self.0.spawn_task(task);
    }

    fn register_socket(&self, stream: std::net::TcpStream) -> io::Result<Box<dyn WorkerSocket>> {
        Ok(Box::new(self.0.share(mio::net::TcpStream::from_std(stream))?))
    }
}

impl Workers {
    /// Starts `count` threads. They end when the returned [`Workers`] is dropped and their clients'
    /// connections have ended. The runtime `timers` drives their timers, so it must not end before
    /// them.
    ///
    /// # Errors
    /// If the system cannot create a thread.
    pub fn start(
        count: usize,
        engine: &Arc<Engine>,
        tls: Option<&ClientTls>,
        timers: &Handle,
    ) -> io::Result<(Workers, Threads)> {
        if forebay_platform::is_simulated() {
            return Ok((Workers::simulated(engine), Threads(Vec::new())));
        }
        let (queues, receivers): (Vec<_>, Vec<_>) = (0..count).map(|_| mpsc::channel(MAX_WAITING)).unzip();
        let mut threads = Vec::with_capacity(count);
        for (number, arrivals) in receivers.into_iter().enumerate() {
            let worker = Worker::new(engine, number, tls, &queues);
            let (scheduler, timers) = (Scheduler::new()?, timers.clone());
            let builder = std::thread::Builder::new().name(format!("worker-{number}"));
            let thread = builder.stack_size(forebay_script::STACK_BYTES).spawn(move || {
                let _timers = timers.enter();
                // The node's requests to other nodes and its replicas depend on each worker.
                forebay_tasks::essential_blocking("worker", || run(scheduler, arrivals, worker));
            })?;
            threads.push(thread);
        }
        Ok((Workers { queues, next: AtomicUsize::new(0), tls: tls.cloned(), simulated: None }, Threads(threads)))
    }

    /// Hands a client's connection to the next worker in turn. If the workers have ended, closes
    /// it.
    pub(super) async fn serve(&self, stream: TcpStream, registered: RegisteredClient) {
        if let Ok(stream) = stream.into_std() {
            self.queue(Arrival::Client { stream, registered }).await;
        }
    }

    /// Hands another node's connection to the next worker in turn.
    pub(crate) async fn serve_peer(&self, connection: CheckedConnection, port: Arc<PeerPort>) {
        self.queue(Arrival::Peer { connection, port }).await;
    }

    async fn queue(&self, arrival: Arrival) {
        let turn = self.next.fetch_add(1, Relaxed) % self.queues.len();
        let _closed = self.queues[turn].send(arrival).await;
    }
}

impl Threads {
    /// Blocks until all threads have ended.
    pub fn join(self) {
        for thread in self.0 {
            let _ended = thread.join();
        }
    }
}

/// The life of a worker thread.
fn run(scheduler: Scheduler, arrivals: mpsc::Receiver<Arrival>, worker: Worker) {
    gather_on_this_thread();
    let engine = Arc::clone(&worker.engine);
    engine.gather_loads_on_this_thread();
    let end_round = || {
        let _logged = forebay_tasks::catch("loads", || engine.send_loads());
        inline::run();
    };
    let overload = OverloadWatch::new(Arc::clone(&engine.node().packing));
    if let Err(error) = scheduler.run(|spawner| work(arrivals, worker, spawner), end_round, overload) {
        tracing::error!(%error, "a worker thread cannot wait for events on its sockets");
        forebay_tasks::exit("worker");
    }
    // The last connection may have left loads behind, which other threads' requests share.
    inline::abandon_round();
    end_round();
    send_gathered();
}

/// Serves connections, and does background work between their requests. Ends when no more clients
/// can come and the last client's connection has ended.
async fn work(arrivals: mpsc::Receiver<Arrival>, worker: Worker, spawner: Spawner) {
    let worker = Arc::new(worker);
    let _entered = enter(worker.number, Rc::new(WorkerAccess(spawner.clone())));
    // A task of its own, so that connections are accepted while the background work waits for a
    // script.
    let (serving, served) = tokio::sync::oneshot::channel::<!>();
    let (accepting, own_spawner) = (Arc::clone(&worker), spawner.clone());
    spawner.spawn_task(Box::pin(async move {
        serve_all(arrivals, &accepting, &own_spawner).await;
        drop(serving);
    }));
    tokio::select! {
        _ = served => {}
        never = run_background_work(&worker) => match never {},
    }
}

/// Runs the worker's share of the background work.
async fn run_background_work(worker: &Worker) -> ! {
    let (node, number) = (worker.engine.node(), worker.number);
    let expiring = keep("expiry", || expire(&node.upkeep, number));
    if number != FIRST_WORKER {
        expiring.await
    }
    tokio::select! {
        never = expiring => never,
        never = keep("compaction", || compaction::compact(&node.upkeep)) => never,
        never = keep("compression", || compression::compress(&node.upkeep)) => never,
        never = keep("branching", || branching::build(&node.upkeep)) => never,
        never = keep("eviction", || eviction::evict(&node.upkeep)) => never,
        never = sweep::keep_revalidating(&node.cache) => never,
        never = parts::keep_purging(&node.cache) => never,
    }
}

async fn serve_all(mut arrivals: mpsc::Receiver<Arrival>, worker: &Arc<Worker>, spawner: &Spawner) {
    let (connections, mut supervisor) = (TaskTracker::new(), Supervisor::new("arrivals"));
    while supervisor.run(spawn_all(&mut arrivals, &connections, worker, spawner)).await.is_err() {}
    connections.close();
    connections.wait().await;
}

async fn spawn_all(
    arrivals: &mut mpsc::Receiver<Arrival>,
    connections: &TaskTracker,
    worker: &Arc<Worker>,
    spawner: &Spawner,
) {
    let access = Rc::new(WorkerAccess(spawner.clone()));
    while let Some(arrival) = arrivals.recv().await {
        let (worker, access) = (Arc::clone(worker), Rc::clone(&access));
        let spawned = match arrival {
            Arrival::Client { stream, registered } => {
                let socket = Socket::new(mio::net::TcpStream::from_std(stream), Arc::default());
                spawner.spawn(socket, |socket| {
                    connections.track_future(async move {
                        let Some(departure) = worker.serve(socket, &registered).await else { return };
                        Box::pin(departure.hand_over(&access.0, registered)).await;
                    })
                })
            }
            Arrival::Moved { connection, registered } => spawner.spawn(connection, |connection| {
                connections.track_future(async move {
                    let Some(departure) = worker.resume(connection).await else { return };
                    Box::pin(departure.hand_over(&access.0, registered)).await;
                })
            }),
            // Not tracked, because other nodes keep their connections open, and the shutdown must
            // not wait for them.
            Arrival::Peer { connection, port } => {
                port.serve_on(access, Arc::clone(&worker.engine.node().arrivals), connection);
                Ok(())
            }
        };
        if let Err(error) = spawned {
            tracing::warn!(%error, "a connection is closed, because its worker cannot watch the socket");
        }
    }
}

/// The state of one worker thread.
struct Worker {
    engine: Arc<Engine>,
    number: usize,
    tls: Option<ClientTls>,
    /// Held by the one connection that writes a large reply.
    bulk: Arc<Semaphore>,
    /// The queues of all workers. They are weak, because a worker ends with its queue.
    queues: Vec<mpsc::WeakSender<Arrival>>,
}

impl Worker {
    fn new(engine: &Arc<Engine>, number: usize, tls: Option<&ClientTls>, queues: &[mpsc::Sender<Arrival>]) -> Worker {
        let (bulk, queues) = (Arc::new(Semaphore::new(1)), queues.iter().map(mpsc::Sender::downgrade).collect());
        Worker { engine: Arc::clone(engine), number, tls: tls.cloned(), bulk, queues }
    }

    /// Serves a new connection until it ends, or leaves for another worker.
    async fn serve(&self, socket: Socket, registered: &RegisteredClient) -> Option<Departure> {
        match &self.tls {
            None => self.serve_plain(socket, registered).await,
            // Boxed, because the TLS future is many times as large as a plain connection's, and a
            // future has room for the largest of its branches.
            Some(tls) => Box::pin(self.serve_tls(tls, socket, registered)).await.unwrap_or_else(|error| {
                tracing::debug!(%error, "a connection could not be set up");
                None
            }),
        }
    }

    async fn serve_plain(&self, socket: Socket, registered: &RegisteredClient) -> Option<Departure> {
        let mut connection = self.connect(socket, registered);
        let queue = self.serve_while_here(&mut connection).await?;
        Some(Departure { connection: MovedConnection::Plain(Box::new(connection)), queue })
    }

    async fn serve_tls(
        &self,
        tls: &ClientTls,
        socket: Socket,
        registered: &RegisteredClient,
    ) -> io::Result<Option<Departure>> {
        if tls.is_optional() {
            let Some(first) = first_byte(&socket, &registered.client).await? else { return Ok(None) };
            if tls.is_plain(first, registered.client.peer.ip()) {
                return Ok(self.serve_plain(socket, registered).await);
            }
        }
        let handshake = Box::pin(tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.acceptor().accept(socket)));
        let Ok(agreed) = unless_killed(&registered.client, handshake).await else { return Ok(None) };
        let mut connection = self.connect(agreed??, registered);
        let queue = self.serve_while_here(&mut connection).await;
        Ok(queue.map(|queue| Departure { connection: MovedConnection::Tls(Box::new(connection)), queue }))
    }

    fn connect<S: AsyncRead + AsyncWrite + ClientSocket + Unpin>(
        &self,
        stream: S,
        registered: &RegisteredClient,
    ) -> Connection<S> {
        let authenticated = !self.engine.node().users.needs_password();
        registered.client.has_logged_in.store(authenticated, Relaxed);
        let session = Session::new(Arc::clone(&registered.client), self.number, authenticated, registered.entry_port);
        Connection::new(stream, session, Arc::clone(&self.engine), Arc::clone(&self.bulk))
    }
}

/// Waits without a time limit, because a pool may open a plain connection long before it uses it.
/// `None` if the connection ends first.
async fn first_byte(socket: &Socket, client: &Client) -> io::Result<Option<u8>> {
    std::future::poll_fn(|context| {
        client.register_waker(context.waker());
        match socket.poll_peek() {
            Poll::Pending if client.ordered() >= Order::Drain => Poll::Ready(Ok(None)),
            peeked => peeked,
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The highest allowed size of a plain connection's task. An idle connection may cost 2 KiB in
    /// all.
    const TASK_BYTES: usize = 1024;

    fn task<'w>(worker: &'w Worker, socket: Socket, registered: &'w RegisteredClient) -> impl Future {
        worker.serve(socket, registered)
    }

    fn size_of_task<'w, F>(_: fn(&'w Worker, Socket, &'w RegisteredClient) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn a_connection_task_is_small() {
        let size = size_of_task(task);
        assert!(size <= TASK_BYTES, "{size} bytes");
    }
}
