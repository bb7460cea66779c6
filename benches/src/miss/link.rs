//! A client's connection to a cache or to Postgres.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Interest, Poll, Token};

use super::plan::CLIENTS;
use crate::postgres_wire::{self, Response};

/// Time limit for a reply.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// The size of a read buffer. The replies to a whole pipeline take about 2 KiB.
pub(super) const READ_BYTES: usize = 16 * 1024;

pub(super) struct Link {
    stream: TcpStream,
    /// The received bytes that the client has not used yet.
    pub(super) input: Vec<u8>,
}

impl Link {
    /// Opens a connection for each client.
    pub(super) fn to_cache(address: SocketAddr) -> io::Result<Vec<Link>> {
        (0..CLIENTS).map(|_| Link::open(address)).collect()
    }

    /// Opens a connection for each client, logs in, and sends each of `setup`.
    pub(super) fn to_postgres(address: SocketAddr, setup: &[Vec<u8>]) -> io::Result<Vec<Link>> {
        let mut links = Link::to_cache(address)?;
        let mut startup = Vec::new();
        postgres_wire::startup(&mut startup);
        for request in std::iter::once(&startup).chain(setup) {
            links.iter_mut().try_for_each(|link| link.send(request))?;
            links.iter_mut().try_for_each(Link::await_response)?;
        }
        Ok(links)
    }

    /// Makes `poll` report replies, until `poll` is dropped.
    pub(super) fn register(&self, poll: &Poll, token: Token) -> io::Result<()> {
        self.stream.set_nonblocking(true)?;
        poll.registry().register(&mut SourceFd(&self.stream.as_raw_fd()), token, Interest::READABLE)
    }

    /// The socket always has room, because a client sends a few KiB and then awaits the replies.
    pub(super) fn send(&mut self, request: &[u8]) -> io::Result<()> {
        self.stream.write_all(request)
    }

    /// Appends the received bytes to the input. A read that does not fill `buffer` has emptied the
    /// socket, so a reply usually takes one system call.
    pub(super) fn receive(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        loop {
            match self.read(buffer) {
                Ok(read) if read == buffer.len() => {}
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => return Ok(()),
            }
        }
    }

    fn open(address: SocketAddr) -> io::Result<Link> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Link { stream, input: Vec::new() })
    }

    fn await_response(&mut self) -> io::Result<()> {
        while Response::parse(&self.input)?.is_none() {
            self.read(&mut [0; READ_BYTES])?;
        }
        self.input.clear();
        Ok(())
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.stream.read(buffer)?;
        if read == 0 {
            return Err(io::Error::other("the server has closed a connection"));
        }
        self.input.extend_from_slice(&buffer[..read]);
        Ok(read)
    }
}
