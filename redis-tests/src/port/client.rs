//! A client of Postgres' protocol that keeps every byte of the replies. All calls block.

use std::fmt;
use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::process::loopback;

/// Time limit of each read and write.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The codes of a startup message and of a cancel request.
const VERSION_3: u32 = 3 << 16;
const CANCEL: u32 = 80_877_102;

pub struct Client {
    stream: BufReader<TcpStream>,
    /// The body of `BackendKeyData`.
    key: Vec<u8>,
}

/// Messages for Postgres. A text converts to one simple query.
#[derive(Clone, Default)]
pub struct Request {
    pub bytes: Vec<u8>,
    /// The number of `ReadyForQuery` messages in its replies.
    rounds: usize,
}

/// Messages from Postgres, each with its tag and its body.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Replies(pub Vec<(u8, Vec<u8>)>);

impl Client {
    /// Logs in without a password. `parameters` may replace the superuser and its database.
    #[track_caller]
    pub fn connect(port: u16, parameters: &[(&str, &str)]) -> Client {
        let mut client = Client::begin_login(port, parameters);
        let welcome = client.until_ready();
        assert_eq!(welcome.0.last().map(|(tag, _)| *tag), Some(b'Z'), "{welcome:?}");
        client.key = welcome.bodies(b'K').next().unwrap_or_default().to_vec();
        client
    }

    /// Sends only the startup message.
    pub fn begin_login(port: u16, parameters: &[(&str, &str)]) -> Client {
        let pairs = [("user", "postgres"), ("database", "postgres")].iter().chain(parameters);
        let pairs = String::from_iter(pairs.map(|(name, value)| format!("{name}\0{value}\0")));
        let mut client = Client::open(port);
        client.send(&with_length(&[&VERSION_3.to_be_bytes(), pairs.as_bytes(), b"\0"]));
        client
    }

    /// Opens a socket, and sends nothing.
    pub fn open(port: u16) -> Client {
        let stream = TcpStream::connect(loopback(port)).expect("the port accepts a connection");
        stream.set_read_timeout(Some(TIMEOUT)).and(stream.set_write_timeout(Some(TIMEOUT))).expect("time limits");
        stream.set_nodelay(true).expect("a TCP socket");
        Client { stream: BufReader::new(stream), key: Vec::new() }
    }

    /// A second handle of the socket, for a thread that writes while another one reads.
    pub fn socket(&self) -> TcpStream {
        self.stream.get_ref().try_clone().expect("a second handle")
    }

    #[track_caller]
    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).expect("the peer reads");
    }

    /// The next message. `None` if the peer has closed the connection.
    #[track_caller]
    pub fn receive(&mut self) -> Option<(u8, Vec<u8>)> {
        let mut read = || {
            let mut header = [0; 5];
            self.stream.read_exact(&mut header)?;
            let [tag, length @ ..] = header;
            let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
            self.stream.read_exact(&mut body).map(|()| (tag, body))
        };
        match read() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => panic!("no reply within {TIMEOUT:?}"),
            message => message.ok(),
        }
    }

    /// The messages up to the next `ReadyForQuery`, or to the end of the connection.
    #[track_caller]
    pub fn until_ready(&mut self) -> Replies {
        let mut replies = Replies::default();
        while replies.0.last().is_none_or(|(tag, _)| *tag != b'Z') {
            let Some(message) = self.receive() else { break };
            replies.0.push(message);
        }
        replies
    }

    #[track_caller]
    pub fn exchange(&mut self, request: &Request) -> Replies {
        self.send(&request.bytes);
        let mut replies = Replies::default();
        for _ in 0..request.rounds {
            replies.0.extend(self.until_ready().0);
        }
        replies
    }

    /// Runs a simple query, and returns [`Replies::text`].
    #[track_caller]
    pub fn attempt(&mut self, sql: &str) -> String {
        self.exchange(&sql.into()).text()
    }

    /// As [`Self::attempt`], but an error panics.
    #[track_caller]
    pub fn sql(&mut self, sql: &str) -> String {
        let replies = self.exchange(&sql.into());
        assert!(replies.error().is_none() && replies.bodies(b'Z').count() == 1, "{sql}: {replies:?}");
        replies.text()
    }

    /// Asks for the cancellation of the present statement, and waits until that was passed on.
    pub fn cancel(&self) {
        let mut other = Client::open(self.stream.get_ref().peer_addr().expect("a connected socket").port());
        other.send(&with_length(&[&CANCEL.to_be_bytes(), &self.key]));
        assert_eq!(other.receive(), None);
    }
}

impl Request {
    /// `Parse`, `Bind`, `Describe`, `Execute` and `Sync` without names, as most drivers send them.
    pub fn extended(sql: &str, values: &[Option<&[u8]>], [format, result_format]: [u16; 2]) -> Request {
        let bound = Request::default().parse("", sql, &[]).bind("", "", values, [format, result_format]);
        bound.describe(b'P', "").execute("", 0).sync()
    }

    pub fn message(mut self, tag: u8, parts: &[&[u8]]) -> Request {
        self.bytes.push(tag);
        self.bytes.extend(with_length(parts));
        self.rounds += usize::from(matches!(tag, b'Q' | b'S'));
        self
    }

    pub fn query(self, sql: &str) -> Request {
        self.message(b'Q', &[sql.as_bytes(), b"\0"])
    }

    pub fn parse(self, name: &str, sql: &str, types: &[u32]) -> Request {
        let oids = Vec::from_iter(types.iter().flat_map(|oid| oid.to_be_bytes()));
        self.message(b'P', &[format!("{name}\0{sql}\0").as_bytes(), &(types.len() as u16).to_be_bytes(), &oids])
    }

    /// `formats` has one code for all values, and one for all columns.
    pub fn bind(self, portal: &str, statement: &str, values: &[Option<&[u8]>], formats: [u16; 2]) -> Request {
        let mut body = format!("{portal}\0{statement}\0").into_bytes();
        body.extend([1, formats[0], values.len() as u16].map(u16::to_be_bytes).as_flattened());
        for value in values {
            body.extend(value.map_or(-1, |value| value.len() as i32).to_be_bytes());
            body.extend(value.unwrap_or_default());
        }
        self.message(b'B', &[&body, [1, formats[1]].map(u16::to_be_bytes).as_flattened()])
    }

    /// `kind` is `S` for a statement, and `P` for a portal.
    pub fn describe(self, kind: u8, name: &str) -> Request {
        self.message(b'D', &[&[kind], name.as_bytes(), b"\0"])
    }

    pub fn close(self, kind: u8, name: &str) -> Request {
        self.message(b'C', &[&[kind], name.as_bytes(), b"\0"])
    }

    pub fn execute(self, portal: &str, max_rows: u32) -> Request {
        self.message(b'E', &[portal.as_bytes(), b"\0", &max_rows.to_be_bytes()])
    }

    pub fn sync(self) -> Request {
        self.message(b'S', &[])
    }
}

impl<T: AsRef<str> + ?Sized> From<&T> for Request {
    fn from(sql: &T) -> Request {
        Request::default().query(sql.as_ref())
    }
}

impl Replies {
    pub fn bodies(&self, tag: u8) -> impl Iterator<Item = &[u8]> {
        self.0.iter().filter(move |message| message.0 == tag).map(|(_, body)| &body[..])
    }

    /// The first error, as its SQLSTATE, its message and its hint.
    pub fn error(&self) -> Option<String> {
        let fields = self.bodies(b'E').next()?.split(|byte| *byte == 0);
        let shown = fields.filter(|field| matches!(field.first(), Some(b'C' | b'M' | b'H')));
        Some(Vec::from_iter(shown.map(|field| String::from_utf8_lossy(&field[1..]))).join(" "))
    }

    /// The first error. Or the rows as lines, with `|` between the columns, and nothing for NULL.
    pub fn text(&self) -> String {
        self.error().unwrap_or_else(|| Vec::from_iter(self.bodies(b'D').map(row)).join("\n"))
    }
}

impl fmt::Debug for Request {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.bytes.escape_ascii())
    }
}

impl fmt::Debug for Replies {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(tag, body)| write!(formatter, "\n{} {}", char::from(*tag), body.escape_ascii()))
    }
}

fn row(body: &[u8]) -> String {
    let mut rest = &body[2..];
    let values = std::iter::from_fn(|| {
        let length = i32::from_be_bytes(rest.split_off(..4)?.try_into().ok()?);
        rest.split_off(..length.max(0) as usize).map(String::from_utf8_lossy)
    });
    Vec::from_iter(values).join("|")
}

fn with_length(parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&(body.len() as u32 + 4).to_be_bytes()[..], &body].concat()
}
