//! The listening sockets of one port.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::Poll;

use tokio::net::{TcpListener, TcpStream};

/// One port, with a listening socket for each address of `--bind`.
pub struct Listener {
    sockets: Vec<TcpListener>,
    /// The socket that is asked first. It changes, so that a busy one does not starve the others.
    next: usize,
}

impl Listener {
    /// Adds a socket with the same port.
    pub fn add(&mut self, socket: TcpListener) {
        self.sockets.push(socket);
    }

    /// The port. 0 if the system does not report it.
    pub fn port(&self) -> u16 {
        self.sockets[0].local_addr().map_or(0, |address| address.port())
    }

    /// Waits for a connection at any of the sockets.
    ///
    /// # Errors
    /// When the system has no descriptor or memory for the connection.
    pub async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        self.next = (self.next + 1) % self.sockets.len();
        let (before, from) = self.sockets.split_at(self.next);
        poll_fn(|context| {
            let mut polls = from.iter().chain(before).map(|socket| socket.poll_accept(context));
            polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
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
        let sockets = self.into_std()?.into_iter().map(TcpListener::from_std).collect::<io::Result<_>>()?;
        Ok(Listener { sockets, next: 0 })
    }
}

impl From<TcpListener> for Listener {
    fn from(socket: TcpListener) -> Listener {
        Listener { sockets: vec![socket], next: 0 }
    }
}
