//! The least that a server can cost: it does nothing but epoll, read and write.
//!
//! The floor stores nothing. It parses only the first request of a connection, and gives the same
//! reply to all later ones, which must have the same length. A GET returns as many bytes as the
//! last SET has sent.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;

use clap::Args;
use forebay_redis_tests::process::loopback;
use forebay_redis_tests::reply::Reply;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

/// Runs the server with which `compare --floor` measures the cost of the system calls alone.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    #[arg(long)]
    port: u16,
}

/// The size of the read buffer. It holds the longest pipeline of the largest values.
const READ_BYTES: usize = 8 << 20;

const LISTENER: Token = Token(usize::MAX);

struct Floor {
    input: Vec<u8>,
    /// The reply to a GET, and the reply to all other requests.
    replies: [Repeated; 2],
}

/// Copies of one reply.
struct Repeated {
    bytes: Vec<u8>,
    each: usize,
}

struct Connection {
    stream: TcpStream,
    /// The first request, until it is complete.
    first: Vec<u8>,
    /// The length of each request, and the index of its reply in [`Floor::replies`].
    form: Option<(usize, usize)>,
    /// The bytes of an incomplete request that have arrived.
    begun: usize,
}

/// Serves until the process is ended.
pub(crate) fn run(options: &Options) -> io::Result<()> {
    serve(&TcpListener::bind(loopback(options.port))?)
}

fn serve(listener: &TcpListener) -> io::Result<()> {
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(256));
    listener.set_nonblocking(true)?;
    poll.registry().register(&mut SourceFd(&listener.as_raw_fd()), LISTENER, Interest::READABLE)?;
    let mut floor = Floor { input: vec![0; READ_BYTES], replies: [b"$0\r\n\r\n", &b"+OK\r\n"[..]].map(Repeated::new) };
    let mut connections: Vec<Option<Connection>> = Vec::new();
    loop {
        match poll.poll(&mut events, None) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            outcome => outcome?,
        }
        for event in &events {
            if event.token() == LISTENER {
                accept_all(listener, &poll, &mut connections)?;
                continue;
            }
            let place = &mut connections[event.token().0];
            if place.as_mut().is_some_and(|connection| floor.answer(connection).is_err()) {
                *place = None;
            }
        }
    }
}

/// The accepted sockets block, so that a write needs no second attempt. A read follows an event.
fn accept_all(listener: &TcpListener, poll: &Poll, connections: &mut Vec<Option<Connection>>) -> io::Result<()> {
    while let Ok((stream, _)) = listener.accept() {
        stream.set_nodelay(true)?;
        let descriptor = stream.as_raw_fd();
        let place = descriptor as usize;
        poll.registry().register(&mut SourceFd(&descriptor), Token(place), Interest::READABLE)?;
        connections.resize_with(connections.len().max(place + 1), || None);
        connections[place] = Some(Connection { stream, first: Vec::new(), form: None, begun: 0 });
    }
    Ok(())
}

impl Floor {
    fn answer(&mut self, connection: &mut Connection) -> io::Result<()> {
        let read = connection.stream.read(&mut self.input)?;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        connection.begun += read;
        if connection.form.is_none() {
            connection.first.extend_from_slice(&self.input[..read]);
            connection.form = self.form_of(&connection.first);
        }
        let Some((length, reply)) = connection.form else { return Ok(()) };
        let requests = connection.begun / length;
        connection.begun %= length;
        connection.stream.write_all(self.replies[reply].times(requests))
    }

    /// `None` while the request is incomplete.
    fn form_of(&mut self, input: &[u8]) -> Option<(usize, usize)> {
        if !input.starts_with(b"*") {
            return input.iter().position(|byte| *byte == b'\n').map(|end| (end + 1, 1));
        }
        let (request, length) = Reply::read(input).ok()??;
        let args = request.items()?;
        if let Some(value) = args.get(2).and_then(Reply::text) {
            self.replies[0] = Repeated::new(&[format!("${}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat());
        }
        Some((length, usize::from(args.first().and_then(Reply::text) != Some(b"GET"))))
    }
}

impl Repeated {
    fn new(reply: &[u8]) -> Repeated {
        Repeated { bytes: reply.to_vec(), each: reply.len() }
    }

    fn times(&mut self, count: usize) -> &[u8] {
        while self.bytes.len() < count * self.each {
            self.bytes.extend_from_within(..);
        }
        &self.bytes[..count * self.each]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::driver::Driver;
    use crate::load::replies::Wire;
    use crate::load::tape::Tape;
    use crate::wire;

    #[test]
    fn each_set_and_get_of_the_load_gets_its_reply() {
        let listener = TcpListener::bind(loopback(0)).unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || serve(&listener));
        assert!(wire::answers(address, Wire::Resp));
        let keys: Vec<usize> = (0..1000).collect();
        for tape in [Tape::setting(&keys, 64), Tape::getting(&keys, 1000)] {
            Driver::connect(address, Wire::Resp, 3, 16, &tape).unwrap().run_through().unwrap();
        }
        assert_eq!(wire::text(address, "*2\r\n$3\r\nGET\r\n$1\r\nk").unwrap().len(), 64);
    }
}
