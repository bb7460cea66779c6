//! A socket to Postgres, and the messages on it.

use std::io;
use std::os::fd::OwnedFd;

use bytes::{Buf, Bytes, BytesMut};
use fallible_iterator::FallibleIterator;
use postgres_protocol::message::backend::{DataRowBody, Header, Message};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};

use super::encryption::{Encryption, Tls};
use super::parameters::Host;
use super::reported::Reported;
use super::tls;
use crate::session::SessionError;

/// The bytes of a message's tag and length.
const HEADER: usize = 5;

/// The number of bytes that are read at once. A larger message gets a buffer of its own, which is
/// freed with the message.
pub(super) const READ_BUFFER: usize = 64 * 1024;

/// The largest message in bytes. Postgres builds each message in a buffer of at most 1 GiB.
const LARGEST_MESSAGE: usize = 1 << 30;

/// The largest message in bytes before the authentication is complete.
const LARGEST_MESSAGE_AT_FIRST: usize = 64 * 1024;

const CLOSED: &str = "the server has closed the connection";
const NOT_POSTGRES: &str = "the server does not answer as Postgres does";

/// A TCP socket with or without TLS, or a Unix socket.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> ByteStream for S {}

/// An open socket.
pub struct Wire {
    pub(crate) socket: Box<dyn ByteStream>,
    pub(super) is_encrypted: bool,
    /// True if any byte of a message has arrived.
    pub(super) has_received: bool,
    /// The bytes that have arrived, from the beginning of the next message.
    input: BytesMut,
    largest_message: usize,
}

pub struct BackendMessage {
    pub tag: u8,
    pub payload: Bytes,
}

/// The error of [`Wire::dial`].
pub(super) enum DialError {
    /// The server cannot be reached.
    Socket(SessionError),
    /// The server has no TLS, or is no Postgres.
    Unfit(SessionError),
    /// The server has offered TLS, and the handshake has failed.
    Handshake(SessionError),
}

impl Wire {
    /// Opens a socket. A Unix socket is never encrypted.
    pub(super) async fn dial(host: &Host, tls: Tls, encryption: &Encryption) -> Result<Self, DialError> {
        let stream = connect(host).await.and_then(forebay_inline::Socket::new).map_err(DialError::from)?;
        let tls = if host.socket().is_some() { Tls::Off } else { tls };
        let (socket, is_encrypted) = negotiate(stream, &host.name, tls, encryption.verify, &encryption.files).await?;
        Ok(Wire::new(socket, is_encrypted))
    }

    fn new(socket: Box<dyn ByteStream>, is_encrypted: bool) -> Self {
        let largest_message = LARGEST_MESSAGE_AT_FIRST;
        Wire { socket, is_encrypted, has_received: false, input: BytesMut::new(), largest_message }
    }

    /// Accepts large messages from now on.
    pub(super) fn trust(&mut self) {
        self.largest_message = LARGEST_MESSAGE;
    }

    /// The socket, and the bytes that were read from it and belong to no returned message.
    pub(super) fn into_parts(self) -> (Box<dyn ByteStream>, BytesMut) {
        (self.socket, self.input)
    }

    pub async fn send(&mut self, encode: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> Result<(), SessionError> {
        let mut message = BytesMut::new();
        encode(&mut message).map_err(unreachable)?;
        self.socket.write_all(&message).await.map_err(unreachable)?;
        self.socket.flush().await.map_err(unreachable)
    }

    /// Ends the session, so that the server logs no broken connection.
    pub(crate) async fn close(mut self) {
        let mut message = BytesMut::new();
        frontend::terminate(&mut message);
        // The connection is gone in any case.
        let _closed = (self.socket.write_all(&message).await, self.socket.shutdown().await);
    }

    /// The next message, or the error that the server reports. Dropping the future loses nothing.
    pub async fn message(&mut self) -> Result<BackendMessage, SessionError> {
        let mut frame = self.frame().await.map_err(unreachable)?;
        match frame[0] {
            b'E' => match decoded(frame).map_err(unreachable)? {
                Message::ErrorResponse(error) => Err(Reported::of(&error).into_refusal()),
                _ => Err(unreachable(not_postgres())),
            },
            // A copy, because the caller may keep a part of it, and with it the whole buffer.
            tag if frame.len() <= READ_BUFFER => {
                Ok(BackendMessage { tag, payload: Bytes::copy_from_slice(&frame[HEADER..]) })
            }
            tag => {
                frame.advance(HEADER);
                Ok(BackendMessage { tag, payload: frame.freeze() })
            }
        }
    }

    /// The next message of a session that runs statements. It may share the buffer of the socket.
    pub(crate) async fn reply(&mut self) -> io::Result<Message> {
        decoded(self.frame().await?)
    }

    /// The length of the next message, and its first bytes, at least `wanted` if it has so many.
    /// The message stays unread.
    pub async fn peek(&mut self, wanted: usize) -> io::Result<(usize, &[u8])> {
        let length = self.next_length().await?;
        self.fill(length.min(wanted)).await?;
        Ok((length, &self.input[..length.min(self.input.len())]))
    }

    /// Takes at least one and at most `most` bytes of a message that is too large to keep. Dropping the
    /// future loses nothing.
    pub async fn piece(&mut self, most: usize) -> io::Result<BytesMut> {
        forebay_inline::yield_to_runtime().await;
        self.fill(1).await?;
        Ok(self.input.split_to(most.min(self.input.len())))
    }

    /// Runs SQL, and returns the columns of the last row as text. NULL becomes an empty text. After
    /// an error, the socket must not be used again.
    pub async fn query(&mut self, sql: &str) -> Result<Vec<String>, SessionError> {
        self.send(|out| frontend::query(sql, out)).await?;
        let mut row = Vec::new();
        loop {
            match self.reply().await.map_err(unreachable)? {
                Message::ErrorResponse(error) => return Err(Reported::of(&error).into_refusal()),
                Message::DataRow(body) => row = texts(&body).map_err(unreachable)?,
                Message::ReadyForQuery(_) => return Ok(row),
                _ => {}
            }
        }
    }

    /// As [`Self::query`], but the row is empty if the server refuses the statement.
    pub(crate) async fn try_query(&mut self, sql: &str) -> Result<Vec<String>, SessionError> {
        match self.query(sql).await {
            Err(SessionError::Statement { .. }) => {
                while self.message().await?.tag != b'Z' {}
                Ok(Vec::new())
            }
            answered => answered,
        }
    }

    /// The bytes of the next message.
    async fn frame(&mut self) -> io::Result<BytesMut> {
        let length = self.next_length().await?;
        self.fill(length).await?;
        let frame = self.input.split_to(length);
        if length > READ_BUFFER {
            self.input = BytesMut::from(&self.input[..]);
        }
        Ok(frame)
    }

    async fn next_length(&mut self) -> io::Result<usize> {
        self.fill(HEADER).await?;
        let header = Header::parse(&self.input)?.ok_or_else(not_postgres)?;
        let length = usize::try_from(header.len()).ok().filter(|length| *length <= self.largest_message);
        // The announced length leaves out the tag.
        Ok(length.ok_or_else(not_postgres)? + 1)
    }

    /// Reads until the buffer has `wanted` bytes.
    async fn fill(&mut self, wanted: usize) -> io::Result<()> {
        while self.input.len() < wanted {
            self.make_room(wanted).await;
            if self.socket.read_buf(&mut self.input).await? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, CLOSED));
            }
            self.has_received = true;
        }
        Ok(())
    }

    async fn make_room(&mut self, wanted: usize) {
        if wanted <= READ_BUFFER {
            return self.input.reserve(READ_BUFFER - self.input.len());
        }
        forebay_inline::yield_to_runtime().await;
        if self.input.capacity() < wanted {
            // `reserve` would round the capacity up.
            let mut exact = BytesMut::with_capacity(wanted);
            exact.extend_from_slice(&self.input);
            self.input = exact;
        }
    }
}

impl From<io::Error> for DialError {
    fn from(error: io::Error) -> Self {
        DialError::Socket(unreachable(error))
    }
}

/// Asks the server for TLS, unless that is off. Also returns true if the socket is encrypted.
pub(super) async fn negotiate(
    mut stream: impl ByteStream + 'static,
    name: &str,
    tls: Tls,
    verify: tls::Verify,
    files: &tls::TlsFiles,
) -> Result<(Box<dyn ByteStream>, bool), DialError> {
    if tls == Tls::Off {
        return Ok((Box::new(stream), false));
    }
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    stream.write_all(&request).await?;
    let refused = |problem: &str| Err(DialError::Unfit(SessionError::Unreachable(problem.to_owned())));
    match stream.read_u8().await? {
        b'S' => match tls::handshake(stream, name, verify, files).await {
            Ok(stream) => Ok((Box::new(stream), true)),
            Err(error) => Err(DialError::Handshake(SessionError::Unreachable(error.to_string()))),
        },
        b'N' if tls == Tls::IfOffered => Ok((Box::new(stream), false)),
        b'N' => refused("the server has no TLS, which sslmode requires"),
        _ => refused(NOT_POSTGRES),
    }
}

async fn connect(host: &Host) -> io::Result<OwnedFd> {
    if let Some(path) = host.socket() {
        return Ok(UnixStream::connect(path).await?.into_std()?.into());
    }
    #[expect(clippy::disallowed_methods, reason = "no simulation has a real Postgres")]
    let stream = TcpStream::connect((host.address.as_str(), host.port)).await?;
    stream.set_nodelay(true)?;
    Ok(stream.into_std()?.into())
}

fn decoded(mut frame: BytesMut) -> io::Result<Message> {
    Message::parse(&mut frame)?.ok_or_else(not_postgres)
}

/// The columns of a row. NULL becomes an empty text.
pub(crate) fn texts(row: &DataRowBody) -> io::Result<Vec<String>> {
    row.ranges()
        .map(|range| Ok(String::from_utf8_lossy(&row.buffer()[range.unwrap_or_default()]).into_owned()))
        .collect()
}

fn not_postgres() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, NOT_POSTGRES)
}

fn unreachable(error: io::Error) -> SessionError {
    SessionError::Unreachable(error.to_string())
}
