//! A TCP connection that sends commands or any bytes, and reads one reply at a time.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use std::{error, fmt};

use crate::reply::{Malformed, Reply};
use crate::text;

/// Time limit for connecting and for each reply, unless a test sets another.
const REPLY_DEADLINE: Duration = Duration::from_secs(20);

/// The largest reply in bytes that a test may ask for.
const REPLY_LIMIT: usize = 1 << 30;

/// The bytes of a connection's first read, and of its largest.
const FIRST_CHUNK: usize = 4 << 10;
const LARGEST_CHUNK: usize = 64 << 10;

/// The RESP version of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Resp2,
    Resp3,
}

/// A connection to a server.
pub struct Connection {
    stream: TcpStream,
    /// Received bytes that follow the last returned reply.
    unread: Vec<u8>,
    /// The buffer for reads. It grows with the replies, because a test can have thousands of clients.
    chunk: Vec<u8>,
    /// Time limit for a reply.
    timeout: Duration,
    /// True after the server has closed the connection without a reset.
    has_ended: bool,
}

/// The reason why there is no reply.
#[derive(Debug)]
pub enum ReplyError {
    Io(io::Error),
    /// The server closed the connection.
    Closed,
    /// No complete reply arrived in time, or the reply is larger than `REPLY_LIMIT`.
    Late {
        partial: Vec<u8>,
    },
    /// The received bytes are not RESP.
    Malformed {
        fault: Malformed,
        bytes: Vec<u8>,
    },
}

impl Connection {
    /// Connects and speaks RESP2.
    pub fn open(address: SocketAddr) -> io::Result<Self> {
        Self::open_within(address, REPLY_DEADLINE)
    }

    /// As [`Self::open`], with another time limit for connecting and for each reply.
    pub fn open_within(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Self { stream, unread: Vec::new(), chunk: vec![0; FIRST_CHUNK], timeout, has_ended: false })
    }

    /// Sends `args` as one command and returns the raw bytes of its reply.
    pub fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Vec<u8>, ReplyError> {
        self.send(&encode(args))?;
        self.read_raw()
    }

    /// Sends all requests at once, and returns their replies.
    pub fn pipeline(&mut self, requests: &[Vec<String>]) -> Result<Vec<Reply>, ReplyError> {
        self.send(&requests.iter().map(|request| encode(request)).collect::<Vec<_>>().concat())?;
        requests.iter().map(|_| self.read_raw().map(|raw| Reply::parse(&raw))).collect()
    }

    /// Runs many commands in pipelines. Their arguments contain no spaces.
    ///
    /// # Panics
    /// When the connection fails, or a reply is an error.
    #[track_caller]
    pub fn run_all(&mut self, lines: impl IntoIterator<Item = String>) -> Vec<Reply> {
        let mut requests = lines.into_iter().map(|line| Vec::from_iter(line.split(' ').map(str::to_owned))).peekable();
        let mut replies = Vec::new();
        while requests.peek().is_some() {
            replies.extend(self.pipeline(&Vec::from_iter(requests.by_ref().take(500))).expect("the server replies"));
        }
        assert_eq!(replies.iter().find(|reply| reply.is_error("")), None);
        replies
    }

    /// Sends a command line and returns its reply.
    ///
    /// # Panics
    /// When the line has a syntax error or no reply arrives.
    pub fn command(&mut self, line: &str) -> Reply {
        let args = text::split_arguments(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        let raw = self.call(&args).unwrap_or_else(|error| panic!("{line}: {error}"));
        Reply::parse(&raw)
    }

    /// Logs in with a password, or with a user and a password.
    ///
    /// # Panics
    /// When the server refuses.
    pub fn logged_in(mut self, login: &str) -> Self {
        assert_eq!(self.command(&format!("AUTH {login}")), Reply::ok(), "AUTH {login}");
        self
    }

    /// Switches to `protocol` by HELLO.
    ///
    /// # Panics
    /// When the server refuses.
    pub fn speak(&mut self, protocol: Protocol) {
        let version = if protocol == Protocol::Resp3 { "3" } else { "2" };
        let raw = self.call(&["HELLO", version]).expect("a reply to HELLO");
        assert!(!raw.starts_with(b"-"), "HELLO {version}: {}", text::escape(&raw));
    }

    /// Sends bytes unchanged.
    pub fn send(&mut self, bytes: &[u8]) -> Result<(), ReplyError> {
        Ok(self.stream.write_all(bytes)?)
    }

    /// Reads exactly one reply.
    pub fn read_raw(&mut self) -> Result<Vec<u8>, ReplyError> {
        let deadline = Instant::now() + self.timeout;
        // Parse again only after the buffer has doubled or a line has ended, so that large replies
        // take linear time.
        let mut frame_at = 1;
        loop {
            if self.unread.len() >= frame_at || ends_a_line(&self.unread) {
                if let Some(length) = frame_length(&self.unread)? {
                    // Without optimization, collecting the drained bytes is many times slower.
                    let reply = self.unread[..length].to_vec();
                    self.unread.drain(..length);
                    return Ok(reply);
                }
                frame_at = self.unread.len() * 2;
            }
            self.receive(deadline)?;
        }
    }

    /// True if the server closes the connection without sending more.
    pub fn is_closed(&mut self) -> bool {
        self.unread.is_empty() && matches!(self.receive(Instant::now() + self.timeout), Err(ReplyError::Closed))
    }

    /// True if the server has closed the connection without a reset, and the last received reply is
    /// complete.
    pub fn ended_between_replies(&self) -> bool {
        self.has_ended && self.unread.is_empty()
    }

    /// True if the server has closed the connection. Does not wait. Connection pools make the same
    /// check before they reuse a connection.
    pub fn has_been_closed(&mut self) -> bool {
        let look = |stream: &TcpStream| {
            stream.set_nonblocking(true)?;
            let found = stream.peek(&mut [0]);
            stream.set_nonblocking(false)?;
            found
        };
        match look(&self.stream) {
            Ok(bytes) => bytes == 0,
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        }
    }

    fn receive(&mut self, deadline: Instant) -> Result<(), ReplyError> {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() || self.unread.len() > REPLY_LIMIT {
            return Err(ReplyError::Late { partial: self.unread.clone() });
        }
        // macOS refuses options for a connection that has ended. A read of it does not block.
        if let Err(error) = self.stream.set_read_timeout(Some(left))
            && error.kind() != io::ErrorKind::InvalidInput
        {
            return Err(error.into());
        }
        match self.stream.read(&mut self.chunk) {
            Ok(0) => {
                self.has_ended = true;
                Err(ReplyError::Closed)
            }
            Ok(length) => {
                self.unread.extend_from_slice(&self.chunk[..length]);
                if length == self.chunk.len() {
                    self.chunk = vec![0; (2 * length).min(LARGEST_CHUNK)];
                }
                Ok(())
            }
            // The kernel does not resume a read with a timeout after the process was stopped and
            // continued (signal(7)).
            Err(error) if error.kind() == io::ErrorKind::Interrupted => self.receive(deadline),
            Err(error) => Err(self.read_error(error)),
        }
    }

    fn read_error(&self, error: io::Error) -> ReplyError {
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => ReplyError::Late { partial: self.unread.clone() },
            // A server that closes a socket with unread bytes resets the connection.
            io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => ReplyError::Closed,
            _ => ReplyError::Io(error),
        }
    }
}

/// Encodes a command as an array of bulk strings.
pub fn encode(args: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        let arg = arg.as_ref();
        bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        bytes.extend_from_slice(arg);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// The length of the first reply in `bytes`, or `None` while it is incomplete.
fn frame_length(bytes: &[u8]) -> Result<Option<usize>, ReplyError> {
    match Reply::read(bytes) {
        Ok(frame) => Ok(frame.map(|(_, length)| length)),
        Err(fault) => Err(ReplyError::Malformed { fault, bytes: bytes.to_vec() }),
    }
}

fn ends_a_line(bytes: &[u8]) -> bool {
    bytes.ends_with(b"\r\n")
}

impl From<io::Error> for ReplyError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => Self::Closed,
            _ => Self::Io(error),
        }
    }
}

impl fmt::Display for ReplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => write!(f, "the connection failed: {error}"),
            Self::Closed => f.write_str("closed"),
            Self::Late { partial } => {
                write!(f, "no complete reply in time, only \"{}\"", text::escape(partial))
            }
            Self::Malformed { fault, bytes } => {
                write!(f, "not RESP ({fault:?}): \"{}\"", text::escape(bytes))
            }
        }
    }
}

impl error::Error for ReplyError {}
