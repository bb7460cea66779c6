//! A blocking RESP2 client with pipelining. Its reader has limits, and allocates memory only for
//! bytes that have arrived. The decoder of redis-protocol has none, so it is not used here.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use forebay_resp::ReplyHead;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use super::address::ServerAddress;
use super::{MigrateError, Outcome};

const CONNECT_TIME: Duration = Duration::from_secs(10);

/// The longest silence of a server. A DUMP of several gigabytes takes a part of it.
const REPLY_TIME: Duration = Duration::from_secs(60);

/// The limits of a reply. The deepest one that is needed, of CLUSTER SLOTS, has four levels.
const MOST_LEVELS: usize = 8;
const MOST_ELEMENTS: usize = 1 << 22;
const LONGEST_LINE: u64 = 64 << 10;
const LONGEST_STRING: u64 = 4 << 30;

/// Queued requests are sent when they have this many bytes.
const BUFFER: usize = 64 << 10;

pub(super) struct Connection {
    /// The server's host and port.
    pub(super) name: String,
    stream: BufReader<Box<dyn Duplex>>,
    queued: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Response {
    Nil,
    Integer(i64),
    /// A status or a bulk string.
    Bytes(Vec<u8>),
    Error(String),
    Array(Vec<Response>),
}

trait Duplex: Read + Write + Send {}

impl<T: Read + Write + Send> Duplex for T {}

impl Connection {
    /// Connects and authenticates.
    pub(super) fn open(address: &ServerAddress) -> Outcome<Connection> {
        let name = address.to_string();
        let stream = connect(address).map_err(|error| MigrateError::Connection { server: name.clone(), error })?;
        let mut connection = Connection { name, stream: BufReader::with_capacity(BUFFER, stream), queued: Vec::new() };
        if !address.credentials.is_empty() {
            let credentials = address.credentials.iter().map(Vec::as_slice);
            connection.queue(&[&b"AUTH"[..]].into_iter().chain(credentials).collect::<Vec<_>>())?;
            if let error @ Response::Error(_) = connection.receive()? {
                return Err(connection.unexpected("AUTH", &error));
            }
        }
        Ok(connection)
    }

    /// Adds a request to the pipeline.
    pub(super) fn queue(&mut self, args: &[impl AsRef<[u8]>]) -> Outcome {
        self.queue_head(b'*', args.len());
        for arg in args {
            self.queue_head(b'$', arg.as_ref().len());
            self.queued.extend_from_slice(arg.as_ref());
            self.queued.extend_from_slice(b"\r\n");
        }
        if self.queued.len() < BUFFER { Ok(()) } else { self.flush() }
    }

    /// Sends the queued requests, and reads the next reply or message.
    pub(super) fn receive(&mut self) -> Outcome<Response> {
        self.flush()?;
        let mut elements_left = MOST_ELEMENTS;
        read_response(&mut self.stream, MOST_LEVELS, &mut elements_left).map_err(|error| self.failure(error))
    }

    /// Runs one command, while no other reply is outstanding. The reply may be an error.
    pub(super) fn ask(&mut self, args: &[impl AsRef<[u8]>]) -> Outcome<Response> {
        self.queue(args)?;
        self.receive()
    }

    /// As [`Self::ask`], but an error reply is an error.
    pub(super) fn call(&mut self, args: &[&str]) -> Outcome<Response> {
        match self.ask(args)? {
            error @ Response::Error(_) => Err(self.unexpected(&args.join(" "), &error)),
            response => Ok(response),
        }
    }

    pub(super) fn unexpected(&self, command: &str, response: &Response) -> MigrateError {
        let reply = match response {
            Response::Error(text) if text.starts_with("MOVED") || text.starts_with("ASK") => {
                format!("{text}\n  hint: slots of the cluster have moved. Run the command again when they are at rest")
            }
            Response::Error(text) if text.starts_with("NOAUTH") => {
                format!("{text}\n  hint: write the URL as redis://USER:PASSWORD@HOST:PORT, or name a password file")
            }
            Response::Error(text) => text.clone(),
            _ => "a reply of an unexpected form".to_owned(),
        };
        MigrateError::Reply { server: self.name.clone(), command: command.to_owned(), reply }
    }

    fn queue_head(&mut self, kind: u8, len: usize) {
        self.queued.push(kind);
        self.queued.extend_from_slice(itoa::Buffer::new().format(len).as_bytes());
        self.queued.extend_from_slice(b"\r\n");
    }

    fn flush(&mut self) -> Outcome {
        if self.queued.is_empty() {
            return Ok(());
        }
        let stream = self.stream.get_mut();
        let written = stream.write_all(&self.queued).and_then(|()| stream.flush());
        self.queued.clear();
        self.queued.shrink_to(2 * BUFFER);
        written.map_err(|error| self.failure(error))
    }

    fn failure(&self, error: io::Error) -> MigrateError {
        let error = match error.kind() {
            ErrorKind::UnexpectedEof => io::Error::other("the server has closed the connection"),
            ErrorKind::WouldBlock | ErrorKind::TimedOut => io::Error::other(format!(
                "no answer for {} seconds. A server that requires TLS needs rediss://",
                REPLY_TIME.as_secs()
            )),
            _ => error,
        };
        MigrateError::Connection { server: self.name.clone(), error }
    }
}

impl Response {
    /// The text of a string or number, and otherwise an empty text.
    pub(super) fn text(&self) -> String {
        match self {
            Response::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Response::Integer(number) => number.to_string(),
            _ => String::new(),
        }
    }

    /// The elements of an array, and otherwise none.
    pub(super) fn elements(&self) -> &[Response] {
        if let Response::Array(elements) = self { elements } else { &[] }
    }
}

fn connect(address: &ServerAddress) -> io::Result<Box<dyn Duplex>> {
    let mut connected = Err(io::Error::other("the host has no address"));
    for socket in (address.host.as_str(), address.port).to_socket_addrs()? {
        connected = connected.or_else(|_| TcpStream::connect_timeout(&socket, CONNECT_TIME));
    }
    let stream = connected?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(REPLY_TIME))?;
    stream.set_write_timeout(Some(REPLY_TIME))?;
    let Some(tls) = &address.tls else { return Ok(Box::new(stream)) };
    let name = ServerName::try_from(address.certified_name.clone()).map_err(io::Error::other)?;
    let mut stream = StreamOwned::new(ClientConnection::new(tls.clone(), name).map_err(io::Error::other)?, stream);
    // A server without TLS reads the handshake as an unfinished command, and sends no reply.
    stream.sock.set_read_timeout(Some(CONNECT_TIME))?;
    stream.conn.complete_io(&mut stream.sock).map_err(|error| {
        io::Error::other(format!("the TLS handshake has failed: {error}\n  hint: a server without TLS needs redis://"))
    })?;
    stream.sock.set_read_timeout(Some(REPLY_TIME))?;
    Ok(Box::new(stream))
}

fn read_response(input: &mut impl BufRead, levels_left: usize, elements_left: &mut usize) -> io::Result<Response> {
    let malformed = || io::Error::new(ErrorKind::InvalidData, "the reply is not RESP, or exceeds a limit");
    let mut line = Vec::new();
    if input.take(LONGEST_LINE).read_until(b'\n', &mut line)? == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    let head @ ReplyHead { kind, text } = ReplyHead::of(&line).ok_or_else(malformed)?;
    Ok(match (kind, head.number()) {
        (b'+', _) => Response::Bytes(text.to_vec()),
        (b'-', _) => Response::Error(String::from_utf8_lossy(text).replace(char::is_control, " ")),
        (b':', Some(number)) => Response::Integer(number),
        (b'$' | b'*', Some(-1)) => Response::Nil,
        (b'$', Some(len @ 0..)) if len as u64 <= LONGEST_STRING => Response::Bytes(read_string(input, len as u64)?),
        (b'*', Some(len @ 0..)) if levels_left > 0 => {
            *elements_left = elements_left.checked_sub(len as usize).ok_or_else(malformed)?;
            let elements = (0..len).map(|_| read_response(input, levels_left - 1, elements_left));
            Response::Array(elements.collect::<io::Result<_>>()?)
        }
        _ => return Err(malformed()),
    })
}

fn read_string(input: &mut impl BufRead, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(BUFFER.min(len as usize));
    input.take(len).read_to_end(&mut bytes)?;
    input.read_exact(&mut [0; "\r\n".len()])?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<Response, ErrorKind> {
        read_response(&mut &bytes[..], MOST_LEVELS, &mut { MOST_ELEMENTS }).map_err(|error| error.kind())
    }

    #[test]
    fn replies_are_read_within_limits() {
        let elements = vec![Response::Bytes(b"a\r\n".to_vec()), Response::Nil, Response::Error("ERR  no".to_owned())];
        assert_eq!(read(b"*3\r\n$3\r\na\r\n\r\n$-1\r\n-ERR \x1bno\r\n"), Ok(Response::Array(elements)));
        assert_eq!(read(b"$4000000000\r\nshort"), Err(ErrorKind::UnexpectedEof));
        let (deep, long) = (b"*1\r\n".repeat(100_000), b"+".repeat(100_000));
        for refused in [&deep[..], &long, b"*9000000\r\n", b"$9000000000\r\n", b"$-2\r\n", b"HTTP/1.1 400\r\n", b"\r\n"]
        {
            assert_eq!(read(refused), Err(ErrorKind::InvalidData));
        }
    }
}
