//! Thousands of connections that send the same request at the same moment.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::connection::encode;
use crate::reply::Reply;

/// Connections that are opened at the same time. All of them must fit into the listener's queue.
/// The server's system drops further ones, and the client's system repeats them only a second
/// later.
const CONNECTING: usize = 256;

/// Time limit for one reply.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Open connections, all accepted by the server.
pub struct Herd {
    runtime: Runtime,
    connections: Vec<AsyncConnection>,
}

/// A reply, and the time between the first request of the herd and this reply.
#[derive(Debug)]
pub struct TimedReply {
    pub reply: Reply,
    pub after: Duration,
}

impl Herd {
    /// Opens `size` connections.
    ///
    /// # Panics
    /// When the server does not accept them all.
    pub fn gather(address: SocketAddr, size: usize) -> Self {
        Self::gather_at(&[address], size)
    }

    /// As [`Self::gather`], with the connections spread over several servers.
    ///
    /// # Panics
    /// When the servers do not accept them all.
    pub fn gather_at(addresses: &[SocketAddr], size: usize) -> Self {
        raise_descriptor_limit();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let mut connections = Vec::with_capacity(size);
        for address in addresses.iter().cycle() {
            if connections.len() == size {
                break;
            }
            let chunk = CONNECTING.min(size.div_ceil(addresses.len())).min(size - connections.len());
            let opening = (0..chunk).map(|_| in_time(AsyncConnection::open(*address)));
            connections.extend(at_once(&runtime, opening));
        }
        Self { runtime, connections }
    }

    /// Sends `args` on every connection at once and returns all replies.
    ///
    /// # Panics
    /// When a connection gets no complete reply.
    pub fn ask(&mut self, args: &[&str]) -> Vec<TimedReply> {
        let (request, began) = (encode(args), Instant::now());
        let asking = self.connections.drain(..).map(|mut connection| {
            let request = request.clone();
            async move {
                connection.0.write_all(&request).await.expect("the server reads");
                let reply = in_time(connection.read()).await;
                (connection, TimedReply { reply, after: began.elapsed() })
            }
        });
        let (connections, answers) = at_once(&self.runtime, asking).into_iter().unzip();
        self.connections = connections;
        answers
    }

    /// Sends bytes on every connection without waiting for replies.
    pub fn send(&mut self, bytes: &[u8]) {
        for connection in &mut self.connections {
            self.runtime.block_on(connection.0.write_all(bytes)).expect("the server reads a few bytes");
        }
    }

    /// Reads one reply on every connection.
    pub fn read(&mut self) -> Vec<Reply> {
        self.connections.iter_mut().map(|connection| self.runtime.block_on(in_time(connection.read()))).collect()
    }
}

/// A connection without a thread, because a thousand threads could not start at the same moment.
pub struct AsyncConnection(TcpStream);

impl AsyncConnection {
    /// Connects and sends a PING, so that the connection has left the listener's queue.
    pub async fn open(address: SocketAddr) -> io::Result<Self> {
        #[expect(clippy::disallowed_methods, reason = "this is a client, not a node")]
        let mut connection = Self(TcpStream::connect(address).await?);
        connection.0.set_nodelay(true)?;
        connection.0.write_all(b"PING\r\n").await?;
        assert_eq!(connection.read().await?, Reply::Simple(b"PONG".to_vec()));
        Ok(connection)
    }

    /// Sends a command and returns its reply.
    pub async fn call(&mut self, args: &[&str]) -> io::Result<Reply> {
        self.0.write_all(&encode(args)).await?;
        self.read().await
    }

    async fn read(&mut self) -> io::Result<Reply> {
        let mut bytes = Vec::new();
        while self.0.read_buf(&mut bytes).await? > 0 {
            if let Some((reply, length)) = Reply::read(&bytes).expect("the server speaks RESP") {
                assert_eq!(length, bytes.len(), "one request has one reply");
                return Ok(reply);
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

fn at_once<T: Send + 'static>(
    runtime: &Runtime,
    tasks: impl Iterator<Item: Future<Output = T> + Send + 'static>,
) -> Vec<T> {
    runtime.block_on(async { JoinSet::from_iter(tasks).join_all().await })
}

async fn in_time<T>(reply: impl Future<Output = io::Result<T>>) -> T {
    tokio::time::timeout(TIMEOUT, reply).await.expect("a reply in time").expect("the connection holds")
}

/// Raises the limit of open file descriptors to the maximum that this process may have.
pub fn raise_descriptor_limit() {
    /// macOS reports no maximum, but may refuse more than this (setrlimit(2)).
    const OPEN_MAX: u64 = 10_240;
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let raise = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    raise(maximum).or_else(|_| raise(Some(OPEN_MAX))).expect("the limit may be raised to its maximum");
}
