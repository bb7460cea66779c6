//! Listening ports and connections, of the system or of a simulated machine.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader, DuplexStream, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};

use crate::MACHINE;

/// The most connections that wait at a simulated port.
const BACKLOG: usize = 4096;

/// A process's end of a simulated socket.
pub type Pipe = BufReader<DuplexStream>;

/// A request to the network of a simulated machine.
pub enum SocketCall {
    Listen { port: u16, accepted: mpsc::Sender<(Pipe, SocketAddr)> },
    Connect { address: String, connected: oneshot::Sender<io::Result<Pipe>> },
}

#[derive(Debug)]
pub enum NetStream {
    Tcp(TcpStream),
    Simulated(Pipe),
}

/// One port, with a listening socket for each address of `--bind`.
pub struct Listener {
    port: u16,
    sockets: Vec<TcpListener>,
    /// The socket that is asked first. It changes, so that a busy one does not starve the others.
    next: usize,
    simulated: Option<mpsc::Receiver<(Pipe, SocketAddr)>>,
}

impl Listener {
    /// Opens a port of the simulated machine. `None` outside of a simulation.
    pub fn simulated(port: u16) -> Option<Listener> {
        let (accepted, connections) = mpsc::channel(BACKLOG);
        let _ended = simulated_sockets()?.send(SocketCall::Listen { port, accepted });
        Some(Listener { port, sockets: Vec::new(), next: 0, simulated: Some(connections) })
    }

    /// Adds a socket with the same port.
    pub fn add(&mut self, socket: TcpListener) {
        self.sockets.push(socket);
    }

    /// The port. 0 if the system does not report it.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Waits for a connection at any of the sockets.
    ///
    /// # Errors
    /// When the system has no descriptor or memory for the connection.
    pub async fn accept(&mut self) -> io::Result<(NetStream, SocketAddr)> {
        match &mut self.simulated {
            None => self.accept_tcp().await.map(|(stream, caller)| (NetStream::Tcp(stream), caller)),
            Some(connections) => {
                let (pipe, caller) = connections.recv().await.ok_or(io::ErrorKind::NetworkDown)?;
                Ok((NetStream::Simulated(pipe), caller))
            }
        }
    }

    /// As [`Self::accept`], for a port that simulations don't use.
    pub async fn accept_tcp(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        self.next = (self.next + 1) % self.sockets.len().max(1);
        let (before, from) = self.sockets.split_at(self.next);
        poll_fn(|context| {
            let mut polls = from.iter().chain(before).map(|socket| socket.poll_accept(context));
            match polls.find(Poll::is_ready) {
                // The process is exiting, and the runtime is about to drop this task.
                Some(Poll::Ready(Err(error))) if tokio::runtime::is_rt_shutdown_err(&error) => Poll::Pending,
                poll => poll.unwrap_or(Poll::Pending),
            }
        })
        .await
    }

    /// Takes the sockets out of their runtime.
    ///
    /// # Errors
    /// When the runtime has ended.
    pub fn into_std(self) -> io::Result<Vec<std::net::TcpListener>> {
        self.sockets.into_iter().map(TcpListener::into_std).collect()
    }

    /// Lets the present runtime watch the sockets, instead of the one that did so far.
    ///
    /// # Errors
    /// When the system refuses to watch a socket.
    pub fn moved_here(self) -> io::Result<Listener> {
        let moved = self.sockets.into_iter().map(|socket| TcpListener::from_std(socket.into_std()?));
        Ok(Listener { sockets: moved.collect::<io::Result<_>>()?, ..self })
    }
}

impl From<TcpListener> for Listener {
    fn from(socket: TcpListener) -> Listener {
        let port = socket.local_addr().map_or(0, |address| address.port());
        Listener { port, sockets: vec![socket], next: 0, simulated: None }
    }
}

impl NetStream {
    /// Connects to `address`, a host and a port.
    ///
    /// # Errors
    /// When the host is unknown or refuses the connection.
    #[expect(clippy::disallowed_methods, reason = "this is the replacement")]
    pub async fn connect(address: &str) -> io::Result<NetStream> {
        let Some(sockets) = simulated_sockets() else { return TcpStream::connect(address).await.map(NetStream::Tcp) };
        let (connected, pipe) = oneshot::channel();
        let _ended = sockets.send(SocketCall::Connect { address: address.to_owned(), connected });
        pipe.await.map_err(io::Error::other)?.map(NetStream::Simulated)
    }

    /// Sets `TCP_NODELAY`.
    pub fn set_nodelay(&self) -> io::Result<()> {
        if let NetStream::Tcp(stream) = self { stream.set_nodelay(true) } else { Ok(()) }
    }

    /// Waits for the next byte, and leaves it unread. `None` at the end of the stream.
    pub async fn peek(&mut self) -> io::Result<Option<u8>> {
        let mut first = [0];
        match self {
            NetStream::Tcp(stream) => Ok((stream.peek(&mut first).await? > 0).then_some(first[0])),
            NetStream::Simulated(pipe) => Ok(pipe.fill_buf().await?.first().copied()),
        }
    }

    /// Takes the socket out of its runtime, for a worker thread. A simulation has no such threads.
    pub fn into_std(self) -> io::Result<std::net::TcpStream> {
        if let NetStream::Tcp(stream) = self { stream.into_std() } else { Err(io::ErrorKind::Unsupported.into()) }
    }

    fn inner(&mut self) -> Pin<&mut dyn Duplex> {
        match self {
            NetStream::Tcp(stream) => Pin::new(stream),
            NetStream::Simulated(pipe) => Pin::new(pipe),
        }
    }
}

trait Duplex: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Duplex for S {}

impl AsyncRead for NetStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().inner().poll_read(context, buffer)
    }
}

impl AsyncWrite for NetStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().inner().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().inner().poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().inner().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().inner().poll_shutdown(context)
    }
}

fn simulated_sockets() -> Option<mpsc::UnboundedSender<SocketCall>> {
    MACHINE.with_borrow(|machine| machine.as_ref().map(|machine| machine.sockets.clone()))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn the_shutdown_of_the_runtime_is_no_failure_to_accept() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
        let mut listener = Listener::from(runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap());
        drop(runtime);
        assert!(pin!(listener.accept()).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
}
